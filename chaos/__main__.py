"""`python -m chaos`: another spelling of `haproof chaos`."""

from haproof.commands.chaos import app

if __name__ == "__main__":
    app()
