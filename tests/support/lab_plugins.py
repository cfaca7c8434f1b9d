"""Real plugins on a target of the lab. Visitors come through the public host, the administrator through the VIP."""

import json
import shlex
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import requests

from clients.pods import execute
from clients.public import PublicHost
from clients.wordpress import WordPressClient
from common.poll import poll
from environments.layout import NAMESPACE
from environments.roles import Role
from lab.edge.imap import ImapServer
from lab.paths import Paths
from provisioning.actions.addons import replace_pods
from provisioning.actions.site import create_private_route, site_pods
from provisioning.nas.jobs import AS_SITE_ARGV, on_files
from provisioning.session import Session
from steps.site.wordpress import FILES
from tests.support.current_wordpress import SERIES, build_current_image
from tests.support.live_lab import wait_until_healthy
from tests.support.live_plugins import FIRST_PAGES, SCRIPTS, SiteWithPlugins

SCRIPTS_ON_SITE = ".haproof-tests"  # Apache serves no hidden folder
TIMEOUT_S = 600  # an activation creates up to 34 tables


@dataclass
class LabSite(SiteWithPlugins):
    session: Session
    scripts_log: str = ""

    @property
    def url(self) -> str:
        return f"https://{self.session.environment.public_side.public_host}"

    @property
    def vip_url(self) -> str:
        return f"http://{self.session.environment.wordpress.vip}"

    @property
    def log(self) -> str:
        cluster = self.session.cluster
        logs = (cluster.core.read_namespaced_pod_log(pod.metadata.name, NAMESPACE) for pod in site_pods(cluster))
        return self.scripts_log + "".join(logs)

    @property
    def mail(self) -> str:
        maildir = ImapServer(Paths.default().run / "mail").maildir
        return "".join(file.read_text() for folder in ("new", "cur") for file in (maildir / folder).iterdir())

    def open_browser(self) -> requests.Session:
        return PublicHost.of(self.session.environment.public_side).session()

    def log_in(self, browser: requests.Session) -> WordPressClient:
        site = self.session.environment.wordpress
        client = WordPressClient(self.vip_url, session=browser, route=create_private_route(self.session.shell))
        client.log_in(site.admin_user, site.admin_password.reveal())
        return client

    def query(self, sql: str) -> list[list[str]]:
        database = self.session.database
        return [list(row) for row in database.query(f"USE `{database.site.database}`; {sql}")]

    def run(self, script: str, *arguments: Any) -> Any:
        """Run a file of SCRIPTS in a replica, as the administrator; returns its value."""
        cluster = self.session.cluster
        command = ["env", f"URL={self.vip_url}", f"ROOT={FILES}", "php", f"{FILES}/{SCRIPTS_ON_SITE}/run.php"]
        argv = [*AS_SITE_ARGV, *command, script, json.dumps(arguments)]
        result = execute(cluster.core, NAMESPACE, site_pods(cluster)[0].metadata.name, argv, TIMEOUT_S)
        self.scripts_log += result.stderr
        assert result.exit_code == 0, f"{result.stdout[-2000:]}\n{result.stderr[-2000:]}"
        return json.loads(result.stdout.splitlines()[-1])

    def copy(self, source: Path, names: list[str], folder: str) -> None:
        """Copy files and folders of `source` to a folder of the site, as an owner does on the file server."""
        environment = self.session.environment
        target = shlex.quote(f"{environment.nfs.export}/{folder}")
        own = "true" if environment.nfs.server else f"chown -R www-data: {target}"
        script = on_files(f"mkdir -p {target} && tar -C {target} --skip-old-files -xf - && {own}")
        archive = ("tar", "-C", str(source), "--exclude=.git", "-cf", "-", "--", *names)
        self.session.shell.pipe(archive, environment.with_role(Role.NFS)[0], script, timeout_s=TIMEOUT_S)

    def update_wordpress(self) -> None:
        """Replace WordPress by the release that `init` names, as an owner does by hand."""
        core, cluster = build_current_image() / "usr/src/wordpress", self.session.cluster
        names = ["wp-admin", "wp-includes", *(file.name for file in core.glob("*.php") if "config" not in file.name)]
        environment = self.session.environment
        remove = f"cd {shlex.quote(environment.nfs.export)} && rm -rf -- {shlex.join(names)}"
        self.session.shell.check(environment.with_role(Role.NFS)[0], on_files(remove), timeout_s=TIMEOUT_S)
        self.copy(core, names, ".")
        replace_pods(cluster.core, site_pods(cluster))
        wait_until_healthy(self.session, TIMEOUT_S)
        requests.get(f"{self.vip_url}/wp-admin/upgrade.php?step=1", timeout=TIMEOUT_S).raise_for_status()

    def install(self, plugins: list[Path]) -> None:
        """Update WordPress, copy the plugins, and activate each with the request that the administration sends."""
        self.copy(SCRIPTS, ["."], SCRIPTS_ON_SITE)
        if not self.run("version").startswith(SERIES):
            self.update_wordpress()
        assert self.run("version").startswith(SERIES)
        self.copy(SCRIPTS, ["barrier.php", "no-firewall.php"], "wp-content/mu-plugins")
        self.copy(plugins[0].parent, [plugin.name for plugin in plugins], "wp-content/plugins")
        administrator = self.log_in(requests.Session())

        def find_plugins() -> dict[str, str] | None:
            """A replica sees new files when its cache of their folder expires."""
            listed = administrator._rest("GET", "plugins", timeout_s=TIMEOUT_S)
            names = {item["plugin"].partition("/")[0]: item["plugin"] for item in listed}
            return names if all(plugin.name in names for plugin in plugins) else None

        names = poll("the plugins in the administration", find_plugins, timeout_s=120, interval_s=5)
        for plugin in plugins:
            administrator._rest("POST", f"plugins/{names[plugin.name]}", json={"status": "active"}, timeout_s=TIMEOUT_S)
        for path in FIRST_PAGES:  # new plugins redirect these to their setup
            assert administrator.request("GET", path, timeout_s=TIMEOUT_S).status_code < 400, self.log[-2000:]
