"""What a load test needs to know about its target, with one class for each kind of target."""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path

import requests

from clients.public import PublicHost
from clients.public_name import NoRecord, require_record
from environments.model import NO_EDGE, Environment
from existing.cluster.session import SiteSession
from health.existing_front_page import connect_visitor
from load.plan import LoadNotStarted
from load.results.samples import Sampler, sample_by_ssh, sample_nodes
from provisioning.any_session import AnySession
from provisioning.edge.publish import load_suite_token
from provisioning.session import Session

SITE_ADDRESSES = ("vip", "public")  # values of --to for the environment's site; any other is a URL


@dataclass(frozen=True)
class LoadTarget:
    """Where visitors go, and what they need to get there. `home` is the site's URL if `url` is only a probe."""

    url: str
    resolve: Mapping[str, str] = field(default_factory=dict)
    ca: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    home: str = ""


class Subject(ABC):
    """The target of a load test."""

    hosts: tuple[str, ...]  # the names and addresses of the site
    is_existing_site, is_wordpress, has_cache = False, True, False
    contact, replicas = "", 0  # the administrator's address, and the number of WordPress Pods; if known

    def __init__(self, session: AnySession) -> None:
        self.session, self.environment = session, session.environment

    @abstractmethod
    def locate(self, where: str) -> LoadTarget | None:
        """The address of the site that `--to` names; None for any other URL. Raises LoadNotStarted."""

    @abstractmethod
    def open_public_browser(self) -> requests.Session:
        """A session that knows the address and the CA of the public host."""

    @abstractmethod
    def sample_machines(self) -> AbstractContextManager[Sampler]:
        """Sample while the block runs. Machines that cannot be reached have no samples."""

    def require_built(self, refusal: str = "load tests change nothing on an existing site") -> Session:
        """The session, for work that changes the target; raises LoadNotStarted unless haproof has built the target."""
        raise LoadNotStarted(refusal)


class BuiltSubject(Subject):
    """A target that haproof has built."""

    session: Session
    environment: Environment

    def __init__(self, session: Session) -> None:
        super().__init__(session)
        site, edge = self.environment.wordpress, self.environment.edge
        self.hosts = (str(site.vip), *((edge.public_host, *edge.former_hosts) if edge else ()))
        self.contact, self.replicas, self.has_cache = site.admin_email, site.replicas, bool(self.environment.page_cache)

    def locate(self, where: str) -> LoadTarget | None:
        """The virtual address, or the public host with the token for Cloudflare Access."""
        if where != "public":
            return LoadTarget(f"http://{self.environment.wordpress.vip}/") if where == "vip" else None
        if (edge := self.environment.edge) is None:
            raise LoadNotStarted(f"{NO_EDGE}; use --to vip")
        try:
            require_record(edge)
        except NoRecord as error:
            raise LoadNotStarted(str(error)) from error
        ca = Path(edge.ca).read_text() if edge.ca else ""
        resolve = {edge.public_host: str(edge.resolve)} if edge.resolve else {}
        token = load_suite_token(self.environment, self.session.state)
        return LoadTarget(f"https://{edge.public_host}/", resolve, ca, token.headers if token else {})

    def open_public_browser(self) -> requests.Session:
        """By the file's [edge]."""
        return PublicHost.of(self.environment.public_side).session()

    def sample_machines(self) -> AbstractContextManager[Sampler]:
        """Over SSH."""
        return sample_by_ssh(self.session)

    def require_built(self, refusal: str = "") -> Session:
        """Never refuses."""
        return self.session


class SiteSubject(Subject):
    """An existing site."""

    session: SiteSession
    is_existing_site = True

    def __init__(self, session: SiteSession) -> None:
        super().__init__(session)
        self._site = session.environment.site
        self.hosts, self.is_wordpress = (self._site.url.host or "",), not self._site.probe

    def locate(self, where: str) -> LoadTarget | None:
        """The front page or the probe, or a URL with the site's origin."""
        site = self._site
        url, home = (site.base + (site.probe or "/"), f"{site.base}/") if where in SITE_ADDRESSES else (where, "")
        if not url.startswith(f"{site.origin}/"):
            return None
        return LoadTarget(url, ca=Path(site.ca).read_text() if site.ca else "", home=home)

    def open_public_browser(self) -> requests.Session:
        """By the file's [site]."""
        return connect_visitor(self._site, self._site.origin).session

    def sample_machines(self) -> AbstractContextManager[Sampler]:
        """From Kubernetes' metrics API."""
        return sample_nodes(self.session)


def create_subject(session: AnySession) -> Subject:
    """The subject for this kind of target."""
    return SiteSubject(session) if isinstance(session, SiteSession) else BuiltSubject(session.require_built())
