"""Finds and deletes a drill's drafts and uploads through WordPress itself, as the user who wrote them."""

import hashlib
import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from chaos.record.history import StoredItem
from chaos.record.ledger import PREFIX
from chaos.record.workload import EditorLogin
from clients.wordpress import WordPressClient, WordPressError, create_error, is_confidential
from common.errors import ActionFailed
from existing.cluster.facts import PartKind
from existing.cluster.pod_route import PodRoute
from existing.cluster.session import SiteSession
from health.existing_front_page import connect_visitor

KINDS = {"post": "posts", "upload": "media"}  # REST's names, by the type of write
ANY_RUN = "[0-9]{8}-"
PASSES_MAX = 3  # of a deletion: the last requests of a killed drill may arrive during it


def create_route(session: SiteSession) -> PodRoute:
    """To the site's Pods, or to a web server in front of them if they only run PHP."""
    reader, facts = session.reader, session.facts
    proxies = [part.mobility.owner for part in facts.parts if part.kind is PartKind.PROXY and part.mobility]
    return PodRoute(
        kubeconfig=reader.kubeconfig.absolute(),
        context=reader.context,
        folder=reader.folder,
        workloads=(facts.workload.name, *proxies),
        url=session.site.site.base,
    )


def create_login(session: SiteSession) -> EditorLogin | None:
    """The login of the user for drills; None if there is none. It contains a secret."""
    site = session.site.site
    secret = site.application_password or site.password
    if not (site.user and secret):
        return None
    return EditorLogin(
        url=site.base,
        user=site.user,
        password=secret.reveal(),
        is_application_password=bool(site.application_password),
        ca=str(Path(site.ca).absolute()) if site.ca else "",
        route=None if is_confidential(site.base) else create_route(session),
    )


class SiteData:
    """What the drill with this `token` has written; without a token, all drills. Nothing without a user."""

    def __init__(self, session: SiteSession, token: str = "") -> None:
        self.prefix = f"{PREFIX}{token}-" if token else PREFIX
        self._session, self._site = session, session.site.site
        # WordPress adds a number to the name of a file that is taken.
        self._title = re.compile(rf"{re.escape(self.prefix)}{'' if token else ANY_RUN}([0-9a-f]{{16}})(-\d+)?(\.png)?")

    @cached_property
    def login(self) -> EditorLogin | None:
        """As `create_login`."""
        return create_login(self._session)

    def read(self) -> list[StoredItem]:
        """All drafts and uploads, with digests of their current content; raises ActionFailed and OSError."""
        items = []
        with self._convert_errors():
            for item_type, name, item in self._list_items():
                content = item["content"]["raw"].encode() if item_type == "post" else self._download(item["source_url"])
                if content is not None:
                    items.append(StoredItem(item_type=item_type, name=name, digest=hashlib.sha256(content).hexdigest()))
        return items

    def delete(self) -> None:
        """Delete all of it; raises ActionFailed and OSError."""
        with self._convert_errors():
            for _ in range(PASSES_MAX):
                if not (items := list(self._list_items())):
                    return
                for item_type, _name, item in items:
                    self._client.delete(KINDS[item_type], item["id"])

    @property
    def _client(self) -> WordPressClient:
        assert self.login
        return self.login.client

    @contextmanager
    def _convert_errors(self) -> Iterator[None]:
        try:
            yield
        except (WordPressError, LookupError, TypeError) as error:
            if self.login:
                self.login.forget()
            raise ActionFailed(f"WordPress, as {self._site.user}: {error}") from error

    def _list_items(self) -> Iterator[tuple[str, str, Any]]:
        for item_type, kind in KINDS.items() if self.login else ():
            for item in self._client.list_authored(kind, self.prefix):
                if match := self._title.fullmatch(item["title"]["raw"]):
                    yield item_type, match[1], item

    def _download(self, url: str) -> bytes | None:
        """From the site itself, whichever host it names; None if the file is gone."""
        reply = connect_visitor(self._site, self._site.origin).request("GET", urlsplit(url).path)
        if reply.status_code == 404 or reply.is_redirect:  # WordPress redirects some names that it does not find
            return None
        if reply.status_code != 200:
            raise create_error("the request for an upload", reply)
        return bytes(reply.content)
