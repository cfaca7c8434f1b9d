"""Asks for a site's settings, writes its file, and checks the host."""

import json
import shlex
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import typer
from jinja2 import Environment as Templates
from jinja2 import FileSystemLoader, StrictUndefined

from common.command import spell
from common.formats import FORMAT
from common.provider_interface import import_provider
from environments.load import FOLDER, apply_changes, merge_settings, parse_environment, read_settings, validate_settings
from environments.model import Environment
from environments.roles import Role
from environments.secret import SecretMissing, SecretRef
from provisioning.actions.machines import MachineContext
from provisioning.clients.proxmox import PARSE_ERRORS, HypervisorError
from provisioning.init.host import fit_to_host
from provisioning.init.questions import NoAnswer, Questions
from provisioning.init.secrets import SecretsFolder
from provisioning.init.versions import flatten, read_supported_versions
from provisioning.remote.needs import list_remote_errors
from provisioning.session import EXPECTED_ERRORS, open_session
from provisioning.target.preflight import HypervisorFit


def run(name: str, design: str, given: Mapping[str, str], folder: Path) -> int:
    """Write `NAME.toml` in `folder` and check the host; returns the exit code. `given` has the values of options."""
    try:
        file = write_file(name, design, Questions(given, sys.stdin.isatty()), folder)
        typer.echo(f"Wrote {file.name}. Its passwords and its SSH key are in {name}.secrets/.")
        session = open_session(str(file))
        machines = session.environment.machines
        context = MachineContext(session.environment, machines, session.hypervisor, session.shell)
        HypervisorFit(context, list_other_errors=list_remote_errors).pending()
    except (*EXPECTED_ERRORS, NoAnswer, SecretMissing) as error:
        typer.echo(str(error), err=True)
        return 1
    typer.echo(
        f"The host is ready. Build the site:\n\n    {spell('python -m provisioning')} --env {shlex.quote(file.name)}"
    )
    return 0


def write_file(name: str, design_name: str, questions: Questions, folder: Path) -> Path:
    """Write a valid file, or none; raises NoAnswer, SecretMissing and EXPECTED_ERRORS."""
    file, designs = folder / f"{name}.toml", sorted(path.stem for path in FOLDER.glob("*.toml"))
    if design_name not in designs:
        raise NoAnswer(f"--design: expected one of {', '.join(designs)}")
    if file.exists():
        raise NoAnswer(f"{file.name} exists, and nothing was changed: edit it, or choose another name")
    released = read_settings(FOLDER / f"{design_name}.toml")
    versions = read_supported_versions(released)
    inherited = merge_settings(released, versions)
    design = validate_settings(inherited | {"name": name}, file)
    secrets = SecretsFolder(folder.absolute() / f"{name}.secrets")
    access = _ask_for_access(design, questions, secrets)
    reachable = validate_settings(apply_changes(inherited, {"hypervisor": access}, file), file).hypervisor
    site = _ask_for_site(design, questions)
    edge = _ask_for_edge(design, questions, secrets, site["admin_email"])
    cache = _ask_for_page_cache(design, questions)
    machines = [machine for machine in design.machines if edge or cache or machine.role is not Role.TUNNEL]
    without = [*([] if edge else ["edge"]), *(machine.name for machine in design.machines if machine not in machines)]
    try:
        settings = fit_to_host(design, reachable, machines, questions)
    except PARSE_ERRORS as error:
        raise HypervisorError(f"{reachable.api_url} returned something that Proxmox VE does not") from error
    passwords = {key: secrets.create_password(key.replace("_", "-")) for key in ("admin_password", "database_password")}
    settings |= {
        "name": name,
        "extends": [design_name],
        "without": ["helm", *without, *(["page_cache"] if design.page_cache and not cache else [])],
        "hypervisor": access | settings["hypervisor"],
        "ssh": {"private_key": secrets.create_ssh_key("id_ed25519")},
        "wordpress": site | passwords,
        "chaos": {"allowed": design.chaos.allowed},
        **({"edge": edge} if edge else {}),
        **({"page_cache": cache} if cache else {}),
    }
    settings = merge_settings(versions, settings)
    parse_environment(apply_changes(released, settings, file), file)
    with file.open("x", encoding="utf-8") as stream:
        stream.write(_render(settings))
    return file


def _ask_for_access(design: Environment, questions: Questions, secrets: SecretsFolder) -> dict[str, str]:
    """The keys of [hypervisor] that reach its API. A provider starts the hypervisor that its design names."""
    usual = design.hypervisor
    if usual.provider:
        import_provider(usual.provider).enter(**usual.provider_options)
        questions = Questions({"api_url": str(usual.api_url), "ca": usual.ca or "", **questions.given}, False)
    url = questions.ask("api_url", "Address of Proxmox VE, such as https://192.0.2.5:8006")
    ca = questions.ask("ca", "Copy of its /etc/pve/pve-root-ca.pem (none for a public CA)", "")
    return {
        "api_url": url if "://" in url else f"https://{url}",
        **({"ca": str(Path(ca).expanduser().absolute())} if ca else {}),
        "token_id": questions.ask("token_id", "Name of the API token", usual.token_id),
        "token": _ask_for_secret("token", "Value of the API token", usual.token, questions, secrets),
    }


def _ask_for_site(design: Environment, questions: Questions) -> dict[str, str]:
    site = design.wordpress
    example_email = site.admin_email if design.hypervisor.provider else None  # only the provider has that mailbox
    return {
        "title": questions.ask("title", "Title of the site", design.name),
        "admin_user": questions.ask("admin_user", "Login name of its administrator", site.admin_user),
        "admin_email": questions.ask("admin_email", "E-mail address of its administrator", example_email),
    }


def _ask_for_edge(design: Environment, questions: Questions, secrets: SecretsFolder, email: str) -> dict[str, Any]:
    """The keys of [edge]; none for a site without a public host. An emulated Cloudflare has the design's account."""
    edge = design.public_side
    if edge.api_url:
        known = edge.model_dump(include={"public_host", "account_id", "zone_id"})
        questions = Questions({**known, **questions.given}, False)
    host = questions.ask("public_host", "Public host name at Cloudflare (none for a site that is not public)", "")
    if not host:
        return {}
    return {
        "public_host": host.lower(),
        "account_id": questions.ask("account_id", "ID of the Cloudflare account"),
        "zone_id": questions.ask("zone_id", "ID of the domain's zone"),
        "api_token": _ask_for_secret("cloudflare_token", "Cloudflare API token", edge.api_token, questions, secrets),
        "admin_emails": [email],
    }


def _ask_for_page_cache(design: Environment, questions: Questions) -> dict[str, str]:
    """The keys of [page_cache]; none for a site without one."""
    question = "Store public pages, so that readers get them while WordPress fails"
    if questions.choose("page_cache", question, ("yes", "no"), "yes" if design.page_cache else "no") == "no":
        return {}
    return {"origin": str(design.page_cache.origin if design.page_cache else design.metallb.range.last)}


def _ask_for_secret(key: str, question: str, usual: SecretRef, questions: Questions, secrets: SecretsFolder) -> str:
    """A reference: that of the option, the design's if it leads to a value, or one to what the person types."""
    if reference := questions.given.get(key):
        kind, _, path = reference.partition(":")
        return f"file:{Path(path).expanduser().absolute()}" if kind == "file" else reference
    try:
        usual.reveal()
    except SecretMissing:
        return secrets.store(key.replace("_", "-"), questions.ask(key, question, hidden=True))
    return str(usual)


def _render(settings: Mapping[str, Any]) -> str:
    templates = Templates(loader=FileSystemLoader(Path(__file__).parent), trim_blocks=True, undefined=StrictUndefined)
    # TOML's texts, numbers and lists are those of JSON, but DEL needs an escape.
    templates.filters["toml"] = lambda value: json.dumps(value, ensure_ascii=False).replace("\x7f", r"\u007f")
    templates.filters["flatten"] = flatten
    return templates.get_template("environment.toml.j2").render(
        {"edge": None, "page_cache": None, "format": FORMAT, **settings}
    )
