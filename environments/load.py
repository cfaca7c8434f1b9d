"""Reads environment files; finds all errors of a file at once."""

import os
import re
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pydantic import ValidationError

from common.errors import CommandError
from common.formats import explain_newer
from common.lab_folder import move_paths
from common.redaction.streams import OUTPUT
from common.text import escape_line, limit_list
from environments import validation
from environments.model import Environment
from environments.patterns import describe_pattern
from environments.private import list_inline_secrets
from environments.site import KEY, NEVER_BUILT, ExistingSite
from environments.text import FileUnreadable, read_toml
from environments.validation import InvalidSetting

FOLDER = Path(__file__).parent
FILES_MAX = 50  # that one environment consists of
LINES_MAX, KEY_LENGTH_MAX = 8, 120  # in the message about a file
# Types of pydantic's errors whose value is a number or a choice, and so no secret.
QUOTED_ERRORS = ("enum", "literal_error", "greater_than", "greater_than_equal", "less_than", "less_than_equal")


class EnvironmentInvalid(CommandError):
    """The file has errors; the message lists the first ones as `file: key: what was expected`."""

    def __init__(self, path: Path, errors: list[InvalidSetting]) -> None:
        self.errors = errors
        lines = [f"{path}: {escape_line(error.key, KEY_LENGTH_MAX)}: {error.message}" for error in errors]
        offered = [f"  {line}" for error in errors for line in error.lines]
        super().__init__("\n".join(map(escape_line, [*limit_list(lines, LINES_MAX), *offered])))


def find_environment(name_or_file: str) -> Path:
    """The file with this path, the built-in environment with this name, or NAME.toml; raises EnvironmentInvalid."""
    paths = [Path(name_or_file)]
    if paths[0].suffix != ".toml":
        paths += [FOLDER / f"{name_or_file}.toml", Path(f"{name_or_file}.toml")]
    if found := next(filter(os.path.isfile, paths), None):  # `Path.is_file` raises for a name that is too long
        return found
    known = ", ".join(sorted(file.stem for file in FOLDER.glob("*.toml")))
    message = f"no such file; expected a TOML file, or one of: {known}"
    try:
        paths[-1].stat()
    except (OSError, ValueError) as error:
        if isinstance(error, PermissionError):
            message = f"cannot be read: {error.strerror}"
    raise EnvironmentInvalid(paths[-1], [InvalidSetting("file", message)])


def load_environment(path: Path) -> Environment:
    """Read and check `path`, with the files that it extends.

    This also checks secrets, keys and certificates, unless a provider, such as the lab, starts the hypervisor: that
    creates them, so call `require_files` afterwards. Raises EnvironmentInvalid with all errors.
    """
    return parse_environment(read_settings(path), path)


def read_settings(path: Path) -> dict[str, Any]:
    """The settings of `path` and of the files that it extends, unchecked; raises EnvironmentInvalid."""
    settings: dict[str, Any] = {}
    for file in list_files(path):
        settings = apply_changes(settings, _read_settings(file), file)
    return {key: move_paths(value) for key, value in settings.items()}


def list_files(path: Path, above: tuple[Path, ...] = ()) -> list[Path]:
    """`path` and all files that it extends, in the order in which their settings apply; raises EnvironmentInvalid."""
    names = _read_settings(path).get("extends", [])
    if any(path.samefile(other) for other in above):
        raise EnvironmentInvalid(path, [InvalidSetting("extends", "the file extends itself")])
    if not isinstance(names, list) or not all(isinstance(name, str) for name in names):
        return [path]  # reported with the other errors of the file
    files: list[Path] = []
    for name in names:
        if len(above) + len(files) + 1 >= FILES_MAX:
            raise EnvironmentInvalid(path, [InvalidSetting("extends", f"expected at most {FILES_MAX} files in all")])
        files += list_files(_find_extended(name, path.parent), (*above, path))
    return [*files, path]


def _find_extended(name: str, folder: Path) -> Path:
    if name.endswith(".toml"):
        return folder / name
    built_in = FOLDER / f"{name}.toml"
    return built_in if os.path.isfile(built_in) else folder / f"{name}.toml"


def _read_settings(path: Path) -> dict[str, Any]:
    try:
        settings = read_toml(path)
    except FileUnreadable as error:
        raise EnvironmentInvalid(path, [InvalidSetting("file", str(error))]) from error
    OUTPUT.add(list_inline_secrets(settings))
    if why := explain_newer(settings.get("format")):
        raise EnvironmentInvalid(path, [InvalidSetting("format", why)])
    return settings


def apply_changes(settings: dict[str, Any], changes: dict[str, Any], path: Path) -> dict[str, Any]:
    """The settings of extended files with `changes`, which are those of `path`; raises EnvironmentInvalid."""
    inherited, left_out = _list_machine_names(settings), changes.get("without", [])
    left_out = [str(name) for name in left_out] if isinstance(left_out, list) else []
    # Merging would make one machine of two, before the checks see them.
    twice = [name for name, count in Counter(_list_machine_names(changes)).items() if count > 1 and inherited]
    errors = [InvalidSetting("machines", f"{name} is in this file twice; expected two names") for name in twice]
    errors += [
        InvalidSetting(f"without[{index}]", "expected the name of a table or a machine of the files in `extends`")
        for index, name in enumerate(left_out)
        if name not in (*settings, *inherited, "backup")
    ]
    if errors:
        raise EnvironmentInvalid(path, errors)
    kept = {key: value for key, value in settings.items() if key not in left_out}
    if inherited and "machines" in kept:
        kept["machines"] = [row for row in kept["machines"] if _get_name(row) not in left_out]
    merged, before = merge_settings(kept, changes), settings.get("without")
    # The choice to go without backups also holds for a file with a list of its own.
    has_chosen = isinstance(before, list) and "backup" in before and "backup" not in settings
    if has_chosen and isinstance(merged["without"], list) and "backup" not in merged["without"]:
        merged["without"] = [*merged["without"], "backup"]
    return merged


def _list_machine_names(settings: dict[str, Any]) -> list[str]:
    rows = settings.get("machines")
    return list(filter(None, map(_get_name, rows))) if isinstance(rows, list) else []


def _get_name(row: Any) -> str:
    return str(row.get("name", "")) if isinstance(row, dict) else ""


def merge_settings(settings: dict[str, Any], changes: dict[str, Any]) -> dict[str, Any]:
    """`settings` with `changes`, which win; see `Environment.extends`."""
    merged = settings | changes
    for key in settings.keys() & changes.keys():
        before, after = settings[key], changes[key]
        if isinstance(before, dict) and isinstance(after, dict):
            merged[key] = merge_settings(before, after)
        elif key == "machines" and isinstance(before, list) and isinstance(after, list):
            rows = {str(row.get("name")): row for row in before if isinstance(row, dict)}
            for row in after:
                name = str(row.get("name") if isinstance(row, dict) else row)
                rows[name] = merge_settings(rows.get(name, {}), row) if isinstance(row, dict) else row
            merged[key] = list(rows.values())
    return merged


def parse_environment(raw: dict[str, Any], path: Path) -> Environment:
    """The environment that `raw`, read from `path`, describes; raises EnvironmentInvalid with all errors."""
    if KEY in raw:
        raise EnvironmentInvalid(path, [InvalidSetting(KEY, NEVER_BUILT)])
    environment: Environment | None = None
    errors: list[InvalidSetting] = []
    try:
        environment = Environment.model_validate(raw)
    except ValidationError as error:
        errors += _convert_errors(error)
    errors += validation.check_consistency(raw)
    if environment and not errors:
        errors += validation.check_database_clients(environment)
        errors += validation.check_database_network(environment)
        errors += validation.check_page_cache(environment)
        errors += validation.check_nas(environment)
        errors += validation.check_host_addresses(environment)
    if environment and not environment.hypervisor.provider:
        errors += validation.check_files(environment)
    if errors or environment is None:
        raise EnvironmentInvalid(path, sorted(set(errors), key=lambda error: error.key))
    return environment


def validate_settings(raw: dict[str, Any], path: Path) -> Environment:
    """Like `parse_environment`, but checks only single values, and reads no secret; raises EnvironmentInvalid."""
    try:
        environment = Environment.model_validate(raw)
    except ValidationError as error:
        raise EnvironmentInvalid(path, _convert_errors(error)) from None
    if errors := list(validation.check_host_addresses(environment)):
        raise EnvironmentInvalid(path, errors)
    return environment


def require_files(environment: Environment, path: Path) -> None:
    """Raise EnvironmentInvalid unless every secret, key and certificate that `environment` refers to can be used."""
    if errors := list(validation.check_files(environment)):
        raise EnvironmentInvalid(path, errors)


def is_existing_site(name_or_file: str) -> bool:
    """Whether the file describes a site that exists already; False if it cannot be read."""
    try:
        return KEY in read_settings(find_environment(name_or_file))
    except EnvironmentInvalid:
        return False


def load_site(path: Path) -> ExistingSite:
    """Read the file of a site that exists already, but none of its secrets; raises EnvironmentInvalid."""
    try:
        return ExistingSite.model_validate(read_settings(path))
    except ValidationError as error:
        raise EnvironmentInvalid(path, _convert_errors(error)) from None


def load_without_secrets(path: Path) -> Environment | ExistingSite:
    """Either kind of file, also if a secret or a certificate is missing; raises EnvironmentInvalid."""
    settings = read_settings(path)
    return load_site(path) if KEY in settings else validate_settings(settings, path)


def require_site_files(site: ExistingSite, path: Path) -> None:
    """Raise EnvironmentInvalid unless every secret and certificate that `site` refers to can be used."""
    files = ("site.ca", site.site.ca), ("hypervisor.ca", site.hypervisor.ca if site.hypervisor else None)
    if errors := [*validation.check_secrets(site), *validation.check_certificates(*files)]:
        raise EnvironmentInvalid(path, errors)


def _convert_errors(error: ValidationError) -> list[InvalidSetting]:
    """Pydantic's errors by key; they repeat a value only if it cannot be a secret."""
    errors = []
    for item in error.errors(include_url=False):
        key = ""
        for part in item["loc"]:
            key += f"[{part}]" if isinstance(part, int) else f".{part}" if key else str(part)
        if item["type"] == "extra_forbidden":
            message = "unknown key; remove it, or correct its name"
        elif item["type"] == "missing":
            message = "is missing; this key is required"
        elif key.endswith(".reference"):
            key = key.removesuffix(".reference")
            message = "expected a reference to a secret, env:NAME or file:PATH, never the secret itself"
        else:
            message = _describe_error(item)
        errors.append(InvalidSetting(key, message))
    return errors


def _describe_error(item: Mapping[str, Any]) -> str:
    message, value = str(item["msg"]).removeprefix("Value error, "), item["input"]
    if item["type"] == "string_pattern_mismatch":
        return f"expected {describe_pattern(item['ctx']['pattern'], item['loc'])}"
    if item["type"] in QUOTED_ERRORS and isinstance(value, str | int | float):
        return f"{message} (found {value!r})"
    if item["type"] == "value_error" and isinstance(value, str):
        # Python's parsers of addresses and URLs quote parts of the value.
        return re.sub(r"""(['"])(.+?)\1""", lambda quoted: "…" if quoted[2] in value else quoted[0], message)
    return message
