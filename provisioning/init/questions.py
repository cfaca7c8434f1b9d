"""The questions about a new site. Each has an option of `haproof init`, and a line in environment.toml.j2."""

from dataclasses import replace
from typing import Any

from environments.model import Environment, Hypervisor
from environments.secret import SecretRef
from provisioning.init.answers import check_reference, parse_secret
from provisioning.init.prompt import InvalidAnswer, Questions
from provisioning.init.secrets import SecretsFolder


def ask_for_access(
    design: Environment, questions: Questions, secrets: SecretsFolder, failed: Hypervisor | None = None
) -> dict[str, str]:
    """The keys of [hypervisor] that reach its API. The answers of an attempt that has `failed` are the defaults."""
    usual = failed or design.hypervisor
    if usual.provider:
        questions = questions.assume({"api_url": str(usual.api_url), "ca": usual.ca or ""})
    last_url, last_ca = (str(failed.api_url), failed.ca or "") if failed else (None, "")
    url = questions.ask("api_url", "Address of Proxmox VE, such as https://192.0.2.5:8006", last_url)
    ca = questions.ask("ca", "Copy of its /etc/pve/pve-root-ca.pem (none for a public CA)", last_ca)
    token_id = questions.ask("token_id", "Name of the API token", usual.token_id)
    if failed and "token" not in questions.given:
        typed = _ask_hidden("token", "Value of the API token (Enter keeps it)", questions, "")
        token = secrets.store("token", typed) if typed else str(failed.token)
    else:
        token = _ask_for_secret("token", "Value of the API token", usual.token, questions, secrets)
    return {"api_url": url, **({"ca": ca} if ca else {}), "token_id": token_id, "token": token}


def ask_for_site(design: Environment, questions: Questions) -> dict[str, str]:
    """The keys of [wordpress], without its passwords."""
    site = design.wordpress
    example_email = site.admin_email if design.hypervisor.provider else None  # only the provider has that mailbox
    return {
        "title": questions.ask("title", "Title of the site", design.name),
        "admin_user": questions.ask("admin_user", "Login name of its administrator", site.admin_user),
        "admin_email": questions.ask("admin_email", "E-mail address of its administrator", example_email),
    }


def ask_for_edge(design: Environment, questions: Questions, secrets: SecretsFolder, email: str) -> dict[str, Any]:
    """The keys of [edge]; none for a site without a public host. An emulated Cloudflare has the design's account."""
    edge = design.public_side
    if edge.api_url:
        known = edge.model_dump(include={"public_host", "account_id", "zone_id"})
        questions = questions.assume(known)
    host = questions.ask("public_host", "Public host name at Cloudflare (none for a site that is not public)", "")
    if not host:
        return {}
    return {
        "public_host": host,
        "account_id": questions.ask("account_id", "ID of the Cloudflare account"),
        "zone_id": questions.ask("zone_id", "ID of the domain's zone"),
        "api_token": _ask_for_secret("cloudflare_token", "Cloudflare API token", edge.api_token, questions, secrets),
        "admin_emails": [email],
        "public_forms": True,
    }


def ask_for_page_cache(design: Environment, questions: Questions) -> dict[str, str]:
    """The keys of [page_cache]; none for a site without one."""
    question = "Store public pages, so that readers get them while WordPress fails"
    if questions.choose("page_cache", question, ("yes", "no"), "yes" if design.page_cache else "no") == "no":
        return {}
    return {"origin": str(design.page_cache.origin if design.page_cache else design.metallb.range.last)}


def ask_for_nas(design: Environment, questions: Questions, hosts: int) -> dict[str, str]:
    """The keys of [nfs] for a NAS; none without one, or for the design's. Only an owner of several `hosts` is asked."""
    if "nas" not in questions.given and (design.nfs.server or hosts < 2):
        return {}
    question = "NAS for the site's files, so that no lost host stops the site (ADDRESS:/EXPORT, or none)"
    server, _, path = questions.ask("nas", question, "none").partition(":")
    return {"server": server, "path": path} if path else {}


def ask_for_backup(design: Environment, questions: Questions, secrets: SecretsFolder) -> dict[str, str] | None:
    """The keys of [backup]: none for the design's repository, and None only for the answer `none`."""
    usual = design.backup.repository if design.backup else None
    question = "restic's repository for backups, on another device (or none)"
    repository = questions.ask("backup_repository", question, usual)
    if not repository:
        return None
    if repository == usual:
        return {}
    keys = {"repository": repository, "password": secrets.create_password("backup-password")}
    if repository.startswith("sftp:"):
        keys["private_key"] = questions.ask("backup_private_key", "SSH key for the login there (file:PATH)")
        keys["host_key"] = questions.ask("backup_host_key", "Its host key (ssh-ed25519 AAAA…, from ssh-keyscan)")
    return keys


def _ask_for_secret(key: str, question: str, usual: SecretRef, questions: Questions, secrets: SecretsFolder) -> str:
    """A reference: that of the option, the design's if it leads to a value, or one to what the person types."""
    if key in questions.given:
        return questions.ask(key, question)
    try:
        check_reference(usual)
    except InvalidAnswer:
        return secrets.store(key.replace("_", "-"), _ask_hidden(key, question, questions))
    return str(usual)


def _ask_hidden(key: str, question: str, questions: Questions, default: str | None = None) -> str:
    """The person types the secret itself, where its option takes a reference."""
    for_values = replace(questions, parse=lambda _, typed: typed if typed == default else parse_secret(typed))
    return for_values.ask(key, question, default, hidden=True)
