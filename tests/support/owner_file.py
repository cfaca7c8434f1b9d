"""An owner's environment file: that of `haproof init` or seed.toml on the lab, and the lines that `--plan` names."""

import json
import os
import tomllib
from collections.abc import Iterator, Mapping
from fnmatch import fnmatch
from pathlib import Path
from typing import Any

from environments.load import find_environment, load_environment
from lab.paths import Paths
from steps.forecast import forecast_run

NAME = "owner"
DEFAULT_STATE = "/var/lib/haproof-lab"
# The only values that are taken from lab.toml: the provider, addresses, secrets and versions.
FROM_LAB = (
    "hypervisor.provider*",
    "hypervisor.api_url",
    "hypervisor.ca",
    "hypervisor.token",
    "hypervisor.template.image_*",
    "ssh.private_key",
    "*.packages.*",
    "*.manifest.url",
    "helm.repositories.*",
    "kubernetes.registry_mirror",
    "kubernetes.ignored_preflight_checks",  # for the mirror's build of kubeadm
    "wordpress.image",
    "wordpress.*_password",
    "edge.api_*",
    "edge.ca",
    "edge.resolve",
    "edge.proxy",  # the lab's public host is reached through it; it is also the place outside
)
FROM_INIT = ("helm.*", "ssh.*", "wordpress.*_password")  # it leaves Helm out, and creates secrets
GUIDE_CORES = 4


def matches(key: str, patterns: tuple[str, ...]) -> bool:
    return any(fnmatch(key, pattern) for pattern in patterns)


def flatten(table: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the values of a table with dotted keys."""
    for key, value in table.items():
        yield from flatten(value, f"{prefix}{key}.") if isinstance(value, dict) else [(f"{prefix}{key}", value)]


def format_lines(values: Mapping[str, Any]) -> str:
    return "".join(f"{key} = {json.dumps(value)}\n" for key, value in values.items())


def read_values(design: str) -> dict[str, Any]:
    """Return the values of a built-in file, for the lab that this process uses."""
    text = find_environment(design).read_text().replace(DEFAULT_STATE, str(Paths.default().state))
    return dict(flatten(tomllib.loads(text)))


def read_lab_values() -> dict[str, Any]:
    """Return the values of lab.toml, and those of the lab's IMAP server."""
    state, values = Paths.default().state, read_values("lab")
    return values | {
        "edge.imap.host": values["edge.resolve"],
        "edge.imap.user": values["edge.admin_emails"][0],
        "edge.imap.password": f"file:{state}/imap-password",
        "edge.imap.ca": values["edge.ca"],
    }


def write_guide_file(file: Path) -> None:
    """Write seed.toml with the lab's addresses, secrets and versions."""
    lab = read_lab_values()
    values = {"extends": ["seed"], "without": ["backup"], "name": NAME}
    values |= {key: value for key, value in lab.items() if matches(key, FROM_LAB)}
    for section in ("ndb", "helm", "edge"):  # the mirror's repositories are flat
        values |= {f"{section}.packages.suite": "/", f"{section}.packages.components": []}
    text = format_lines(values)
    if (cores := os.cpu_count() or 1) < GUIDE_CORES:
        machines = tomllib.loads(find_environment("seed").read_text())["machines"]
        rows = "".join(f'  {{ name = "{machine["name"]}", cores = {cores} }},\n' for machine in machines)
        text += f"# This computer has fewer cores than the guide's host.\nmachines = [\n{rows}]\n"
    file.write_text(text)


def list_init_arguments() -> list[str]:
    """Return the arguments of `haproof init` for the design of real hardware, with the lab as its Proxmox VE."""
    lab = read_lab_values()
    keys = ("hypervisor.api_url", "hypervisor.ca", "hypervisor.token", "edge.public_host", "edge.account_id")
    options = {key.partition(".")[2]: lab[key] for key in (*keys, "edge.zone_id")}
    options |= {"cloudflare_token": lab["edge.api_token"], "admin_email": lab["edge.admin_emails"][0]}
    options |= {"backup_repository": "none"}  # `add_planned_lines` adds backups
    return ["init", NAME, *(f"--{key.replace('_', '-')}={value}" for key, value in options.items())]


def write_mirror_file(file: Path) -> None:
    """Extend the file of `haproof init` with what replaces the internet, and with what containers need."""
    lab = read_lab_values() | read_values("supported")
    taken = (*FROM_LAB, "kubernetes.kubelet.failCgroupV1")
    values = {key: value for key, value in lab.items() if matches(key, taken) and not matches(key, FROM_INIT)}
    values |= {"extends": [f"{NAME}.toml"], "name": NAME, "edge.packages.suite": "/", "edge.packages.components": []}
    file.write_text(format_lines(values))


def add_planned_lines(file: Path) -> None:
    """Append the lines that `--plan` names: those of [chaos] as they are, the others with the lab's values."""
    lab = read_lab_values()
    obstacles = forecast_run(load_environment(file), NAME).obstacles
    text = "# Named by --plan.\n"
    for line in dict.fromkeys(line for obstacle in obstacles for line in obstacle.lines):
        key = line.partition(" = ")[0]
        values = {name: value for name, value in lab.items() if f"{name}.".startswith(f"{key}.")}
        text += f"{line}\n" if key.startswith("chaos.") else format_lines(values)
    file.write_text(file.read_text() + text)
