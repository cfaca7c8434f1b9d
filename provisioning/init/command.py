"""Asks for a site's settings, writes its file, and checks the host."""

import json
import os
import re
import shlex
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import typer
from jinja2 import Environment as Templates
from jinja2 import FileSystemLoader, StrictUndefined

from clients.proxmox_transport import PARSE_ERRORS, HypervisorError
from common.command import spell
from common.errors import expecting
from common.formats import FORMAT
from common.provider_interface import import_provider
from environments.load import (
    FOLDER,
    apply_changes,
    list_files,
    merge_settings,
    parse_environment,
    read_settings,
    validate_settings,
)
from environments.model import Environment, Hypervisor
from environments.roles import Role
from environments.secret import SecretMissing
from provisioning.actions.machines import MachineContext
from provisioning.edge.vip_clients import list_vip_clients
from provisioning.init.answers import check_settings, parse_answer
from provisioning.init.host import fit_to_host, list_nodes
from provisioning.init.prompt import InvalidAnswer, NoAnswer, Questions, name_option, print_refusal
from provisioning.init.questions import (
    ask_for_access,
    ask_for_backup,
    ask_for_edge,
    ask_for_nas,
    ask_for_page_cache,
    ask_for_site,
)
from provisioning.init.secrets import SecretsFolder
from provisioning.init.versions import flatten, read_supported_versions
from provisioning.remote.needs import list_remote_errors
from provisioning.session import open_session
from provisioning.target.preflight import HypervisorFit

ACCESS_KEYS = ("api_url", "ca", "token_id", "token")
SHORT_TIMERS = "parts/short-timers"


def run(name: str, design: str, given: Mapping[str, str], folder: Path) -> None:
    """Write `NAME.toml` in `folder` and check the host. `given` has the values of options."""
    with expecting(SecretMissing):
        file = write_file(name, design, Questions(given, sys.stdin.isatty()), folder)
        typer.echo(f"Wrote {file.name}. Its passwords and its SSH key are in {name}.secrets/.")
        session = open_session(str(file))
        machines = session.environment.machines
        context = MachineContext(session.environment, machines, session.hypervisor, session.shell)
        HypervisorFit(context, list_other_errors=list_remote_errors).pending()
    typer.echo(f"The host is ready. Build the site:\n\n    {spell('haproof build')} --env {shlex.quote(file.name)}")


def write_file(name: str, design_name: str, questions: Questions, folder: Path) -> Path:
    """Write a valid file, or none; raises NoAnswer, SecretMissing and EXPECTED_ERRORS."""
    file, designs = folder / f"{name}.toml", sorted(path.stem for path in FOLDER.glob("*.toml"))
    if design_name not in designs:
        raise NoAnswer(f"--design: expected one of {', '.join(designs)}")
    extends, released = _read_design(design_name)
    versions = read_supported_versions(released)
    inherited = merge_settings(released, versions) | {"name": name}
    try:
        check_settings(inherited)
    except InvalidAnswer as error:
        raise NoAnswer(f"the site's name: {error}") from error
    if file.exists():
        raise NoAnswer(f"{file.name} exists, and nothing was changed: edit it, or choose another name")
    if not os.access(folder, os.W_OK):
        raise NoAnswer(f"{folder.absolute()} cannot be written; run this in a folder of your own")
    design = validate_settings(inherited, file)
    questions = replace(questions, parse=partial(parse_answer, inherited))
    questions.check_options()
    secrets = SecretsFolder(folder.absolute() / f"{name}.secrets")
    access, reachable, nodes = _connect(design, inherited, questions, secrets)
    site = ask_for_site(design, questions)
    edge = ask_for_edge(design, questions, secrets, site["admin_email"])
    cache = ask_for_page_cache(design, questions)
    machines = [machine for machine in design.machines if edge or cache or machine.role is not Role.TUNNEL]
    without = [*([] if edge else ["edge"]), *(machine.name for machine in design.machines if machine not in machines)]
    try:
        settings = fit_to_host(design, reachable, machines, questions)
    except PARSE_ERRORS as error:
        raise HypervisorError(f"{reachable.api_url} returned something that Proxmox VE does not") from error
    nas = ask_for_nas(design, questions, len(nodes))
    # The repository must be neither on this host nor on this NAS.
    answered = merge_settings(inherited, {"hypervisor": access | settings["hypervisor"], "nfs": nas})
    backup = ask_for_backup(design, replace(questions, parse=partial(parse_answer, answered)), secrets)
    questions.require_options_used()
    without += ["page_cache"] if design.page_cache and not cache else []
    without += ["backup"] if backup is None else []
    passwords = {key: secrets.create_password(key.replace("_", "-")) for key in ("admin_password", "database_password")}
    settings |= {
        "name": name,
        "extends": extends,
        "without": ["helm", *without],
        "hypervisor": access | settings["hypervisor"],
        "ssh": {"private_key": secrets.create_ssh_key("id_ed25519")},
        "wordpress": site | passwords | ({"vip_clients": list_vip_clients(design)} if edge else {}),
        "chaos": {"allowed": design.chaos.allowed},
        **({"edge": edge} if edge else {}),
        **({"page_cache": cache} if cache else {}),
        **({"nfs": nas} if nas else {}),
        **({"backup": backup} if backup else {}),
    }
    settings = merge_settings(versions, settings)
    parse_environment(apply_changes(released, settings, file), file)
    with file.open("x", encoding="utf-8") as stream:
        stream.write(_render(settings))
    return file


def _read_design(name: str) -> tuple[list[str], dict[str, Any]]:
    """What a new site extends, and the settings of those files."""
    design, timers = FOLDER / f"{name}.toml", FOLDER / f"{SHORT_TIMERS}.toml"
    if timers in list_files(design):
        return [name], read_settings(design)
    return [name, SHORT_TIMERS], merge_settings(read_settings(design), read_settings(timers))


def _connect(
    design: Environment, inherited: dict[str, Any], questions: Questions, secrets: SecretsFolder
) -> tuple[dict[str, str], Hypervisor, Sequence[str]]:
    """Ask for access until Proxmox VE grants it; returns the answers, [hypervisor] with them, and its nodes."""
    if provider := design.hypervisor.provider:
        import_provider(provider).enter(**design.hypervisor.provider_options)
    can_ask_again = questions.interactive and not provider and not questions.given.keys() >= {*ACCESS_KEYS}
    hypervisor = None
    while True:
        access = ask_for_access(design, questions, secrets, failed=hypervisor)
        hypervisor = Hypervisor.model_validate(inherited["hypervisor"] | access)
        try:
            nodes = list_nodes(hypervisor)
        except HypervisorError as error:
            # There is no file yet whose keys could be corrected.
            cause = re.sub(rf"\bhypervisor\.({'|'.join(ACCESS_KEYS)})\b", lambda key: name_option(key[1]), str(error))
            if not can_ask_again:
                raise HypervisorError(cause) from error
            print_refusal(cause)
            # Any of them may be the wrong one, also one from an option.
            questions = replace(questions, given={})
        else:
            return access, hypervisor, nodes


def _render(settings: Mapping[str, Any]) -> str:
    templates = Templates(loader=FileSystemLoader(Path(__file__).parent), trim_blocks=True, undefined=StrictUndefined)
    # TOML's texts, numbers and lists are those of JSON, but DEL needs an escape.
    templates.filters["toml"] = lambda value: json.dumps(value, ensure_ascii=False).replace("\x7f", r"\u007f")
    templates.filters["flatten"] = flatten
    return templates.get_template("environment.toml.j2").render(
        {"edge": None, "page_cache": None, "nfs": None, "backup": None, "format": FORMAT, **settings}
    )
