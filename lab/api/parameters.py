"""Request parameters: read from query, form or JSON body, and validated with PVE's messages.

Parameters that PVE numbers (`net0`, `net1`, …) are one field with the alias `net[n]`, as the API's schema spells
them: a mapping from index to value.
"""

import re
from collections.abc import Callable
from json import JSONDecodeError
from typing import TYPE_CHECKING, Annotated, Any, Self, TypeVar

from fastapi import Depends, Request
from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, ValidationError
from pydantic_core import ErrorDetails

from lab.pve import vmconfig
from lab.pve.errors import PveError, parameter_error
from lab.pve.vmconfig import MISSING, PropertyError, Value

UNDEFINED = "property is not defined in schema and the schema does not allow additional properties"
TRUE = frozenset({"1", "true", "yes", "on"})
FALSE = frozenset({"0", "false", "no", "off"})
OS_TYPES = "other wxp w2k w2k3 w2k8 wvista win7 win8 win10 win11 l24 l26 solaris"
SCSI_CONTROLLERS = "lsi lsi53c810 virtio-scsi-pci virtio-scsi-single megasas pvscsi"


class Parameters(BaseModel):
    """The parameters of one call; unknown ones are rejected."""

    model_config = ConfigDict(extra="forbid", frozen=True, coerce_numbers_to_str=True)

    @classmethod
    async def read(cls, request: Request) -> Self:
        """A FastAPI dependency: the request's parameters, validated; raises PVE's 400."""
        aliases = [field.alias or "" for field in cls.model_fields.values()]
        numbered_fields = {alias.removesuffix("[n]"): alias for alias in aliases if alias.endswith("[n]")}
        values: dict[str, Any] = {}
        errors: dict[str, str] = {}
        for name, value in (await read_values(request)).items():
            numbered = re.fullmatch(r"([a-z]+)(0|[1-9]\d?)", name)
            if numbered and numbered[1] in numbered_fields:
                values.setdefault(numbered_fields[numbered[1]], {})[int(numbered[2])] = value
            elif name.endswith("[n]"):
                errors[name] = UNDEFINED
            else:
                values[name] = value
        try:
            parameters = cls.model_validate(values)
        except ValidationError as error:
            raise parameter_error(
                {**errors, **{_parameter_name(each): _pve_message(each) for each in error.errors()}}
            ) from error
        if errors:
            raise parameter_error(errors)
        return parameters


if TYPE_CHECKING:
    Model = TypeVar("Model", bound=Parameters)
    Read = Annotated[Model, Depends]
else:

    class Read:
        """An argument of the type `Read[Model]` gets the request's parameters from `Model.read`."""

        def __class_getitem__(cls, model: type[Parameters]) -> object:
            return Annotated[model, Depends(model.read)]


async def read_values(request: Request) -> dict[str, Any]:
    """The unvalidated parameters of a request; raises PVE's 400."""
    return {**_group_by_name(request.query_params.multi_items()), **await _body(request), **request.path_params}


def _group_by_name(items: list[tuple[str, Any]]) -> dict[str, Any]:
    """Values by name; a repeated name has a list."""
    values: dict[str, Any] = {}
    for name, value in items:
        if name in values:
            before = values[name]
            values[name] = [*before, value] if isinstance(before, list) else [before, value]
        else:
            values[name] = value
    return values


async def _body(request: Request) -> dict[str, Any]:
    if not request.headers.get("content-type", "").startswith("application/json"):
        return _group_by_name((await request.form()).multi_items())
    if not await request.body():
        return {}
    try:
        values = await request.json()
    except (JSONDecodeError, UnicodeDecodeError) as error:
        raise PveError(400, f"malformed JSON body: {error}") from error
    if not isinstance(values, dict):
        raise PveError(400, "malformed JSON body: expected an object with the parameters")
    return values


def _parameter_name(error: ErrorDetails) -> str:
    """The parameter an error is about: `net3` for `net[n]`, 3."""
    name, *rest = (str(part) for part in error["loc"])
    return name.removesuffix("[n]") + rest[0] if name.endswith("[n]") and rest else name


def _pve_message(error: ErrorDetails) -> str:
    """PVE's message for a pydantic error."""
    if error["loc"][-1] == "[key]":  # an index beyond PVE's last
        return UNDEFINED
    context = error.get("ctx", {})
    messages: dict[str, Callable[[], str]] = {
        "missing": lambda: MISSING,
        "extra_forbidden": lambda: UNDEFINED,
        "value_error": lambda: _format_error(_parameter_name(error), context["error"]),
        "string_pattern_mismatch": lambda: "value does not match the regex pattern",
        "string_too_long": lambda: f"value may only be {context['max_length']} characters long",
        "string_too_short": lambda: f"value must be at least {context['min_length']} characters long",
        "greater_than_equal": lambda: f"value must have a minimum value of {context['ge']}",
        "less_than_equal": lambda: f"value must have a maximum value of {context['le']}",
        "string_type": lambda: f"type check ('string') failed - got '{_format_value(error['input'])}'",
    }
    return messages.get(error["type"], lambda: error["msg"])()


def _format_error(name: str, error: ValueError) -> str:
    if isinstance(error, PropertyError):
        return f"invalid format - format error\n{name}.{error.key}: {error.message}\n"
    return str(error)


def _format_value(value: object) -> object:
    """An invalid value as PVE's messages show it."""
    if isinstance(value, list | dict):
        return "ARRAY" if isinstance(value, list) else "HASH"
    return value


# ------------------------------------------------------------------ types


def _boolean(value: object) -> bool:
    text = str(int(value)) if isinstance(value, bool) else str(value).lower()
    if text not in TRUE | FALSE:
        raise ValueError(f"type check ('boolean') failed - got '{_format_value(value)}'")
    return text in TRUE


def _integer(value: object) -> int:
    if isinstance(value, bool) or not re.fullmatch(r"[+-]?\d+", str(value), re.ASCII):
        raise ValueError(f"type check ('integer') failed - got '{_format_value(value)}'")
    return int(str(value))


def one_of(*choices: str) -> AfterValidator:
    """Accept these strings only."""

    def check(value: str) -> str:
        if value not in choices:
            listed = ", ".join(choices)
            raise ValueError(f"value '{value}' does not have a value in the enumeration '{listed}'")
        return value

    return AfterValidator(check)


def _matches(pattern: str, message: str) -> AfterValidator:
    def check(value: str) -> str:
        if not re.fullmatch(pattern, value, re.ASCII):
            raise ValueError(f"invalid format - {message.format(value)}\n")
        return value

    return AfterValidator(check)


def _check_net(text: str) -> str:
    vmconfig.Net.parse(text)
    return text


def _check_ipconfig(text: str) -> str:
    vmconfig.IpConfig.parse(text)
    return text


def _check_drive(text: str) -> str:
    drive = vmconfig.Drive.parse(text)
    if "size" in drive.options:
        vmconfig.parse_size(drive.options["size"])
    return text


def _check_memory(text: str) -> str:
    """Require at least 16 MiB. In PVE, `memory` is a list of properties with one key, `current`."""
    try:
        mib = vmconfig.memory_mib({"memory": text})
    except (KeyError, ValueError) as error:
        raise PropertyError("current", f"type check ('integer') failed - got '{text}'") from error
    if mib < 16:
        raise PropertyError("current", "value must have a minimum value of 16")
    return text


def _check_startup(text: str) -> str:
    vmconfig.parse_startup(text)
    return text


def _check_agent(text: str) -> str:
    properties = vmconfig.split_properties(text, "enabled")
    _boolean(properties.get("enabled", "0"))
    return text


Boolean = Annotated[bool, BeforeValidator(_boolean)]
Integer = Annotated[int, BeforeValidator(_integer)]
Vmid = Annotated[Integer, Field(ge=100, le=999_999_999)]
Count = Annotated[Integer, Field(ge=0)]
Positive = Annotated[Integer, Field(ge=1)]
NodeName = Annotated[
    str, _matches(r"[a-zA-Z0-9]([a-zA-Z0-9-]*[a-zA-Z0-9])?", "value does not look like a valid node name")
]
DnsName = Annotated[
    str,
    _matches(
        r"(?=.{1,253}$)[a-zA-Z0-9]([a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?(\.[a-zA-Z0-9]([a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?)*",
        "value does not look like a valid DNS name",
    ),
]
StorageName = Annotated[
    str, _matches(r"[a-zA-Z][a-zA-Z0-9._-]*[a-zA-Z0-9]", "storage ID '{0}' contains illegal characters")
]
PoolName = Annotated[str, _matches(r"[A-Za-z0-9._-]+(/[A-Za-z0-9._-]+){0,2}", "invalid pool name '{0}'")]
ConfigId = Annotated[str, Field(max_length=40), _matches(r"[A-Za-z][\w-]+", "invalid configuration ID '{0}'")]
UrlEncoded = Annotated[str, _matches(r"[a-zA-Z0-9\-%_.!~*'()]*", "invalid urlencoded string: {0}")]
Digest = Annotated[str, Field(max_length=40)]
Tags = Annotated[str, AfterValidator(vmconfig.normalize_tags)]
NetText = Annotated[str, AfterValidator(_check_net)]
IpConfigText = Annotated[str, AfterValidator(_check_ipconfig)]
DriveText = Annotated[str, AfterValidator(_check_drive)]
PasswordHash = Annotated[str, _matches(r"\$([156]|2[ay])(\$.+){2}", "the lab accepts hashed passwords only")]
SerialText = Annotated[str, Field(pattern=r"^(/dev/.+|socket)$")]
MemoryText = Annotated[str, AfterValidator(_check_memory)]
AgentText = Annotated[str, AfterValidator(_check_agent)]
DiskFormat = Annotated[str, one_of("raw", "qcow2", "vmdk")]
DriveKey = Annotated[str, Field(pattern=r"^((ide|sata|scsi|virtio)\d+|efidisk0|tpmstate0)$")]


class NodeParameters(Parameters):
    """A call below /nodes/{node}."""

    node: NodeName


class VmParameters(NodeParameters):
    """A call below /nodes/{node}/qemu/{vmid}."""

    vmid: Vmid


class SnapshotParameters(VmParameters):
    """A call below …/snapshot/{snapname}."""

    snapname: ConfigId


class StorageParameters(NodeParameters):
    """A call below /nodes/{node}/storage/{storage}."""

    storage: StorageName


class VmOptionParameters(VmParameters):
    """Options of a VM's configuration: those of PVE's that the lab stores or uses."""

    agent: AgentText | None = None
    boot: str | None = None
    cipassword: PasswordHash | None = None
    ciupgrade: Boolean | None = None
    ciuser: str | None = None
    cores: Positive | None = None
    cpu: str | None = None
    cpuunits: Annotated[Integer, Field(ge=1, le=262144)] | None = None
    description: Annotated[str, Field(max_length=8192)] | None = None
    ipconfig: dict[Annotated[int, Field(le=31)], IpConfigText] = Field(default={}, alias="ipconfig[n]")
    memory: MemoryText | None = None
    name: DnsName | None = None
    nameserver: str | None = None
    net: dict[Annotated[int, Field(le=31)], NetText] = Field(default={}, alias="net[n]")
    onboot: Boolean | None = None
    ostype: Annotated[str, one_of(*OS_TYPES.split())] | None = None
    scsi: dict[Annotated[int, Field(le=30)], DriveText] = Field(default={}, alias="scsi[n]")
    scsihw: Annotated[str, one_of(*SCSI_CONTROLLERS.split())] | None = None
    serial: dict[Annotated[int, Field(le=3)], SerialText] = Field(default={}, alias="serial[n]")
    sshkeys: UrlEncoded | None = None
    startup: Annotated[str, AfterValidator(_check_startup)] | None = None
    tags: Tags | None = None

    def options(self) -> dict[str, Value]:
        """The configuration keys that were sent, flat, as in the configuration file."""
        options: dict[str, Value] = {}
        for name in VmOptionParameters.model_fields.keys() & self.model_fields_set - {"node", "vmid"}:
            value = getattr(self, name)
            if isinstance(value, dict):
                options |= {f"{name}{index}": each for index, each in value.items()}
            else:
                options[name] = int(value) if isinstance(value, bool) else value
        return options
