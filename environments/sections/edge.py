"""`[edge]`: the public host at Cloudflare, and how tests reach it and log in."""

from ipaddress import IPv4Address
from typing import Annotated

from pydantic import Field, field_validator

from environments.secret import SecretRef
from environments.sections.base import Section
from environments.sections.downloads import AptSource
from environments.sections.values import HOST_KEY, Email, Host, Port, Url, require_file

HostName = Annotated[str, Field(pattern=r"^[a-z0-9-]+(\.[a-z0-9-]+)+$")]
NO_EDGE = "the environment has no [edge], so the site has no public host"


class Google(Section):
    """Google as a second login method: an OAuth client from the Google Cloud console.

    Cloudflare's API returns no secrets, so a build cannot notice a changed secret. To change it, use a new client.
    """

    client_id: Annotated[
        str, Field(min_length=1, description="ID of the OAuth client", examples=["1234.apps.googleusercontent.com"])
    ]
    client_secret: Annotated[
        SecretRef, Field(description="secret of the OAuth client", examples=["env:HAPROOF_GOOGLE_SECRET"])
    ]


class OtpInbox(Section):
    """A test inbox: `GET URL/ADDRESS` with the bearer token returns the e-mails to that address."""

    url: Annotated[Url, Field(description="address of the test inbox")]
    token: Annotated[SecretRef, Field(description="bearer token for the inbox")]
    ages: Annotated[
        bool,
        Field(
            description="whether `POST URL/ADDRESS` with `older_s` makes the PINs in the inbox older; only an "
            "emulation can do that"
        ),
    ] = False


class Imap(Section):
    """A mailbox that receives the PINs. haproof reads it over TLS, and changes nothing in it."""

    host: Annotated[Host, Field(description="IMAP server", examples=["imap.example.org"])]
    port: Annotated[Port, Field(description="port for IMAP over TLS; STARTTLS is not used", examples=[993])] = 993
    user: Annotated[str, Field(min_length=1, description="login name", examples=["editor@example.org"])]
    password: Annotated[
        SecretRef, Field(description="password of `user`, or an app password", examples=["env:HAPROOF_IMAP_PASSWORD"])
    ]
    ca: Annotated[
        str | None,
        Field(description="CA file for the server's certificate; the system's CAs if absent", examples=["mail-ca.pem"]),
    ] = None
    folders: Annotated[
        tuple[Annotated[str, Field(pattern=r"^[^\x00-\x1f]+$")], ...],
        Field(min_length=1, description="folders in which Cloudflare's e-mails arrive", examples=[["INBOX", "Junk"]]),
    ] = ("INBOX",)


class OutsideHost(Section):
    """An SSH server of yours outside the target's networks; it must allow TCP forwarding. No command runs on it."""

    host: Annotated[Host, Field(description="name or address of the server", examples=["vps.example.org"])]
    port: Annotated[Port, Field(description="SSH port of the server", examples=[22])] = 22
    user: Annotated[str, Field(pattern=r"^\w[\w.@-]*$", description="login name", examples=["debian"])]
    private_key: Annotated[
        SecretRef,
        Field(
            description="private key; only the form `file:PATH` is accepted here", examples=["file:~/.ssh/id_ed25519"]
        ),
    ]
    host_key: Annotated[
        str,
        Field(
            pattern=HOST_KEY,
            description="type and key, as `ssh-keyscan -t ed25519 HOST` prints them after the name",
            examples=["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"],
        ),
    ]

    @field_validator("private_key")
    @classmethod
    def _is_a_file(cls, value: SecretRef) -> SecretRef:
        return require_file(value)


class Edge(Section):
    """The public host, its Cloudflare tunnel to the VIP, and who can log in to wp-admin."""

    public_host: Annotated[HostName, Field(description="host name of the site on the Internet")]
    former_hosts: Annotated[
        tuple[HostName, ...],
        Field(description="earlier names of the site that still work", examples=[["old.example.org"]]),
    ] = ()
    account_id: Annotated[str, Field(pattern=r"^[0-9a-f]{32}$", description="ID of the Cloudflare account")]
    zone_id: Annotated[str, Field(pattern=r"^[0-9a-f]{32}$", description="ID of the domain's zone at Cloudflare")]
    api_token: Annotated[SecretRef, Field(description="API token for Cloudflare")]
    api_url: Annotated[Url | None, Field(description="Cloudflare's API, with /client/v4; the real one if absent")] = (
        None
    )
    ca: Annotated[str | None, Field(description="CA file for the API and the public host")] = None
    resolve: Annotated[
        IPv4Address | None,
        Field(
            description="address that haproof uses for the public host names instead of DNS, as with curl's --resolve"
        ),
    ] = None
    proxy: Annotated[
        Url | None,
        Field(description="HTTP proxy outside the target's networks, through which tests reach the public host"),
    ] = None
    outside: Annotated[
        OutsideHost | None,
        Field(
            description="server from which tests try to reach the site without the tunnel; if absent, they use `proxy`"
        ),
    ] = None
    router_addresses: Annotated[
        tuple[IPv4Address, ...],
        Field(
            description="public addresses of the router in front of the machines; tests check that no service "
            "responds at these addresses",
            examples=[["203.0.113.7"]],
        ),
    ] = ()
    failover_s: Annotated[
        float,
        Field(
            gt=0,
            allow_inf_nan=False,
            description="how long drills allow Cloudflare to send requests to a lost tunnel machine; Cloudflare "
            "documents no limit",
            examples=[30],
        ),
    ] = 14
    packages: Annotated[AptSource, Field(description="apt repository of cloudflared")]
    admin_emails: Annotated[tuple[Email, ...], Field(description="e-mail addresses that can open wp-admin")] = ()
    admin_domains: Annotated[
        tuple[HostName, ...],
        Field(description="e-mail domains whose users can open wp-admin", examples=[["example.org"]]),
    ] = ()
    session_duration: Annotated[
        str,
        Field(
            pattern=r"^[1-9]\d*[mh]$",
            description="time until an administrator must log in again, in minutes (`30m`) or hours (`24h`)",
        ),
    ] = "24h"
    public_forms: Annotated[
        bool,
        Field(description="whether visitors reach the paths below /wp-admin that public forms use (hosting.md)"),
    ] = False
    google: Annotated[Google | None, Field(description="login with Google; only logins by PIN if absent")] = None
    imap: Annotated[
        Imap | None,
        Field(description="mailbox of the first address in `admin_emails`; tests read the login PINs from it"),
    ] = None
    typed_pins: Annotated[
        bool, Field(description="whether a person types the PINs at the terminal, if `imap` is absent", examples=[True])
    ] = False
    mailbox: Annotated[
        OtpInbox | None, Field(description="test inbox for PINs, if neither `imap` nor `typed_pins` is set")
    ] = None
    unauthorised_email: Annotated[
        Email | None,
        Field(
            description="another address of yours that is not authorised, and whose e-mails arrive in the same mailbox"
        ),
    ] = None
