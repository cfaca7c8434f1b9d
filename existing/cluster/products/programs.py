"""Programs that keep data: how to recognise their containers, and where they write. Caches are not among them."""

import re
from dataclasses import dataclass

from clients.kubeconfig import Item
from existing.cluster.objects import ClusterObjects, get_image, get_owner, has_image, list_arguments, mentions

DATABASE_VARIABLES = ("WORDPRESS_DB_HOST", "WORDPRESS_DATABASE_HOST", "MARIADB_HOST")  # the last two are Bitnami's
DATABASE_PROXIES = r"proxysql\d*|maxscale|\w*proxy|router|pgbouncer|pgpool\d*|pgcat|vtgate|envoy|nginx|socat|klipper-lb"
PROXIES = r"(nginx|openresty|varnish|httpcache|caddy|haproxy|httpd|apache|envoy|anubis|oauth2-proxy|modsecurity)[\w-]*"
# Images that write only what they can make again. Ceph's daemons keep theirs on nodes to which they are bound.
STATELESS = re.compile(
    r"\b(coredns|memcached|cloudflared|envoy|istio/proxyv2|ingress-nginx/controller\S*|nginx-ingress\S*|"
    r"metallb\W\w+|frr|ceph/ceph|cloudnative-pg/cloudnative-pg)$"
)
# Words in images that have the name or the port of a database, and are none.
HELPERS = (
    rf"\b({DATABASE_PROXIES}|exporter|operator|backup|client|cli|express|\w*admin\w*|ui|dashboards|agent|sidecar)\b"
)
CLIENTS = re.compile(r"(\S*sh -c )?(\S*/)?(sleep \w+$|tail |mongos\b|while true|crond?\b|(ba)?sh$)")


@dataclass(frozen=True)
class Program:
    """`images` is a pattern for a word in an image's name; other images are known by the `port` or a variable.

    `folders` are where its images keep the `data`. Without them, any lasting volume is taken to have the data.
    """

    data: str
    images: str
    folders: tuple[str, ...] = ()
    port: int = 0
    variables: tuple[str, ...] = ()


WORDPRESS = Program(
    "uploads",
    "wordpress",
    tuple(f"{root}/wp-content/uploads" for root in ("/var/www/html", "/bitnami/wordpress", "/opt/bitnami/wordpress")),
)
MYSQL = Program(
    "database",
    r"mysql\d*|mariadb|galera|percona(?!.*(mongo|postgres))|community-server",
    ("/var/lib/mysql/data", "/bitnami/mariadb/data", "/bitnami/mysql/data"),
    3306,
    ("MYSQL_ROOT_PASSWORD", "MARIADB_ROOT_PASSWORD"),
)
STORES = (
    MYSQL,
    Program(
        "database",
        r"postgres(ql)?|postgis|timescaledb|pgvector?|spilo",
        ("/var/lib/postgresql/data", "/bitnami/postgresql/data", "/var/lib/pgsql/data", "/home/postgres/pgdata"),
        5432,
        ("PGDATA",),
    ),
    Program("database", "mongo(db)?", ("/data/db", "/bitnami/mongodb/data/db"), 27017, ("MONGO_INITDB_ROOT_PASSWORD",)),
    Program("database", "mssql", ("/var/opt/mssql/data",), 1433, ("MSSQL_SA_PASSWORD",)),
    Program("database", "etcd|couchdb|couchbase|cassandra|scylla|cockroach|clickhouse|influxdb|neo4j|rethinkdb|tikv"),
    Program("database", "elasticsearch|opensearch|zookeeper|qdrant|arangodb|surrealdb|questdb|yugabyte|rqlite"),
    Program("database", "vaultwarden|uptime-kuma|gitea|forgejo"),
    Program("files", "minio|nextcloud|nfs-server|nfs-provisioner|volume-nfs|ganesha"),
)
# Words in the images of programs whose members vote, and of those whose Pods each work alone.
VOTING = (
    r"etcd|zookeeper|consul|vault|openbao|rabbitmq|nats|kafka|redpanda|minio|garage|\w*-?sentinel|mongo(db)?|"
    r"cockroach|yugabyte|elasticsearch|opensearch|cassandra|scylla|couchdb|rqlite|tikv|\w*-?galera"
)
MYSQL_VOTING = r"galera|wsrep|xtradb-cluster|group.replication|mysql\.oracle\.com"  # anywhere in a Pod
SENTINEL_PORT = 26379
INDEPENDENT = r"prometheus|alertmanager|thanos|memcached|varnish|victoria-metrics|trivy[\w-]*"
STORE_PORTS = {program.port for program in STORES if program.port}


def has_wordpress_image(container: Item) -> bool:
    """The official one, or Bitnami's."""
    return get_image(container).rpartition("/")[2] in ("wordpress", "wordpress-nginx")


def recognise(container: Item) -> Program | None:
    """The program that keeps data in this container, if haproof knows it."""
    name = get_image(container).removesuffix("/server").rpartition("/")[2]
    variables = {one["name"] for one in container.get("env", [])}
    ports = {one.get("containerPort") for one in container.get("ports", [])}
    paths = {one.get("mountPath", "").rstrip("/") for one in container.get("volumeMounts", [])}
    if CLIENTS.match(" ".join(list_arguments(container))) or "wordpress:cli" in container.get("image", ""):
        return None
    is_helper = re.search(HELPERS, name)
    named = None if is_helper else next((one for one in STORES if re.search(rf"\b({one.images})\b", name)), None)
    if not named and (has_wordpress_image(container) or variables & {*DATABASE_VARIABLES[:2]}):
        return WORDPRESS
    if named or is_helper:
        return named
    if "/var/lib/mysql" in paths:
        return MYSQL
    is_client = ports or any(variable.endswith("HOST") for variable in variables)
    return next((one for one in STORES if one.port in ports or (variables & {*one.variables} and not is_client)), None)


def runs(pod: Item, program: Program) -> bool:
    """Whether one of its containers does."""
    return program in map(recognise, pod["spec"]["containers"])


def is_store(pod: Item) -> bool:
    """Whether it runs a database server that haproof knows."""
    return any(program and program.port for program in map(recognise, pod["spec"]["containers"]))


def has_voting_members(pod: Item) -> bool:
    """Whether it runs a program that is known to need the majority of its Pods."""
    ports = {one.get("containerPort") for container in pod["spec"]["containers"] for one in container.get("ports", [])}
    return has_image(pod, VOTING) or SENTINEL_PORT in ports or mentions(pod, MYSQL_VOTING)


def keeps_nothing(objects: ClusterObjects, pod: Item, container: Item) -> bool:
    """Whether the container is known to have no data."""
    is_traefik = get_image(container).endswith("traefik")
    return bool(STATELESS.search(get_image(container))) or (is_traefik and not has_acme(objects, pod))


def has_acme(objects: ClusterObjects, pod: Item) -> bool:
    """Whether it is a Traefik that gets and stores certificates itself."""
    return has_image(pod, "traefik") and "acme" in objects.read_settings(pod).lower()


def explain_single(objects: ClusterObjects, pod: Item, workload_spec: Item) -> str:
    """Why a second Pod must not run, whatever its volumes are; empty if nothing says so."""
    if has_acme(objects, pod):
        return "two Pods of Traefik break each other's ACME challenges"
    if has_image(pod, "newt|frpc|ngrok|inlets(-pro)?|rathole|tailscale"):
        return "a second client would have the same identity"
    if any(program in STORES for program in map(recognise, pod["spec"]["containers"])):
        return "a second Pod would have other data"
    if runs(pod, WORDPRESS):
        return ""
    if "/statefulset/" in get_owner(pod):
        return "each Pod of a StatefulSet may have other data"
    is_alone = workload_spec.get("strategy", {}).get("type") == "Recreate"
    return "its strategy Recreate keeps two Pods apart" if is_alone else ""


def list_data_folders(program: Program, container: Item) -> tuple[str, ...]:
    """Where the data may be; only one folder if an argument or a variable names it."""
    settings = [*list_arguments(container), *(f"{one['name']}={one.get('value')}" for one in container.get("env", []))]
    if chosen := re.search(
        r"(?:--data-?dir|--dbpath|\bPGDATA|\b(?:MYSQL|MARIADB)_DATA_DIR)[= ](/[\w./-]+)", " ".join(settings)
    ):
        return (chosen[1],)
    paths = (one.get("mountPath", "").rstrip("/") for one in container.get("volumeMounts", []))
    if program is WORDPRESS and (content := [path for path in paths if path.endswith(("/wp-content", "/uploads"))]):
        return tuple(f"{path.removesuffix('/uploads')}/uploads" for path in content)
    return ("/config/databases",) if program is MYSQL and "linuxserver/" in get_image(container) else program.folders
