"""`python -m provisioning`: another spelling of `haproof build`."""

from common.options import run_command
from haproof.commands.main import build

if __name__ == "__main__":
    run_command(build)
