"""`[ndb]` and `[nfs]`: where the site keeps its rows and its files."""

import logging
import re
from fnmatch import fnmatchcase
from ipaddress import IPv4Address, IPv4Network
from itertools import product
from typing import Annotated, Any, Literal, Self

from pydantic import Field, field_validator, model_validator

from environments.sections.base import Section
from environments.sections.downloads import AptSource

LOG = logging.getLogger(__name__)
CHECKPOINT_INTERVAL_MIN_MS = 200  # also the default, in ndb-config.ini.j2
CONTENT_TABLES = ("wp_posts", "wp_postmeta", "wp_comments", "wp_users", "wp_usermeta", "wp_options", "wp_wc_orders")


class Ndb(Section):
    """MySQL NDB Cluster."""

    packages: Annotated[AptSource, Field(description="apt repository of MySQL NDB Cluster")]
    sql_address: Annotated[
        IPv4Address | None,
        Field(
            description="unused address at which the site reaches the database, and which moves between the SQL "
            "nodes. Required with more than one SQL node",
            examples=["172.31.0.119"],
        ),
    ] = None
    default_storage_engine: Annotated[
        Literal["ndbcluster", "InnoDB"],
        Field(description="engine for tables that specify no engine, such as WordPress's tables"),
    ]
    replicas: Annotated[
        int,
        Field(
            ge=1,
            le=4,
            description="number of copies of the data; the number of data nodes must be a multiple of this number",
        ),
    ]
    data_memory_mib: Annotated[int, Field(ge=64, description="memory for data on each data node (`DataMemory`)")]
    heartbeat_interval_ms: Annotated[
        int,
        Field(
            ge=100,
            description="interval of heartbeats between data nodes; after four missed ones, a node counts as failed",
        ),
    ]
    parameters: Annotated[
        dict[Annotated[str, Field(pattern=r"^[A-Z][A-Za-z]+$")], str],
        Field(description="more parameters of [ndbd default]"),
    ] = {}
    tables_without_wait: Annotated[
        tuple[Annotated[str, Field(pattern=r"^[\w*]{1,64}$")], ...],
        Field(
            description="tables whose writes are confirmed before they are on disk, such as a plugin's statistics; "
            "`*` stands for any characters",
            examples=[["wp_statistics_*"]],
        ),
    ] = ()

    @field_validator("parameters")
    @classmethod
    def _check_checkpoint_interval(cls, parameters: dict[str, str]) -> dict[str, str]:
        for name, value in parameters.items():
            if name.lower() != "timebetweenglobalcheckpoints":
                continue
            number = re.fullmatch(r"([1-9]\d*)([kK]?)", value.strip())  # NDB reads a leading zero as octal
            if not number or int(number[1]) * (1024 if number[2] else 1) < CHECKPOINT_INTERVAL_MIN_MS:
                raise ValueError(
                    f"{name} is {value!r}; expected {CHECKPOINT_INTERVAL_MIN_MS} or more milliseconds, because NDB "
                    "stops for good after 2^31 checkpoints"
                )
        return parameters

    @field_validator("tables_without_wait")
    @classmethod
    def _check_tables_without_wait(cls, patterns: tuple[str, ...]) -> tuple[str, ...]:
        for pattern, table in product(patterns, CONTENT_TABLES):
            if fnmatchcase(table, pattern):
                raise ValueError(f"{pattern} includes {table}, whose writes must wait; name the tables of a plugin")
        return patterns


class Nfs(Section):
    """The site's files: an export of the file server, or with `server` a folder on a NAS."""

    export: Annotated[
        str, Field(pattern=r"^(/[\w.-]+)+$", description="directory of the site's files on the file server")
    ]
    server: Annotated[
        IPv4Address | None,
        Field(
            description="address of a NAS or another NFS service, which the replicas then mount. A change moves the "
            "site's files (docs/nas.md)",
            examples=["172.31.0.5"],
        ),
    ] = None
    path: Annotated[
        str | None,
        Field(
            pattern=r"^(/|(/[\w@+-][\w.@+-]*)+)$",
            description="export on `server`, in which haproof creates its own folder",
            examples=["/mnt/tank/web"],
        ),
    ] = None
    version: Annotated[Literal["3", "4.1"], Field(description="version of NFS for `server`", examples=["4.1"])] = "3"
    clients: Annotated[
        tuple[IPv4Network, ...],
        Field(
            description="clients that may mount the files, besides the Kubernetes nodes; with a NAS, the other "
            "clients that its export may allow",
            examples=[["172.31.0.9/32"]],
        ),
    ] = ()
    root_squash: Annotated[
        bool,
        Field(
            description="whether the file server treats root of a client as the user `nobody`; set `false` for the "
            "official image of WordPress, which copies its files as root"
        ),
    ] = True

    @field_validator("clients", mode="before")
    @classmethod
    def _is_a_list(cls, value: Any) -> Any:
        """Earlier versions expected one network, and exported to all machines in it."""
        if isinstance(value, str):
            LOG.warning(
                "nfs.clients should be a list; Kubernetes nodes are clients anyway, so you can remove this line"
            )
            return [value]
        return value

    @field_validator("path", mode="before")
    @classmethod
    def _has_no_final_slash(cls, value: Any) -> Any:
        return (value.rstrip("/") or value[:1]) if isinstance(value, str) else value

    @field_validator("version", mode="before")
    @classmethod
    def _may_be_a_number(cls, value: Any) -> Any:
        return str(value) if isinstance(value, int | float) else value

    @model_validator(mode="after")
    def _names_a_whole_export(self) -> Self:
        if (self.server is None) is not (self.path is None):
            raise ValueError("expected both server and path, or neither")
        return self
