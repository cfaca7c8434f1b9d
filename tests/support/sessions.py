"""Scripts with PHP sessions on a live site."""

import os
from dataclasses import dataclass, field

from common.poll import poll
from provisioning.actions.session_table import define_sessions
from tests.support.live_site import LiveSite, query

WORDPRESS = "require __DIR__ . '/wp-load.php';"
COUNT = "session_start(); echo $_SESSION['n'] = ($_SESSION['n'] ?? 0) + 1;"


def create_table():
    """In the MariaDB of `live_site`."""
    for statement in define_sessions("InnoDB").splitlines():
        query(statement)


@dataclass
class Visitor:
    """Has the cookie of one session, and runs each piece of code as a script of its own."""

    site: LiveSite
    id: str = field(default_factory=lambda: os.urandom(16).hex())

    def send(self, code, method="GET", parameters=""):
        script = self.site.volume / f"{os.urandom(8).hex()}.php"
        script.write_text(f"<?php {code}")
        try:
            cookie = {"Cookie": f"PHPSESSID={self.id}"}
            return self.site.visit().request(method, f"/{script.name}{parameters}", headers=cookie, timeout_s=90)
        finally:
            script.unlink()

    def count(self):
        return self.send(COUNT).text

    def hold(self, pool, after="", before=""):
        """Start a request that counts, and keeps the session until `let_go`. Returns its future."""
        mark = self.site.volume / self.id
        wait = f"touch('{self.id}'); for ($i = 0; $i < 1200 && glob('{self.id}'); $i++) usleep(50000);"
        future = pool.submit(self.send, f"{before} {COUNT} {wait} {after}", "POST")
        poll("the session", mark.exists, timeout_s=60, interval_s=0.02)
        return future

    def let_go(self):
        (self.site.volume / self.id).unlink()
