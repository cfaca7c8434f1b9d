"""Permission to change, overload or break a target: its environment allows it, and the command repeats its name."""

from environments.target import Target


def explain_denial(environment: Target, named: str) -> str:
    """Why `named`, the value of --chaos, gives no permission; empty if it does."""
    if not environment.chaos.allowed:
        return f"chaos.allowed is false in the environment {environment.name}"
    if not named:
        return f"permit it by repeating the environment's name: --chaos {environment.name}"
    if named != environment.name:
        return f"--chaos says “{named}”, and the environment is {environment.name}: --chaos {environment.name}"
    return ""
