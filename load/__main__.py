"""`python -m load`: another spelling of `haproof load`."""

from haproof.commands.load import app

if __name__ == "__main__":
    app()
