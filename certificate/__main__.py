"""`python -m certificate`: another spelling of `haproof certificate`."""

from haproof.commands.certificate import app

if __name__ == "__main__":
    app()
