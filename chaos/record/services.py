"""The probes and writers of a drill. Replicas, files, DNS and data nodes are probed by SSH, the rest directly."""

import base64
import json
import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path

from chaos.record.browser import list_files
from chaos.record.history import NOT_MOUNTED
from chaos.record.ledger import DrillData
from chaos.record.probe import (
    AnyProbe,
    ApiProbe,
    DataNodeProbe,
    PageProbe,
    ProbePlan,
    PublicPageProbe,
    SqlProbe,
    SshProbe,
    TcpProbe,
)
from chaos.record.rates import SITE_PAGES, Rates
from chaos.record.sql import SiteDatabase
from chaos.record.updates import Updates
from chaos.record.workload import EditorLogin, PostWriter, RowWriter, UploadWriter, WritePlan
from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from clients.probe_login import build_login
from clients.ssh import Shell
from common.page import Listing, explain_incomplete_page, find_passages
from common.poll import DeadlineExceeded, NotYet, poll
from common.scripts import read_script
from common.site_pages import find_site_pages
from environments.layout import LABELS
from environments.model import Environment, Machine
from environments.roles import Role
from health.built import TargetState
from health.nas import NFS_PORT
from health.roles import RoleSnapshot
from provisioning.actions.ndb import NdbCluster
from provisioning.actions.site import VOLUME
from provisioning.actions.sql_node import PORT as SQL_PORT
from provisioning.nas.jobs import AS_SITE_ARGV
from results.services import ORIGIN, PAGES, PUBLIC_LONG_TIMEOUT, READER_OF
from results.timers import EDITOR_TIMEOUT_S
from results.tolerances import PAGE_RESPONSE_MAX_S

# A small PHP file: a complete page takes 60 ms of processor time, too much for 20 probes a second. But the small file
# needs no database, so whole pages are requested as well, once a second.
PATH, FRONT_PAGE = "/wp-includes/version.php", "/"
API_PORT = 6443
PAGE_INTERVAL_S, PAGE_TIMEOUT_S = 1.0, PAGE_RESPONSE_MAX_S
LONG_TIMEOUT_INTERVAL_S, LONG_TIMEOUT_S = 0.5, 20.0
INTERVAL_S, SLOW_INTERVAL_S = 0.05, 0.2  # the second for probes that start programs or write
CACHE_INTERVAL_S = 0.1  # for cached pages, and for MetalLB's address beside a cache
STORED_WITHIN_S = 2.0  # a page that a cache does not store by then is not for readers
ROW_INTERVAL_S, POST_INTERVAL_S, UPLOAD_INTERVAL_S = 0.1, 1.5, 2.0
UPDATE_INTERVAL_S, READ_INTERVAL_S = 2.0, 1.0
PAGE_COPIES = 2  # of each page, to find the texts that do not change with each request
CONFIG_MAP = "haproof-drill"  # the name of the ConfigMap that the API probes read, and a label of all of theirs
# They write to these in turn: one for each request that may be pending.
CONFIG_MAPS = (CONFIG_MAP, *(f"{CONFIG_MAP}-{number}" for number in range(1, 22)))
VOLUME_MOUNTS = f"/var/lib/kubelet/pods/*/volumes/kubernetes.io~nfs/{VOLUME}"


def plan_probes(
    target: TargetState, roles: RoleSnapshot, targets: Iterable[Machine], rates: Rates | None = None
) -> ProbePlan:
    """All probes; the plan contains secrets. Raises ActionFailed, ApiException and DeadlineExceeded.

    Files and cluster names are probed on a worker that has a replica and is no target of the drill. If there is none,
    they are not probed.
    """
    environment, shell, cluster = target.session.environment, target.session.shell, target.cluster
    serving = [worker for worker in environment.with_role(Role.WORKER) if roles.replicas.get(worker.name)]
    untouched = [worker for worker in serving if worker not in targets]
    rates = rates or Rates(environment.chaos.probes_per_second)
    visitors = [
        learn_content(one, rates.site_pages) if one.whole_page else one for one in create_visitor_probes(environment)
    ]
    probes = (
        *visitors,
        *(create_cache_probes(environment, visitors) if environment.page_cache else ()),
        *_long_timeout_probes(environment),
        *_api_probes(environment, cluster),
        *_database_probes(environment, target.ndb),
        TcpProbe(service="nfs", host=str(environment.nfs_address), port=NFS_PORT),
        *(create_replica_probe(environment, shell, worker) for worker in serving),
        *(_file_and_dns_probes(environment, shell, cluster, untouched[0]) if untouched else ()),
    )
    per_second, page_interval_s = rates.probes_per_second, rates.page_interval_s
    limited = (limit_rate(probe, per_second, page_interval_s if probe.service in PAGES else 0.0) for probe in probes)
    return ProbePlan(probes=tuple(limited), pace=rates.pace)


def limit_rate(probe: AnyProbe, per_second: float, interval_min_s: float = 0.0) -> AnyProbe:
    """The probe at a lower rate. Only `interval_min_s` slows a probe down to less than once a second."""
    slower = probe.interval_s / (INTERVAL_S * per_second)
    return probe.model_copy(update={"interval_s": max(probe.interval_s, min(slower, PAGE_INTERVAL_S), interval_min_s)})


def create_visitor_probes(environment: Environment) -> list[PageProbe | PublicPageProbe]:
    """WordPress at the virtual address and at the public host: a small file often, the front page rarely."""
    site, edge = environment.wordpress, environment.edge
    inside = PageProbe(service="vip", host=str(site.vip), port=80, path=PATH, timeout_s=4, interval_s=INTERVAL_S)
    small_file: list[PageProbe | PublicPageProbe] = [inside]
    if edge:
        outside = PublicPageProbe(
            service="public",
            host=str(edge.resolve or edge.public_host),
            port=443,
            name=edge.public_host,
            path=PATH,
            ca=Path(edge.ca).read_text() if edge.ca else "",
            timeout_s=4,
            interval_s=INTERVAL_S,
        )
        small_file.append(outside)
    if environment.page_cache:
        small_file = [probe.model_copy(update={"past_cache": True}) for probe in small_file]
    changes = {"path": FRONT_PAGE, "timeout_s": PAGE_TIMEOUT_S, "interval_s": PAGE_INTERVAL_S, "whole_page": True}
    pages = [
        type(probe).model_validate({**probe.model_dump(), **changes, "service": f"page/{probe.service}"})
        for probe in small_file
    ]
    return [*small_file, *pages]


def create_cache_probes(
    environment: Environment, visitors: Sequence[PageProbe | PublicPageProbe]
) -> list[PageProbe | PublicPageProbe]:
    """MetalLB's address, which visitors do not use, and a reader of the pages that each of `visitors` has learned.

    Raises DeadlineExceeded if the front page is not stored.
    """
    origin = PageProbe(
        service=ORIGIN,
        host=str(environment.service_address),
        authority=str(environment.wordpress.vip),
        port=80,
        path=PATH,
        timeout_s=4,
        interval_s=CACHE_INTERVAL_S,
    )
    return [origin, *(create_reader_probe(probe) for probe in visitors if probe.service in READER_OF)]


def create_reader_probe(pages: PageProbe | PublicPageProbe) -> PageProbe | PublicPageProbe:
    """A browser for the cached ones of `pages` and of their files; raises DeadlineExceeded without the first."""
    reader = {**pages.model_dump(), "service": READER_OF[pages.service], "past_cache": False}
    strict = type(pages).model_validate({**reader, "only_stored": True})

    def await_stored(path: str, timeout_s: float) -> bytes:
        def fetch_stored() -> tuple[int, bytes]:
            try:
                return strict.fetch(path)
            except (OSError, HTTPException) as error:
                raise NotYet(str(error)) from error

        what = f"the page {path} in the page cache at {pages.host}"
        status, body = poll(what, fetch_stored, timeout_s=timeout_s, interval_s=0.2)
        return body if status == HTTPStatus.OK else b""

    def is_stored(path: str) -> bool:
        with suppress(DeadlineExceeded):
            return bool(await_stored(path, STORED_WITHIN_S))
        return False

    host = pages.name if isinstance(pages, PublicPageProbe) else pages.authority or pages.host
    files = list_files(host, pages.path, await_stored(pages.path, 2 * PAGE_TIMEOUT_S))
    reader["files"] = tuple(filter(is_stored, files))
    reader["other_pages"] = {path: passages for path, passages in pages.other_pages.items() if is_stored(path)}
    return type(pages).model_validate({**reader, "as_browser": True, "interval_s": CACHE_INTERVAL_S})


def learn_content(probe: PageProbe | PublicPageProbe, site_pages: int = SITE_PAGES) -> PageProbe | PublicPageProbe:
    """A probe that also visits the site's own pages, and demands the content which each has now.

    Raises DeadlineExceeded without a whole page.
    """
    own = _read_copies(probe, probe.path)
    others = {path: _read_copies(probe, path) for path in find_site_pages(probe.fetch, site_pages)}
    content = {
        "passages": find_passages(own),
        "other_pages": {path: find_passages(copies) for path, copies in others.items()},
        "listings": {path: Listing.read(copies[-1]) for path, copies in {**others, probe.path: own}.items()},
    }
    return probe.model_copy(update=content)


def _read_copies(probe: PageProbe | PublicPageProbe, path: str) -> list[bytes]:
    def fetch_page() -> bytes:
        try:
            status, body = probe.fetch(path)
        except (OSError, HTTPException) as error:
            raise NotYet(f"{type(error).__name__}: {error}") from error
        if why := explain_incomplete_page(status, body):
            raise NotYet(why)
        return body

    what = f"a whole {'front page' if path == FRONT_PAGE else f'page {path}'} at {probe.host}"
    return [poll(what, fetch_page, timeout_s=2 * PAGE_TIMEOUT_S) for _ in range(PAGE_COPIES)]


def _long_timeout_probes(environment: Environment) -> list[PageProbe | PublicPageProbe]:
    times = {"service": PUBLIC_LONG_TIMEOUT, "timeout_s": LONG_TIMEOUT_S, "interval_s": LONG_TIMEOUT_INTERVAL_S}
    return [probe.model_copy(update=times) for probe in create_visitor_probes(environment) if probe.service == "public"]


def _api_probes(environment: Environment, cluster: Cluster) -> list[ApiProbe]:
    document = cluster.kubeconfig
    user, authority = document["users"][0]["user"], document["clusters"][0]["cluster"]
    reading = ApiProbe(
        service="api/read",
        host=str(environment.api_address),
        port=API_PORT,
        path="/api/v1/namespaces/default/configmaps/*",
        names=(CONFIG_MAP,),
        ca=_decode(authority["certificate-authority-data"]),
        certificate=_decode(user["client-certificate-data"]),
        key=_decode(user["client-key-data"]),
        interval_s=SLOW_INTERVAL_S,
    )
    body = json.dumps({**describe_config_map("*"), "data": {"at": "@"}})  # ApiProbe replaces `*` and `@`
    writing = {"service": "api/write", "method": "PUT", "body": body, "names": CONFIG_MAPS}
    return [reading, ApiProbe.model_validate(reading.model_dump() | writing)]


def describe_config_map(name: str) -> dict[str, object]:
    """One of CONFIG_MAPS, in the API's JSON."""
    return {"metadata": {"name": name, "labels": {CONFIG_MAP: "probe"}}}


def _decode(data: str) -> str:
    return base64.b64decode(data).decode()


def _database_probes(environment: Environment, ndb: NdbCluster) -> list[SqlProbe | DataNodeProbe]:
    reading = SqlProbe(
        service="sql",
        database=_site_database(environment),
        query="SELECT option_value FROM wp_options WHERE option_id = 1",
        timeout_s=4,
        interval_s=INTERVAL_S,
    )
    logins = tuple(build_login(ndb.shell, server) for server in ndb.management)
    members = [
        DataNodeProbe(
            service=f"ndb/{machine.name}",
            logins=logins,
            node_id=ndb.node_id(machine),
            interval_s=SLOW_INTERVAL_S,
        )
        for machine in ndb.data
    ]
    return [reading, *members]


def create_replica_probe(environment: Environment, shell: Shell, worker: Machine) -> SshProbe:
    """Probes the site's replica on a worker, from that worker."""
    labels = (f"--label={key}={value}" for key, value in LABELS.items())
    script = read_script(__file__, "probe.sh", "replica", PATH, environment.wordpress.vip, *labels)
    return SshProbe(
        service=f"pod/{worker.name}",
        command=build_ssh_command(shell, worker, script),
        interval_s=SLOW_INTERVAL_S,
        timeout_s=5,
        restart_s=10,
    )


def _file_and_dns_probes(
    environment: Environment, shell: Shell, cluster: Cluster, worker: Machine
) -> tuple[SshProbe, ...]:
    dns_service = cluster.core.read_namespaced_service("kube-dns", "kube-system", _request_timeout=REQUEST_TIMEOUT_S)
    user = AS_SITE_ARGV if environment.nfs.server else ()  # a NAS squashes root
    arguments = {
        "nfs/read": ("read", VOLUME_MOUNTS, NOT_MOUNTED),
        "nfs/write": ("write", VOLUME_MOUNTS, NOT_MOUNTED, *user),
        "dns": ("dns", dns_service.spec.cluster_ip),
    }
    return tuple(
        SshProbe(
            service=service,
            command=build_ssh_command(shell, worker, read_script(__file__, "probe.sh", *words)),
            interval_s=SLOW_INTERVAL_S,
            timeout_s=3,
        )
        for service, words in arguments.items()
    )


def build_ssh_command(shell: Shell, machine: Machine, script: str) -> tuple[str, ...]:
    """The command that runs a bash script as root on a machine; it exits within seconds if the machine is down."""
    return (*build_login(shell, machine), f"sudo -n bash -c {shlex.quote(script)}")


def plan_writes(
    environment: Environment, drill_data: DrillData, uploads_wait_s: float, rates: Rates | None = None
) -> WritePlan:
    """All writers; the plan contains secrets. `uploads_wait_s`: how long the file server may keep uploads waiting."""
    site, least_s = environment.wordpress, rates.editor_interval_s if rates else 0.0
    rows = RowWriter(database=_site_database(environment), table=drill_data.table, interval_s=ROW_INTERVAL_S)
    return WritePlan(
        editor=EditorLogin(url=f"http://{site.vip}", user=site.admin_user, password=site.admin_password.reveal()),
        writers=(
            rows,
            PostWriter(prefix=drill_data.prefix, interval_s=max(POST_INTERVAL_S, least_s), timeout_s=EDITOR_TIMEOUT_S),
            UploadWriter(
                prefix=drill_data.prefix,
                interval_s=max(UPLOAD_INTERVAL_S, least_s),
                timeout_s=max(EDITOR_TIMEOUT_S, uploads_wait_s),
            ),
        ),
        updates=Updates(
            prefix=drill_data.prefix,
            write_interval_s=max(UPDATE_INTERVAL_S, 2 * least_s),
            read_interval_s=max(READ_INTERVAL_S, least_s),
        ),
    )


def plan_writes_at_sql_nodes(environment: Environment, drill_data: DrillData) -> tuple[RowWriter, ...]:
    """A writer for each SQL node's own address. If the database split, the rows of one side would be lost."""
    nodes = zip(environment.with_role(Role.NDB_SQL), _list_addresses(environment, Role.NDB_SQL), strict=True)
    return tuple(
        RowWriter(
            database=_site_database(environment).model_copy(update={"host": address}),
            table=drill_data.table,
            interval_s=SLOW_INTERVAL_S,
            machine=machine.name,
        )
        for machine, address in nodes
    )


def _site_database(environment: Environment) -> SiteDatabase:
    site = environment.wordpress
    return SiteDatabase(
        host=str(environment.sql_address),
        port=SQL_PORT,
        user=site.database_user,
        password=site.database_password.reveal(),
        schema_name=site.database,
    )


def _list_addresses(environment: Environment, role: Role) -> list[str]:
    """The addresses at which workers reach the machines with this role."""
    worker = environment.with_role(Role.WORKER)[0]
    return [str(environment.address_from(worker, machine)) for machine in environment.with_role(role)]
