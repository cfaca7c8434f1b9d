"""A shell command for systemd units."""


def started_before(unit: str, path: str, reread: str = "") -> str:
    """A shell command that prints `path` if the running `unit` was started before the last change of that file.

    `reread` is a file that haproof touches after each reload of the unit. If `reread` is newer than `path`, the unit
    has the current version, and nothing is printed.
    """
    reloaded = f"test {reread} -nt {path} || " if reread else ""
    started = f"systemctl show --timestamp=us+utc --property=ExecMainStartTimestamp --value {unit}"
    return f'{reloaded}! systemctl is-active --quiet {unit} || find {path} -newermt "$({started})" 2>/dev/null || true'
