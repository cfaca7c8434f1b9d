"""The site: its replicas, posts and uploads by editors, and whether all replicas serve the same content."""

import base64
import secrets
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from urllib.parse import urlsplit

import pytest
import requests
from kubernetes.client.exceptions import ApiException
from pytest_bdd import given, then, when

from chaos.drills import DRILLS
from chaos.record.ledger import PREFIX, delete_leftovers
from clients.kubernetes import REQUEST_TIMEOUT_S, UNAVAILABLE, Cluster
from clients.private_route import Route
from clients.wordpress import Media, Post, WordPressClient, png, read_title
from common.page import explain_incomplete_page
from common.poll import NotYet, poll
from environments.layout import NAME, NAMESPACE, SELECTOR
from environments.model import Environment
from environments.roles import Role
from health.page_cache import connect_to_wordpress
from provisioning.actions.site import CLAIM, VOLUME, create_private_route, site_pods
from provisioning.nas.jobs import AS_SITE_ARGV
from provisioning.nas.place import Place
from provisioning.session import Session
from steps.assertions import assert_no_failures, expecting, failure_unless
from steps.cluster.pods import Pod, describe_state, run_in_pods
from steps.drills import DrillRunner

REPLICAS_TIMEOUT_S = 240
EXTRA_REPLICA_TIMEOUT_S = 90  # for one extra replica while the others run
FRONT_PAGE_TIMEOUT_S = 30
FILES = "/var/www/html"
# Where WordPress lists the newest posts: on the front page, or at the second path if the owner has chosen another one.
POSTS = ("/", "/?post_type=post")
REDIRECTS = (301, 302, 303, 307, 308)
REDIRECTS_MAX = 3
MOUNT_TYPES = ("nfs", "nfs4", "fuse.nfs")
MARK = f"{PREFIX}scenario-"  # posts and images are removed by the same mark as those of drills


@dataclass
class SiteEditor:
    """A logged-in editor, with the posts and images to remove afterwards."""

    client: WordPressClient
    posts: list[Post] = field(default_factory=list)
    media: list[tuple[Media, bytes]] = field(default_factory=list)

    def publish(self) -> None:
        """Publish a post with a unique title, and with a link to the site as the editor sees it."""
        self._write(self.client.publish)

    def save_private(self) -> None:
        """Save the same kind of post, which only editors can read."""
        self._write(self.client.save_private)

    def _write(self, save: Callable[[str, str], Post]) -> None:
        token = secrets.token_hex(8)
        text = f'A test of this site: {token}. <a href="{self.client.url}/">Read more</a>'
        self.posts.append(save(f"{MARK}{token}", text))

    def upload(self) -> None:
        """Upload a unique image."""
        image = png(secrets.token_bytes(3))
        self.media.append((self.client.upload(f"{MARK}{secrets.token_hex(4)}.png", image), image))

    def clear(self) -> None:
        """Delete all posts and images."""
        for post in self.posts:
            self.client.delete("posts", post.id)
        for media, _ in self.media:
            self.client.delete("media", media.id)


@dataclass
class ReplicaTunnels:
    """SSH tunnels to single replicas, whose addresses only the cluster's machines reach; one tunnel for each."""

    target: Session
    held: ExitStack
    ports: dict[Pod, int] = field(default_factory=dict)

    def at(self, replica: Pod, visitor: WordPressClient | None = None) -> WordPressClient:
        """A visitor (a new one by default) whose requests for the virtual address go to this replica."""
        if replica not in self.ports:
            node = self.target.environment.machine(replica.node)
            self.ports[replica] = self.held.enter_context(self.target.shell.tunnel(node, replica.address, 80))
        return (visitor or connect_to_wordpress(self.target.environment)).at(f"http://127.0.0.1:{self.ports[replica]}")


@pytest.fixture
def replica_tunnels(target: Session) -> Iterator[ReplicaTunnels]:
    """Tunnels that are closed after the scenario."""
    with ExitStack() as held:
        yield ReplicaTunnels(target, held)


def list_ready_replicas(cluster: Cluster) -> tuple[Pod, ...]:
    """The site's Ready Pods that are not being deleted; raises ApiException."""
    return tuple(
        Pod(pod.metadata.name, pod.status.pod_ip, pod.spec.node_name)
        for pod in site_pods(cluster)
        if pod.metadata.deletion_timestamp is None and describe_state(pod) == "Ready"
    )


@pytest.fixture
def replicas(cluster: Cluster) -> tuple[Pod, ...]:
    """The site's Ready replicas at the start of the scenario."""
    return list_ready_replicas(cluster)


@pytest.fixture(scope="session")
def leftovers_deleted(target: Session) -> None:
    """Posts, images and tables of runs that were killed are gone; raises ActionFailed."""
    delete_leftovers(target)


@pytest.fixture
def private_route(target: Session) -> Route:
    """The way of passwords to the site."""
    return create_private_route(target.shell)


@pytest.fixture
def editor(environment: Environment, private_route: Route, leftovers_deleted: None) -> Iterator[SiteEditor]:
    """The site's administrator, logged in at the virtual address; their content is removed afterwards."""
    visitor = replace(connect_to_wordpress(environment), route=private_route)
    visitor.log_in(environment.wordpress.admin_user, environment.wordpress.admin_password.reveal())
    editor = SiteEditor(visitor)
    yield editor
    editor.clear()


@given("an editor who is logged in at the virtual address")
def logged_in(editor: SiteEditor) -> None:
    """See `editor`."""


@given("an editor who is logged in on one replica", target_fixture="visitor")
def logged_in_on_one(
    environment: Environment, replicas: tuple[Pod, ...], replica_tunnels: ReplicaTunnels
) -> WordPressClient:
    """On the first replica only."""
    visitor = replica_tunnels.at(replicas[0])
    visitor.log_in(environment.wordpress.admin_user, environment.wordpress.admin_password.reveal())
    return visitor


@given("a post and an image of the editor's")
def post_and_image(editor: SiteEditor) -> None:
    """Create both through the REST API; the post is private."""
    editor.save_private()
    editor.upload()


@when("the editor saves a private post")
def save_private(editor: SiteEditor) -> None:
    """Through the REST API."""
    editor.save_private()


@when("the editor publishes a post")
def publish(editor: SiteEditor) -> None:
    """Through the REST API."""
    editor.publish()


@when("the editor uploads an image")
def upload(editor: SiteEditor) -> None:
    """Through the REST API."""
    editor.upload()


@then("as many replicas as declared are Ready on different workers")
def replicas_are_spread(replicas: tuple[Pod, ...], environment: Environment) -> None:
    """Two replicas on one worker would fail together."""
    workers = {machine.name for machine in environment.with_role(Role.WORKER)}
    wanted = environment.wordpress.replicas
    nodes = [replica.node for replica in replicas]
    placement = ", ".join(f"{replica.name} on {replica.node}" for replica in replicas) or "none"
    assert len(replicas) == wanted, f"expected {wanted} replicas Ready, found {placement}"
    assert set(nodes) <= workers, f"expected replicas on workers only, found {placement}"
    most = -(-wanted // len(workers))  # rounded up
    assert all(nodes.count(node) <= most for node in nodes), f"expected at most {most} on a worker, found {placement}"


def read_page(visitor: WordPressClient, path: str = "/") -> str:
    """The HTML of a page, by default the front page; raises AssertionError if it is no whole page.

    Follows redirects within the site, as to a permalink or to the pages of a language.
    """
    reply = visitor.request("GET", path)
    for _ in range(REDIRECTS_MAX):
        if reply.status_code not in REDIRECTS:
            break
        location = urlsplit(reply.headers.get("Location", ""))
        is_inside = location.netloc in ("", visitor.host or urlsplit(visitor.url).netloc)
        if not is_inside or location.path.endswith(".php"):  # the installer or the login is not the page
            break
        reply = visitor.request("GET", location._replace(scheme="", netloc="", fragment="").geturl())
    assert reply.status_code == requests.codes.ok, f"expected the page {path}, found status {reply.status_code}"
    problem = explain_incomplete_page(reply.status_code, reply.text.encode())
    assert not problem, f"expected the page {path}, found {problem}"
    return reply.text


@then("the list of posts shows it at the virtual address and on every replica")
def list_shows(
    editor: SiteEditor, environment: Environment, replicas: tuple[Pod, ...], replica_tunnels: ReplicaTunnels
) -> None:
    """For visitors who are not logged in."""
    visitors = {"virtual address": connect_to_wordpress(environment)}
    visitors |= {replica.name: replica_tunnels.at(replica) for replica in replicas}
    for post in editor.posts:
        check_post_is_shown(post, visitors)


@then("the editor reads it at the virtual address and on every replica")
def editor_reads(editor: SiteEditor, replicas: tuple[Pod, ...], replica_tunnels: ReplicaTunnels) -> None:
    """WordPress shows private posts among the others to an editor who is logged in."""
    visitors = {"virtual address": editor.client}
    visitors |= {replica.name: replica_tunnels.at(replica, editor.client) for replica in replicas}
    for post in editor.posts:
        check_post_is_shown(post, visitors)


def check_post_is_shown(post: Post, visitors: Mapping[str, WordPressClient]) -> None:
    """The first list of posts that shows the post to any visitor shows it to all; raises AssertionError.

    If the site's theme has no such list, the post's own page takes its place.
    """
    places = {**dict.fromkeys(POSTS, "in the list of posts"), f"/?p={post.id}": "on its own page"}
    failures = {}
    for path, place in places.items():
        message = f"expected “{post.title}” {place}, found no such post"
        failures = {
            name: failure_unless(post.title in read_page(visitor, path), message) for name, visitor in visitors.items()
        }
        if not all(failures.values()):
            break
    assert_no_failures(failures)


@then("every replica serves it byte for byte")
def every_replica_serves(editor: SiteEditor, replicas: tuple[Pod, ...], replica_tunnels: ReplicaTunnels) -> None:
    """Requests each uploaded image from each replica."""
    failures = {}
    for replica in replicas:
        lines = []
        for media, image in editor.media:
            reply = replica_tunnels.at(replica).request("GET", media.path)
            lines += failure_unless(
                reply.content == image,
                f"expected {media.path} as uploaded, found status {reply.status_code}, {len(reply.content)} bytes",
            )
        failures[replica.name] = lines
    assert_no_failures(failures)


@then("the editor is logged in on every replica")
def logged_in_everywhere(visitor: WordPressClient, replicas: tuple[Pod, ...], replica_tunnels: ReplicaTunnels) -> None:
    """Replicas with different salts would reject each other's cookies."""
    assert_no_failures(
        {
            replica.name: failure_unless(
                replica_tunnels.at(replica, visitor).is_logged_in(),
                f"expected the login on {replicas[0].name} to be valid here, found it rejected",
            )
            for replica in replicas
        }
    )


@then("the site's claim is bound to the declared export")
def claim_is_bound(cluster: Cluster, environment: Environment) -> None:
    """The claim is bound to an NFS volume on the file server, or on the NAS if the file declares one."""
    claim = cluster.core.read_namespaced_persistent_volume_claim(CLAIM, NAMESPACE, _request_timeout=REQUEST_TIMEOUT_S)
    found = (claim.status.phase, claim.spec.volume_name)
    assert found == ("Bound", VOLUME), f"expected {CLAIM} Bound to {VOLUME}, found {found[0]}, volume {found[1]}"
    nfs = cluster.core.read_persistent_volume(VOLUME, _request_timeout=REQUEST_TIMEOUT_S).spec.nfs
    server = environment.with_role(Role.NFS)[0]
    addresses = {str(address) for address in server.addresses.values()} | {server.name}
    assert nfs is not None, f"expected {VOLUME} on NFS, found another kind of volume"
    source = f"{nfs.server}:{nfs.path}"
    if environment.nfs.server:
        expected = f"expected {VOLUME} in a folder of {environment.nfs.server}:{environment.nfs.path}"
        assert Place(nfs.server, nfs.path).is_declared(environment), f"{expected}, found {source}"
        return
    assert nfs.server in addresses, f"expected {VOLUME} on {server.name}, found {source}"
    assert nfs.path == environment.nfs.export, f"expected the export {environment.nfs.export}, found {source}"


@then("every replica has its files there")
def replicas_mount_it(cluster: Cluster, environment: Environment, replicas: tuple[Pod, ...]) -> None:
    """Reads /proc/mounts in each replica: a folder of the node would look the same from outside."""
    failures = {}
    for name, text in run_in_pods(cluster.core, NAMESPACE, replicas, ["cat", "/proc/mounts"]).items():
        rows = map(str.split, text.splitlines())
        mount = next((row for row in rows if row[1] == FILES), ["nothing", "", "none"])
        server, _, path = mount[0].partition(":")
        is_declared = Place(server, path).is_declared(environment) and (
            environment.nfs.server or path == environment.nfs.export
        )
        right = mount[2] in MOUNT_TYPES and bool(is_declared)
        failures[name] = failure_unless(right, f"expected {FILES} mounted by NFS, found {mount[0]} (type {mount[2]})")
    assert_no_failures(failures)


@then("every replica writes there as the site's own user")
def replicas_write(cluster: Cluster, replicas: tuple[Pod, ...]) -> None:
    """Writes as the web server's user, as an upload does."""
    write = f"f=$(mktemp {FILES}/wp-content/.haproof-XXXXXX) && echo written > $f && cat $f; rm -f $f"
    outputs = run_in_pods(cluster.core, NAMESPACE, replicas, [*AS_SITE_ARGV, "sh", "-c", f"exec 2>&1; {write}"])
    expected = f"expected user 33 to write in {FILES}/wp-content"
    assert_no_failures(
        {name: failure_unless(text == "written\n", f"{expected}, found {text}") for name, text in outputs.items()}
    )


@then("the claim's volume is mounted so that a server that is away is waited for")
def hard_mount(cluster: Cluster) -> None:
    """A soft mount gives up after a while and loses writes; hard is the default (nfs(5))."""
    volume = cluster.core.read_persistent_volume(VOLUME, _request_timeout=REQUEST_TIMEOUT_S)
    options = {option for words in volume.spec.mount_options or [] for option in words.split(",")}
    soft = options & {"soft", "softerr", "softreval"}
    assert not soft, f"expected {VOLUME} mounted hard, found {', '.join(sorted(options))}"


def wait_for_replicas(
    cluster: Cluster, count: int, gone: frozenset[str] = frozenset(), timeout_s: float = REPLICAS_TIMEOUT_S
) -> tuple[Pod, ...]:
    """Wait for exactly `count` Ready replicas, none of them in `gone`; raises DeadlineExceeded."""

    def ready() -> tuple[Pod, ...]:
        try:
            found = list_ready_replicas(cluster)
        except (ApiException, *UNAVAILABLE) as error:
            raise NotYet(f"the API does not respond: {type(error).__name__}") from error
        names = {replica.name for replica in found}
        if len(found) != count or names & gone:
            raise NotYet(f"Ready: {', '.join(sorted(names)) or 'none'}")
        return found

    return poll(f"{count} replicas of the site", ready, timeout_s=timeout_s, interval_s=1)


@when("all replicas are deleted and others have taken their place", target_fixture="replicas")
def delete_replicas(
    cluster: Cluster, replicas: tuple[Pod, ...], drills: DrillRunner, request: pytest.FixtureRequest
) -> tuple[Pod, ...]:
    """Delete all replicas at once, in a drill; returns the new ones."""
    drills.run_for(request, DRILLS["all-replicas-deleted"])
    return wait_for_replicas(cluster, len(replicas), frozenset(replica.name for replica in replicas))


@then("the editor reads the post and every replica serves the image")
def content_is_there(
    editor: SiteEditor, environment: Environment, replicas: tuple[Pod, ...], replica_tunnels: ReplicaTunnels
) -> None:
    """The content from before is still served."""
    with expecting("the virtual address to respond"):
        poll("the virtual address", lambda: check_front_page(environment), timeout_s=FRONT_PAGE_TIMEOUT_S)
    editor_reads(editor, replicas, replica_tunnels)
    every_replica_serves(editor, replicas, replica_tunnels)


def check_front_page(environment: Environment) -> bool:
    """Return True if the virtual address serves the front page; else raises NotYet with the reason."""
    try:
        read_page(connect_to_wordpress(environment))
    except (requests.RequestException, AssertionError) as error:
        raise NotYet(str(error)) from error
    return True


def scale(cluster: Cluster, count: int) -> None:
    """Set the number of replicas; raises ApiException."""
    cluster.apps.patch_namespaced_deployment_scale(
        NAME, NAMESPACE, {"spec": {"replicas": count}}, _request_timeout=REQUEST_TIMEOUT_S
    )


@pytest.fixture
def scaled(cluster: Cluster, environment: Environment) -> Iterator[None]:
    """Restores the declared number of replicas after the scenario."""
    yield
    scale(cluster, environment.wordpress.replicas)
    wait_for_replicas(cluster, environment.wordpress.replicas)


@when("one replica more is asked for than declared", target_fixture="more")
def scale_out(scaled: None, cluster: Cluster, environment: Environment) -> tuple[Pod, ...]:
    """Scale out and return all replicas when they are Ready."""
    count = environment.wordpress.replicas + 1
    scale(cluster, count)
    with expecting(f"{count} replicas Ready"):
        return wait_for_replicas(cluster, count, timeout_s=EXTRA_REPLICA_TIMEOUT_S)


@then("it becomes Ready and answers with the same site")
def one_more_answers(more: tuple[Pod, ...], environment: Environment, replica_tunnels: ReplicaTunnels) -> None:
    """Every replica's front page has the same title as the one at the virtual address."""
    title = read_title(read_page(connect_to_wordpress(environment)))
    titles = {replica.name: read_title(read_page(replica_tunnels.at(replica))) for replica in more}
    assert_no_failures(
        {
            name: failure_unless(shown == title, f"expected the title “{title}” on the front page, found “{shown}”")
            for name, shown in titles.items()
        }
    )


@then("the replicas are as declared again afterwards")
def as_declared(cluster: Cluster, environment: Environment) -> None:
    """Scale in again and wait."""
    scale(cluster, environment.wordpress.replicas)
    with expecting(f"{environment.wordpress.replicas} replicas"):
        wait_for_replicas(cluster, environment.wordpress.replicas)


def list_readable_texts(cluster: Cluster) -> Iterator[tuple[str, str]]:
    """Names and texts of everything about the site that is readable without access to Secrets."""
    for pod in site_pods(cluster):
        yield f"Pod {pod.metadata.name}", str(pod)
        yield f"log of {pod.metadata.name}", str(cluster.core.read_namespaced_pod_log(pod.metadata.name, NAMESPACE))
        # After a power cut, kubelet may have lost the log from before the restart: then there is nothing to read.
        if any(status.last_state.terminated for status in pod.status.container_statuses or []):
            before = cluster.core.read_namespaced_pod_log(pod.metadata.name, NAMESPACE, previous=True)
            yield f"log of {pod.metadata.name} before its restart", str(before)
    yield f"Deployment {NAME}", str(cluster.apps.read_namespaced_deployment(NAME, NAMESPACE))
    yield f"Service {NAME}", str(cluster.core.read_namespaced_service(NAME, NAMESPACE))
    yield f"PersistentVolume {VOLUME}", str(cluster.core.read_persistent_volume(VOLUME))
    yield f"PersistentVolumeClaim {CLAIM}", str(cluster.core.read_namespaced_persistent_volume_claim(CLAIM, NAMESPACE))
    for revision in cluster.apps.list_namespaced_replica_set(NAMESPACE, label_selector=SELECTOR).items:
        yield f"ReplicaSet {revision.metadata.name}", str(revision)
    for values in cluster.core.list_namespaced_config_map(NAMESPACE).items:
        yield f"ConfigMap {values.metadata.name}", str(values)
    for event in cluster.core.list_namespaced_event(NAMESPACE).items:
        yield f"event {event.metadata.name}", str(event.message)


@then("no password of the site is in a Pod's specification, a manifest or a log")
def no_password(cluster: Cluster, environment: Environment) -> None:
    """Neither as plain text nor in base64."""
    site = environment.wordpress
    passwords = {"database's": site.database_password.reveal(), "administrator's": site.admin_password.reveal()}
    if environment.mail and environment.mail.password:
        passwords["mail server's"] = environment.mail.password.reveal()
    forms = {whose: (password, base64.b64encode(password.encode()).decode()) for whose, password in passwords.items()}
    assert_no_failures(
        {
            what: [
                f"expected no password in it, found the {whose}"
                for whose, spelled in forms.items()
                if any(form in text for form in spelled)
            ]
            for what, text in list_readable_texts(cluster)
        }
    )
