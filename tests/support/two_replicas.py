"""Two replicas of `live_site` with one volume and one database, each with its own caches and locks."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from clients.ssh import CommandResult
from environments.model import Environment
from provisioning.php import FOLDER
from tests.support.live_site import VIP, LiveSite, live_site


@dataclass
class Replica(LiveSite):
    """Listens only at its own address. No scheduler reaches it."""

    shared: Path | None = None

    @property
    def volume(self) -> Path:
        return self.shared or super().volume

    def replace(self, **changes) -> None:
        script = f'echo Listen {self.address}:80 > /etc/apache2/ports.conf; exec sh {FOLDER}/start.sh "$@"'
        super().replace(command=["sh", "-c", script, "sh"], **changes)

    def php(self, code: str) -> CommandResult:
        """Run code in WordPress, as WP-CLI would."""
        start = f"$_SERVER['HTTP_HOST'] = '{VIP}'; require 'wp-load.php'; require 'wp-admin/includes/admin.php'; "
        user = ["setpriv", "--reuid=www-data", "--regid=www-data", "--clear-groups"]
        return self.execute(None, None, None, [*user, "php", "-r", start + code], timeout_s=300)


@contextmanager
def two_replicas(environment: Environment, folder: Path, image: Path) -> Iterator[tuple[Replica, Replica]]:
    """The first has the VIP, so it gets WordPress's loopback requests. Call it as `live_site`."""
    with live_site(environment, folder, partial(Replica, image=image)) as first, ExitStack() as stack:
        (folder / "second/container").mkdir(parents=True)
        second = Replica(environment, folder / "second", stack, image=image, address=VIP + 1, shared=first.volume)
        second.replace()
        yield first, second
