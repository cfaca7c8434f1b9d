"""`python -m nightly`: another spelling of `haproof night`."""

from haproof.commands.night import app

if __name__ == "__main__":
    app()
