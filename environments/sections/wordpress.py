"""`[wordpress]` and `[mail]`: the site, and how it sends e-mail."""

from ipaddress import IPv4Address, IPv4Network
from typing import Annotated, Literal, Self

from pydantic import Field, field_validator, model_validator

from environments.secret import SecretRef
from environments.sections.base import Section
from environments.sections.values import Email, Port

MYSQL_SCHEMAS = ("information_schema", "mysql", "ndbinfo", "performance_schema", "sys")


class WordPress(Section):
    """The WordPress site, its database account and its administrator."""

    replicas: Annotated[int, Field(ge=1, description="number of WordPress Pods")]
    image: Annotated[str, Field(description="container image of WordPress")]
    database: Annotated[str, Field(pattern=r"^[\w$-]{1,64}$", description="name of the database")]
    database_user: Annotated[str, Field(description="MySQL user of the site")]
    database_clients: Annotated[
        str,
        Field(
            description="hosts from which `database_user` can log in, in MySQL's notation: `172.31.0.%`, or a network"
        ),
    ]
    database_password: Annotated[SecretRef, Field(description="password of that user")]
    vip: Annotated[IPv4Address, Field(description="virtual IP address of the site (VIP), from `metallb.range`")]
    vip_clients: Annotated[
        tuple[IPv4Network, ...],
        Field(
            description="networks that can reach the VIP, where Cloudflare Access does not protect wp-admin; if "
            "empty, all networks can",
            examples=[["172.31.0.0/24"]],
        ),
    ] = ()
    internet_access: Annotated[
        bool,
        Field(
            description="whether the site can reach the Internet, such as api.wordpress.org for updates",
            examples=[False],
        ),
    ] = True
    test_shop: Annotated[
        bool,
        Field(
            description="whether drills and load tests may place orders in WooCommerce. Orders send e-mail and use up "
            "invoice numbers, so never set this for a real shop",
            examples=[True],
        ),
    ] = False
    title: Annotated[str, Field(min_length=1, description="title of the site")]
    admin_user: Annotated[str, Field(pattern=r"^[A-Za-z0-9_.@-]{1,60}$", description="login name of the administrator")]
    admin_email: Annotated[Email, Field(description="the administrator's e-mail address")]
    admin_password: Annotated[SecretRef, Field(description="the administrator's password")]

    @field_validator("database")
    @classmethod
    def _is_not_a_schema_of_mysql(cls, value: str) -> str:
        if value.lower() in MYSQL_SCHEMAS:
            raise ValueError("is a schema of MySQL itself; expected another name")
        return value

    @field_validator("database_user")
    @classmethod
    def _is_not_an_account_of_mysql(cls, value: str) -> str:
        """A build drops the user's accounts for other hosts. An empty name is MySQL's anonymous account."""
        if value in ("root", "") or value.startswith("mysql."):
            raise ValueError("is an account of MySQL itself; expected another name")
        return value

    @field_validator("database_clients")
    @classmethod
    def _is_a_network_where_it_has_a_mask(cls, value: str) -> str:
        if "/" in value:
            IPv4Network(value)
        return value


class Mail(Section):
    """The SMTP server through which the site sends e-mail."""

    host: Annotated[
        str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9.-]*$", description="name or IPv4 address of the server")
    ]
    port: Annotated[Port, Field(description="port of the server; usually 465 with `tls`", examples=[465])] = 587
    security: Annotated[
        Literal["starttls", "tls", "none"],
        Field(description="how the connection is encrypted; the certificate is always verified", examples=["tls"]),
    ] = "starttls"
    user: Annotated[str | None, Field(min_length=1, description="login name; no login if absent")] = None
    password: Annotated[SecretRef | None, Field(description="password of `user`, or an app password")] = None
    sender: Annotated[Email, Field(description="address that e-mails come from; the server must permit it")]
    ca: Annotated[str | None, Field(description="CA file for the server's certificate; the image's CAs if absent")] = (
        None
    )

    @model_validator(mode="after")
    def _has_a_safe_login(self) -> Self:
        if (self.user is None) is not (self.password is None):
            raise ValueError("expected both user and password, or neither")
        if self.password and self.security == "none":
            raise ValueError('the password would travel unencrypted; set security to "starttls" or "tls"')
        return self
