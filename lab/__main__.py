"""`python -m lab`: another spelling of `haproof lab`."""

from haproof.commands.lab import app

if __name__ == "__main__":
    app()
