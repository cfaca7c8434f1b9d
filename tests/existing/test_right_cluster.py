"""Commands name their cluster, and change no other than the recorded one. Kubeconfigs as people have them."""

import json
import select
import socket
import socketserver
import ssl
import subprocess
import sys
from base64 import b64encode
from http.server import ThreadingHTTPServer

import pytest

from chaos.existing.gate import FaultRefused, Gate
from chaos.existing.watch import aim_probe
from clients.kubeconfig import SYSTEM_NAMESPACE, ClusterUnreadable
from environments.load import EnvironmentInvalid
from environments.site import Site
from existing.cluster.session import accept_cluster, open_site
from health.existing_front_page import read_front_page
from health.part_state import HEALTHY_STATE
from tests.support.existing_site import TOKEN, Handler, serve_site
from tests.support.served import run_server

pytestmark = pytest.mark.slow
DRAIN = ("chaos", "run", "drain-node3", "--chaos=home", "--dry-run")


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with serve_site(tmp_path) as served:
        yield served


@pytest.fixture
def work(tmp_path):
    """Another cluster with a WordPress."""
    (tmp_path / "work").mkdir()
    with serve_site(tmp_path / "work") as served:
        served.objects[SYSTEM_NAMESPACE] = {"metadata": {"uid": "other"}}
        yield served


def write_kubeconfig(site, current, user=None, **clusters):
    kubeconfig = {
        "current-context": current,
        "contexts": [{"name": name, "context": {"cluster": name, "user": "me"}} for name in clusters],
        "clusters": [{"name": name, "cluster": cluster} for name, cluster in clusters.items()],
        "users": [{"name": "me", "user": user or {"token": TOKEN}}],
    }
    (site.folder / "kubeconfig").write_text(json.dumps(kubeconfig))


def use_context(site, work, name):
    write_kubeconfig(site, name, home={"server": site.url}, work={"server": work.url})


def test_drill_and_night_refuse_another_cluster_until_it_is_accepted(site, work):
    open_site(site.write_file("chaos.allowed = true"))
    use_context(site, work, "work")
    for words, wanted in ((DRAIN, 2), (("certify", "--chaos=home"), 2), (("night", "run"), 1), (("check",), 0)):
        code, output = site.run(*words)
        text = " ".join(output.split())
        assert (code, f"(work at {work.url}) than the recorded one (home at {site.url})" in text) == (wanted, True), (
            output
        )
        assert "accept-cluster --env home.toml" in text
    assert {method for method, _ in work.requests} == {"GET"}
    assert site.run("accept-cluster")[0] == 0
    code, output = site.run(*DRAIN)
    assert (code, f"Cluster: work at {work.url}." in output) == (0, True), output


def test_edit_of_the_file_accepts_no_cluster(site, work):
    open_site(site.write_file())
    use_context(site, work, "work")
    site.url = work.url
    with pytest.raises(EnvironmentInvalid, match="another cluster"):
        open_site(site.write_file(), only_recorded=True)
    with pytest.raises(FaultRefused, match="another cluster"):
        Gate(open_site(site.write_file())).check(["node3"])


def test_running_drill_and_its_healer_stay_on_their_cluster(site, work):
    file = site.write_file()
    session = open_site(file)
    use_context(site, work, "work")
    assert session.writer.server == open_site(file, recall=True).writer.server == site.url
    write_kubeconfig(site, "home", home={"server": work.url})
    with pytest.raises(ClusterUnreadable, match="no longer that of the cluster home"):
        _ = session.writer
    session.state.journal_file.write_text("[]")
    with pytest.raises(EnvironmentInvalid, match="haproof heal"):
        accept_cluster(file)


@pytest.fixture
def encrypted(site):
    """The site at a second port. Its CA has no key usage, as that of MicroK8s."""
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1"
    leaf = "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,DNS:api.cluster.invalid"
    for command in (
        f"{new} -keyout ca.key -out ca -subj /CN=ca",
        f"{new} -keyout key -out crt -subj /CN=api -CA ca -CAkey ca.key {leaf}",
    ):
        subprocess.run(command.split(), cwd=site.folder, check=True, capture_output=True)
    context, server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    context.load_cert_chain(site.folder / "crt", site.folder / "key")
    server.socket, server.site = context.wrap_socket(server.socket, server_side=True), site
    with run_server(server):
        yield {"server": f"https://127.0.0.1:{server.server_port}", "certificate-authority": "ca"}


def test_ca_without_a_key_usage_is_trusted_by_any_python(site, encrypted, monkeypatch):
    def create_strict_context(create=ssl.create_default_context, **options):
        context = create(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", create_strict_context)  # as since 3.13
    write_kubeconfig(site, "home", home=encrypted)
    url, ca = encrypted["server"], str(site.folder / "ca")
    assert open_site(site.write_file()).facts.server == url
    assert read_front_page(Site(url=url, ca=ca)).state == HEALTHY_STATE
    assert aim_probe("public", url, ca).fetch()[0] == 200


def test_api_is_reached_through_its_proxy(site, encrypted):
    class Proxy(socketserver.StreamRequestHandler):
        def handle(self):
            while self.rfile.readline().strip():
                pass
            with socket.create_connection(("127.0.0.1", int(encrypted["server"].rpartition(":")[2]))) as api:
                self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
                other = {api: self.connection, self.connection: api}
                while data := (side := select.select(list(other), [], [])[0][0]).recv(65536):
                    other[side].sendall(data)

    with run_server(socketserver.ThreadingTCPServer(("127.0.0.1", 0), Proxy)) as proxy:
        cluster = {**encrypted, "server": "https://api.cluster.invalid:6443"}
        write_kubeconfig(site, "home", home={**cluster, "proxy-url": f"http://127.0.0.1:{proxy.server_address[1]}"})
        assert open_site(site.write_file()).facts.replicas == 2
    write_kubeconfig(site, "home", home={**cluster, "proxy-url": "socks5://me:Secret9@127.0.0.1:1"})
    with pytest.raises(EnvironmentInvalid, match=r"proxy-url cannot be used; expected one with http:// or https://$"):
        open_site(site.write_file())


def test_no_copy_of_a_key_stays(site, encrypted):
    certificate, key = (b64encode((site.folder / name).read_bytes()).decode() for name in ("crt", "key"))
    user = {"token": TOKEN, "client-certificate-data": certificate, "client-key-data": key}
    write_kubeconfig(site, "home", user, home=encrypted)
    (old := site.folder / "state/haproof/keys").mkdir(parents=True)
    (old / "tmp1").write_text("of an earlier version")
    session = open_site(site.write_file())
    assert session.reader.list_all("nodes")
    assert not list(old.iterdir())


def test_advice_of_a_login_command_is_quoted(site):
    plugin = {"apiVersion": "v1", "command": sys.executable, "args": ["-c", "exit('Ended. Run: cloud login')"]}
    write_kubeconfig(site, "home", {"exec": plugin}, home={"server": site.url})
    with pytest.raises(EnvironmentInvalid, match=r"has failed: Ended\. Run: cloud login"):
        open_site(site.write_file())


def test_login_command_gets_the_data_of_the_cluster(site):
    login = (
        "import json, os; request = json.loads(os.environ['KUBERNETES_EXEC_INFO']); "
        f"assert request['spec']['cluster']['server'] == {site.url!r}; "
        "print(json.dumps(request | {'status': request['spec']['cluster']['config']}))"
    )
    plugin = {"apiVersion": "v1", "command": sys.executable, "args": ["-c", login], "provideClusterInfo": True}
    extension = {"name": "client.authentication.k8s.io/exec", "extension": {"token": TOKEN}}
    write_kubeconfig(site, "home", {"exec": plugin}, home={"server": site.url, "extensions": [extension]})
    assert open_site(site.write_file()).reader.list_all("nodes")


@pytest.mark.parametrize(("provider", "command"), [("gcp", "gke-gcloud-auth-plugin"), ("azure", "kubelogin")])
def test_removed_auth_provider_names_its_successor(site, provider, command, monkeypatch):
    # Where google-auth happens to be installed, the library would ask the cloud's metadata server.
    monkeypatch.setattr("kubernetes.config.kube_config.google_auth_available", False)
    write_kubeconfig(site, "home", {"auth-provider": {"name": provider, "config": {}}}, home={"server": site.url})
    with pytest.raises(EnvironmentInvalid, match=f"use {command}"):
        open_site(site.write_file())


def test_list_of_files_names_the_command_that_merges_them(site):
    (file := site.folder / "home.toml").write_text(f'name = "home"\nkubeconfig = "a:b"\nsite.url = "{site.url}"')
    with pytest.raises(EnvironmentInvalid, match="--flatten"):
        open_site(str(file))


def test_offered_lines_can_be_pasted(site):
    site.objects["/apis/apps/v1/deployments"]["items"][0]["spec"]["template"]["spec"]["containers"] = [{"image": "own"}]
    with pytest.raises(EnvironmentInvalid) as raised:
        open_site(site.write_file())
    assert open_site(site.write_file(str(raised.value).splitlines()[1])).facts.workload.name == "blog/deployment/press"
