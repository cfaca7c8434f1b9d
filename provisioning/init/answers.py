"""Checks one answer by the rules of the setting that it becomes."""

import os
import ssl
from pathlib import Path
from typing import Any

from common.redaction import SECRET_LENGTH_MIN
from environments.backup_place import explain_site_device, list_site_devices
from environments.load import EnvironmentInvalid, merge_settings, validate_settings
from environments.secret import SecretMissing, SecretRef
from provisioning.init.prompt import InvalidAnswer

# The table and the key of each question's setting.
SETTINGS = {
    **{key: ("hypervisor", key) for key in ("api_url", "ca", "token_id", "token")},
    **{key: ("wordpress", key) for key in ("title", "admin_user", "admin_email")},
    **{key: ("edge", key) for key in ("public_host", "account_id", "zone_id")},
    "cloudflare_token": ("edge", "api_token"),
}
OPTIONAL, REFERENCES = ("ca", "public_host"), ("token", "cloudflare_token", "backup_private_key")
# A valid login, in which one answer is checked.
SFTP_KEYS = {"backup_private_key": "env:UNUSED", "backup_host_key": "ssh-ed25519 AAAA"}


def parse_answer(design: dict[str, Any], key: str, answer: str) -> str:
    """The value for the file, given the settings of the design; raises InvalidAnswer."""
    if key == "nas":
        return _parse_nas(design, answer)
    if key == "backup_repository":
        return _parse_repository(design, answer)
    if key in SFTP_KEYS:
        return _parse_sftp_key(design, key, answer)
    if key not in SETTINGS:
        return answer
    if key in OPTIONAL and answer.lower() in ("", "none"):
        return ""
    value, (table, name) = _complete(key, answer), SETTINGS[key]
    check_settings(merge_settings(design, {table: {name: value}}))
    if not design["hypervisor"].get("provider"):  # a provider creates its files when it starts
        if key == "ca":
            _check_ca(value)
        elif key in REFERENCES:
            check_reference(SecretRef(reference=value))
    return value


def _parse_nas(design: dict[str, Any], answer: str) -> str:
    if answer.lower() in ("", "none"):
        if design["nfs"].get("server"):
            raise InvalidAnswer("this design has its files on a NAS; expected ADDRESS:/EXPORT, or another design")
        return ""
    server, colon, path = answer.partition(":")
    if not colon:
        raise InvalidAnswer("expected its address and its export, such as 192.0.2.9:/mnt/tank/web; or none")
    check_settings(merge_settings(design, {"nfs": {"server": server, "path": path}}))
    return answer


def _parse_repository(design: dict[str, Any], answer: str) -> str:
    """Empty for `none`, and for no other answer."""
    if answer.lower() == "none":
        if design["nfs"].get("server"):
            raise InvalidAnswer("a site on a NAS needs backups, because backups of machines lack its files")
        return ""
    expected = "expected one on another device, such as s3:https://HOST/BUCKET or sftp:USER@HOST:/FOLDER; or none"
    if not answer:
        raise InvalidAnswer(expected)
    _check_backup(design, answer, SFTP_KEYS if answer.startswith("sftp:") else {})
    if why := explain_site_device(answer, list_site_devices(validate_settings(design, Path()))):
        raise InvalidAnswer(f"this repository {why}; {expected}")
    return answer


def _parse_sftp_key(design: dict[str, Any], key: str, answer: str) -> str:
    value = _complete(key, answer)
    _check_backup(design, "sftp:user@host:/folder", SFTP_KEYS | {key: value})
    if key in REFERENCES:
        try:
            SecretRef(reference=value).reveal()
        except SecretMissing as error:
            raise InvalidAnswer(str(error)) from error
    return value


def _check_backup(design: dict[str, Any], repository: str, keys: dict[str, str]) -> None:
    login = {key.removeprefix("backup_"): value for key, value in keys.items()}
    check_settings(design | {"backup": {"repository": repository, "password": "env:UNUSED", **login}})


def check_settings(settings: dict[str, Any]) -> None:
    """Raise InvalidAnswer with the first error, without the names of a file and a key that do not exist yet."""
    try:
        validate_settings(settings, Path())
    except EnvironmentInvalid as error:
        raise InvalidAnswer(error.errors[0].message) from None


def check_reference(reference: SecretRef) -> None:
    """Raise InvalidAnswer unless the reference leads to a usable secret."""
    try:
        parse_secret(reference.reveal())
    except SecretMissing as error:
        raise InvalidAnswer(str(error)) from error


def parse_secret(secret: str) -> str:
    """The value of an API token; raises InvalidAnswer."""
    if len(secret) < SECRET_LENGTH_MIN or not (secret.isascii() and secret.isprintable()):
        raise InvalidAnswer(f"expected a token of at least {SECRET_LENGTH_MIN} printable ASCII characters")
    return secret


def _complete(key: str, answer: str) -> str:
    if key == "api_url" and "://" not in answer:
        return f"https://{answer}"
    if key == "ca":
        return _make_absolute(answer)
    if key in REFERENCES and answer.startswith("file:"):
        return f"file:{_make_absolute(answer.removeprefix('file:'))}"
    return answer.lower() if key in ("public_host", "account_id", "zone_id") else answer


def _make_absolute(path: str) -> str:
    return str(Path(os.path.expanduser(path)).absolute())


def _check_ca(file: str) -> None:
    try:
        ssl.create_default_context(cafile=file)
    except (ssl.SSLError, ValueError) as error:
        raise InvalidAnswer(f"{file} has no certificate; expected a PEM file") from error
    except OSError as error:
        raise InvalidAnswer(f"{file} cannot be read: {error.strerror}") from error
