"""`python -m haproof`: the command `haproof` in a checkout."""

from haproof.launcher import main

if __name__ == "__main__":
    main()
