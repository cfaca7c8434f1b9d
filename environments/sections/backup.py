"""`[backup]` and `[machine_backups]`."""

import re
from enum import StrEnum
from typing import Annotated, Self

from pydantic import Field, field_validator, model_validator

from environments.secret import SecretRef
from environments.sections.base import Section
from environments.sections.values import HOST_KEY

WEEKDAY = "(mon|tue|wed|thu|fri|sat|sun)"


class Period(StrEnum):
    """How often backups are made, and how old ones are thinned out."""

    HOURLY = "hourly"
    DAILY = "daily"
    WEEKLY = "weekly"
    MONTHLY = "monthly"


Keep = Annotated[
    dict[Period, Annotated[int, Field(ge=1)]],
    Field(
        min_length=1,
        description="how many backups are kept: `daily = 7` keeps the last backup of each of seven days",
        examples=[{"daily": 30}],
    ),
]


class Backup(Section):
    """Backups of the site's database and files, encrypted by restic, on a machine outside of the target."""

    repository: Annotated[
        str,
        Field(
            pattern=r"^\S+$",
            description="restic's repository, such as `s3:https://HOST/BUCKET`, `sftp:USER@HOST:/FOLDER`",
        ),
    ]
    password: Annotated[
        SecretRef, Field(description="password that encrypts the backups; they are lost without it, so keep a copy")
    ]
    variables: Annotated[
        dict[Annotated[str, Field(pattern=r"^[A-Z][A-Z0-9_]*$")], SecretRef],
        Field(
            description="restic's environment variables for the login to the repository",
            examples=[{"AWS_ACCESS_KEY_ID": "env:BACKUP_KEY_ID", "AWS_SECRET_ACCESS_KEY": "env:BACKUP_KEY"}],
        ),
    ] = {}
    private_key: Annotated[
        SecretRef | None,
        Field(description="SSH key for the login to an `sftp:` repository", examples=["file:~/.ssh/backup"]),
    ] = None
    host_key: Annotated[
        str | None,
        Field(
            pattern=HOST_KEY,
            description="host key of an `sftp:` repository's machine: type and key, as `ssh-keyscan -t ed25519 HOST` "
            "prints them after the name",
            examples=["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"],
        ),
    ] = None
    every: Annotated[Period, Field(description="how often a backup is made", examples=["hourly"])] = Period.DAILY
    keep: Keep = {Period.DAILY: 7, Period.WEEKLY: 4, Period.MONTHLY: 12}

    @field_validator("repository")
    @classmethod
    def _has_no_password(cls, value: str) -> str:
        if re.search(r"://[^/@]*:[^/]*@", value):
            raise ValueError(
                "has a password, which certificates and errors would show; remove USER:PASSWORD@ here, and set "
                "backup.variables.RESTIC_REPOSITORY to env:NAME or file:PATH with the whole address"
            )
        return value

    @model_validator(mode="after")
    def _has_keys_for_sftp(self) -> Self:
        is_sftp = self.repository.startswith("sftp:")
        if any((key is not None) is not is_sftp for key in (self.private_key, self.host_key)):
            raise ValueError("expected private_key and host_key for an sftp: repository, and neither for another one")
        return self


class MachineBackups(Section):
    """Backups of whole machines, made by a job of Proxmox VE."""

    storage: Annotated[
        str,
        Field(
            pattern=r"^[A-Za-z][\w.-]*$",
            description="storage for backups, away from the machines' disks; its content types must include `backup`",
        ),
    ]
    schedule: Annotated[
        str,
        Field(
            pattern=rf"^({WEEKDAY}((,|\.\.){WEEKDAY})* )?([01]?\d|2[0-3]):[0-5]\d$",
            description="time of the backups on the host's clock; to limit the days, put them before the time",
            examples=["mon..fri 22:00"],
        ),
    ] = "02:30"
    keep: Keep = {Period.DAILY: 7, Period.WEEKLY: 4}
