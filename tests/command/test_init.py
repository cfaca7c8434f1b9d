"""`haproof init` writes a valid file that fits the host, and asks only for the rest."""

import io
import stat
import tomllib
from types import SimpleNamespace
from unittest import mock

import pytest

from clients.proxmox import Vm
from clients.proxmox_transport import HypervisorError
from environments.backup_place import lacks_choice
from environments.load import EnvironmentInvalid, find_environment, load_environment, read_settings
from provisioning.actions.machines import TEMPLATE_TAG
from provisioning.init.command import write_file
from provisioning.init.prompt import NoAnswer, Questions
from provisioning.init.secrets import SecretsFolder

GIVEN = {"api_url": "192.0.2.5", "token": "env:PVE_TOKEN", "admin_email": "me@example.net"}
REPOSITORY = "s3:https://s3.example.net/blog"


def create_vm(vmid, *tags, name="other"):
    return Vm(vmid, name, "running", frozenset(tags), template=False, on_node=True)


@pytest.fixture
def host(monkeypatch):
    """A host on which nothing has the name that the design expects."""
    host = SimpleNamespace(node_names=["alpha"], machines=[create_vm(121), create_vm(9013)])
    host.answers = {
        "storage": [{"storage": "tank", "content": "images,rootdir"}, {"storage": "iso", "content": "iso,import"}],
        "network": [
            {"iface": "vmbr0", "cidr": "192.0.2.5/24"},
            {"iface": "vmbr7", "cidr": "10.20.20.1/24"},
            {"iface": "vmbr8", "cidr": "172.31.0.1/24"},
        ],
        "status": {"cpuinfo": {"cpus": 3}},
    }
    host.client = client = SimpleNamespace(
        nodes=lambda: host.node_names,
        vms=lambda: {vm.vmid: vm for vm in host.machines},
        call=lambda _method, path, **_: host.answers[path],
    )
    monkeypatch.setattr("provisioning.init.host.ProxmoxClient", lambda *_, **__: client)
    monkeypatch.setenv("PVE_TOKEN", "a token for tests")
    for name in ("HAPROOF_PVE_TOKEN", "HAPROOF_CLOUDFLARE_TOKEN"):
        monkeypatch.delenv(name, raising=False)
    return host


def init(folder, design="seed", **given):
    """None leaves an option out."""
    options = GIVEN | {"backup_repository": REPOSITORY} | given
    options = {key: value for key, value in options.items() if value is not None}
    return load_environment(write_file("blog", design, Questions(options, interactive=False), folder))


@pytest.mark.parametrize("design", ["seed", "ha-seed"])
def test_file_fits_the_host(host, tmp_path, design):
    environment = init(tmp_path, design)
    hypervisor = environment.hypervisor
    assert (hypervisor.node, hypervisor.storage, hypervisor.import_storage) == ("alpha", "tank", "iso")
    assert (str(hypervisor.api_url), hypervisor.template.vmid) == ("https://192.0.2.5:8006/", 9014)
    assert [network.bridge for network in environment.networks.values()] == ["vmbr8", "vmbr7"]
    assert environment.machine("srvk8s-worker01").vmid == 1121
    assert max(machine.cores for machine in environment.machines) == 3
    assert (environment.edge, environment.helm, environment.chaos.allowed) == (None, None, False)


@pytest.mark.parametrize(("name", "vmid"), [("debian-13-haproof", 9013), ("debian-12-haproof", 9014)])
def test_template_of_another_target_is_shared_if_it_has_the_same_debian(host, tmp_path, name, vmid):
    host.machines = [create_vm(9013, TEMPLATE_TAG, name=name)]
    assert init(tmp_path).hypervisor.template.vmid == vmid


@pytest.mark.parametrize("design", ["seed", "ha-seed"])
def test_file_itself_has_the_supported_versions(host, tmp_path, design):
    environment = init(tmp_path, design)
    text = (tmp_path / "blog.toml").read_text()
    written = tomllib.loads(text)
    assert written["extends"][0] == design
    assert (written["kubernetes"]["version"], written["kubernetes"]["containerd"]["version"]) == ("1.36", "2.3")
    assert (written["metallb"]["version"], written["hypervisor"]["template"]["debian"]) == ("0.16.2", 13)
    assert environment.ndb.packages.components == ("mysql-cluster-9.7-lts",)
    assert "172.31.0.1/" not in text
    assert "failCgroupV1" not in environment.kubernetes.kubelet


@pytest.mark.parametrize(("design", "parts"), [("seed", ["parts/short-timers"]), ("ha-seed", [])])
def test_new_site_has_the_timers_of_the_redundant_design_on_the_machines_of_its_own(host, tmp_path, design, parts):
    environment = init(tmp_path, design)
    assert tomllib.loads((tmp_path / "blog.toml").read_text())["extends"] == [design, *parts]
    redundant = read_settings(find_environment("ha-seed"))["kubernetes"]
    assert redundant["controller_manager"]["node-monitor-grace-period"] == "16s"
    for table in ("kubelet", "controller_manager", "sysctls"):
        assert getattr(environment.kubernetes, table) == redundant[table]
    declared = {machine["name"] for machine in read_settings(find_environment(design))["machines"]}
    assert {machine.name for machine in environment.machines} == {name for name in declared if "tunnel" not in name}


@pytest.mark.parametrize("design", ["seed", "lab"])
def test_baseline_designs_keep_the_timers_of_kubernetes(design):
    kubernetes = read_settings(find_environment(design))["kubernetes"]
    assert not kubernetes.keys() & {"controller_manager", "sysctls"}
    assert kubernetes["kubelet"].keys() == {"evictionPressureTransitionPeriod"}


def test_design_with_a_provider_gets_the_versions_from_it(host, tmp_path, monkeypatch):
    entered = []
    provider = SimpleNamespace(enter=lambda **options: entered.append(options))
    monkeypatch.setattr("provisioning.init.command.import_provider", lambda _: provider)
    environment = init(tmp_path, "lab", cloudflare_token="env:PVE_TOKEN")
    assert entered == [{"source": "build", "kubernetes": "1.36"}] == [environment.hypervisor.provider_options]
    (tmp_path / "expected.toml").write_text('extends = ["supported", "parts/short-timers"]')
    assert environment.kubernetes == load_environment(tmp_path / "expected.toml").kubernetes


def test_page_cache_is_offered_and_keeps_tunnel_machines_without_a_public_host(host, tmp_path):
    environment = init(tmp_path, "ha-seed", page_cache="yes")
    assert (environment.edge, str(environment.service_address)) == (None, "172.31.0.110")
    assert [machine.name for machine in environment.cache_machines] == ["srv-tunnel01", "srv-tunnel02"]


@pytest.mark.parametrize(("given", "has_cache"), [({}, True), ({"page_cache": "no"}, False)])
def test_design_with_a_page_cache_has_it_unless_refused(host, tmp_path, monkeypatch, given, has_cache):
    monkeypatch.setattr("provisioning.init.command.import_provider", lambda _: SimpleNamespace(enter=lambda **_: None))
    assert bool(init(tmp_path, "cached", cloudflare_token="env:PVE_TOKEN", **given).page_cache) is has_cache


def test_nas_is_offered_to_owners_of_several_hosts_and_needs_backups(host, tmp_path):
    host.node_names, given = ["alpha", "beta"], {"node": "alpha", "nas": "172.31.0.5:/volume1/web/"}
    with pytest.raises(NoAnswer, match="add --backup-repository"):
        init(tmp_path, **given, backup_repository=None)
    with pytest.raises(NoAnswer, match="a site on a NAS needs backups"):
        init(tmp_path, **given, backup_repository="none")
    with pytest.raises(NoAnswer, match="is on the NAS"):
        init(tmp_path, **given, backup_repository="rest:http://172.31.0.5/")
    with pytest.raises(NoAnswer, match="--nas: expected its address and its export"):
        init(tmp_path, **given | {"nas": "172.31.0.5"})
    environment = init(tmp_path, **given, backup_repository="rest:http://192.0.2.7/")
    assert (str(environment.nfs.server), environment.nfs.path) == ("172.31.0.5", "/volume1/web")
    assert environment.backup.password.reveal()


@pytest.mark.parametrize(("source", "added"), [("192.0.2.9", ["192.0.2.9/32"]), ("172.31.0.1", []), (None, [])])
def test_public_site_has_forms_and_a_closed_virtual_address(host, tmp_path, monkeypatch, source, added):
    monkeypatch.setattr("provisioning.edge.vip_clients.read_route", lambda _: {"prefsrc": source} if source else {})
    public = {"public_host": "www.example.org", "account_id": "0" * 32, "zone_id": "1" * 32}
    environment = init(tmp_path, **public, cloudflare_token="env:PVE_TOKEN")
    assert environment.edge.public_forms
    assert list(map(str, environment.wordpress.vip_clients)) == ["172.31.0.0/24", "10.244.0.0/16", *added]


def test_virtual_address_is_open_to_visitors_without_a_public_host(host, tmp_path):
    assert not init(tmp_path).wordpress.vip_clients


def test_secrets_are_private_and_not_in_the_file(host, tmp_path):
    site = init(tmp_path).wordpress
    assert site.admin_password.reveal() != site.database_password.reveal()
    assert site.admin_password.reveal() not in (tmp_path / "blog.toml").read_text()
    assert [stat.S_IMODE(path.stat().st_mode) for path in (site.admin_password.path, tmp_path / "blog.secrets")] == [
        0o600,
        0o700,
    ]


@pytest.mark.parametrize("title", ['Tom\'s "Café" \\ 😀', "a\n[chaos]\nallowed = true", "{{ name }}\x7f "])
def test_any_title_is_kept(host, tmp_path, title):
    assert init(tmp_path, title=title).wordpress.title == title


def test_person_is_asked_only_for_the_rest(host, tmp_path, monkeypatch):
    host.node_names = ["alpha", "beta"]
    cloudflare = ["WWW.example.net", "a" * 32, "b" * 32, "typed Cloudflare token"]
    rest = ["", "gamma", "beta", "", REPOSITORY]
    typed = iter(["192.0.2.5", "", "", "typed token", "", "", "me@example.net", *cloudflare, *rest])
    monkeypatch.setattr("typer.prompt", lambda _, default, **__: next(typed) or default)
    environment = load_environment(write_file("blog", "seed", Questions({}, interactive=True), tmp_path))
    edge = environment.public_side
    assert (environment.hypervisor.node, environment.hypervisor.token.reveal()) == ("beta", "typed token")
    assert (edge.public_host, edge.admin_emails) == ("www.example.net", ("me@example.net",))
    assert edge.api_token.reveal() == "typed Cloudflare token"


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"page_cache": "maybe"}, "--page-cache: expected one of yes, no"),
        ({"storage": "iso"}, "--storage: expected one of tank"),
        ({"public_host": "www.example.net"}, "add --account-id"),
        ({"admin_email": "me"}, "^--admin-email: expected an e-mail address"),
        ({"token": "made-up-token"}, "never the secret itself"),
        ({"backup_repository": None}, "no terminal to ask at; add --backup-repository"),
        ({"backup_repository": "rest:http://192.0.2.5:8000/"}, "is on a host of the site's machines"),
        ({"backup_repository": "sftp:me@192.0.2.7:/blog"}, "add --backup-private-key"),
        ({"backup_host_key": "ssh-ed25519 AAAA"}, "^--backup-host-key: of no use"),
        ({"zone_id": "b" * 32, "cloudflare_token": "env:PVE_TOKEN"}, "^--zone-id, --cloudflare-token: of no use"),
        ({"design": "../seed"}, "--design: expected one of"),
    ],
)
def test_invalid_answer_leaves_no_file(host, tmp_path, given, message):
    with pytest.raises((NoAnswer, EnvironmentInvalid), match=message) as raised:
        init(tmp_path, **given)
    assert "made-up" not in str(raised.value)
    assert not (tmp_path / "blog.toml").exists()


def test_second_run_changes_nothing(host, tmp_path):
    password = init(tmp_path, title="First").wordpress.admin_password.reveal()
    with pytest.raises(NoAnswer, match="exists"):
        init(tmp_path, title="Second")
    (tmp_path / "blog.toml").unlink()
    assert init(tmp_path).wordpress.admin_password.reveal() == password


def type_answers(monkeypatch, folder, answers, name="blog", **given):
    typed = iter(answers)
    monkeypatch.setattr("typer.prompt", lambda _, default, **__: next(typed) or default)
    return load_environment(write_file(name, "seed", Questions(given, interactive=True), folder))


@pytest.mark.parametrize(("answer", "has_cache"), [("y", True), ("No", False)])
def test_wrong_answer_is_explained_and_asked_again(host, tmp_path, monkeypatch, capsys, answer, has_cache):
    dialogue = [
        ("no address", "URL", "192.0.2.5"),
        ("/missing.pem", "/missing.pem cannot be read", "none"),
        ("root", "USER@REALM!NAME", ""),
        ("tiny", "at least 8", "typed token"),
        (" ", "at least 1 character", "Mi Tienda"),
        ("María José", "up to 60 letters", "maria"),
        ("maria", "an e-mail address", "maria@example.net"),
        ("https://example.net/", "without https://", "example.net"),
        ("mine", "32 characters", "A" * 32),
        ("example.net", "32 characters", "b" * 32),
        ("tiny", "at least 8", "typed Cloudflare token"),
        ("maybe", "one of yes, no", answer),
        ("no", "is a path on the file server", "none"),
    ]
    environment = type_answers(monkeypatch, tmp_path, [one for wrong, _, right in dialogue for one in (wrong, right)])
    assert (environment.wordpress.admin_user, bool(environment.page_cache)) == ("maria", has_cache)
    said = " ".join(capsys.readouterr().err.split())
    assert [advice for _, advice, _ in dialogue if advice not in said] == []
    assert [word for word in ("blog.toml", "pattern", "tiny") if word in said] == []


def test_access_is_tried_before_other_questions_and_its_answers_are_kept(host, tmp_path, monkeypatch, capsys):
    host.client.nodes = mock.Mock(side_effect=[HypervisorError("check hypervisor.api_url"), ["alpha"], ["alpha"]])
    answers = ["192.0.2.4", "", "me@pve!a", "typed token", "192.0.2.5", "", "", "", "", "", "me@example.net", "", ""]
    access = type_answers(monkeypatch, tmp_path, [*answers, REPOSITORY]).hypervisor
    assert (access.api_url.host, access.token_id, access.token.reveal()) == ("192.0.2.5", "me@pve!a", "typed token")
    assert capsys.readouterr().err == "  check --api-url\n"


@pytest.mark.parametrize(
    ("given", "message"),
    [({"name": "Mi Tienda"}, "^the site's name: .* lowercase letters"), ({"zone_id": "mine"}, "^--zone-id: expected")],
)
def test_wrong_argument_is_refused_before_the_first_question(host, tmp_path, monkeypatch, given, message):
    with pytest.raises(NoAnswer, match=message):
        type_answers(monkeypatch, tmp_path, [], **given)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("design", ["seed", "ha-seed"])
def test_repository_of_the_option_is_in_the_file(host, tmp_path, design):
    backup = init(tmp_path, design).backup
    assert (backup.repository, backup.password.path.name) == (REPOSITORY, "backup-password")


def test_sftp_repository_gets_its_keys(host, tmp_path):
    key = SecretsFolder(tmp_path / "keys").create_ssh_key("backup")
    login = {"backup_private_key": key, "backup_host_key": "ssh-ed25519 AAAAC3Nza"}
    backup = init(tmp_path, backup_repository="sftp:me@192.0.2.7:/blog", **login).backup
    assert [str(backup.private_key), backup.host_key] == [*login.values()]


def test_only_a_typed_none_goes_without_backups(host, tmp_path, monkeypatch):
    typed = io.StringIO("\n \nn\nnone\n")
    monkeypatch.setattr("sys.stdin", typed)
    given = GIVEN | {"ca": "none", "token_id": "me@pve!a", "title": "Blog", "admin_user": "me"}
    given |= {"public_host": "none", "page_cache": "no"}
    environment = load_environment(write_file("blog", "seed", Questions(given, interactive=True), tmp_path))
    assert (environment.backup, lacks_choice(environment), typed.read()) == (None, False, "")
    (tmp_path / "test.toml").write_text('extends = ["blog.toml"]\nwithout = ["chaos"]')
    assert not lacks_choice(load_environment(tmp_path / "test.toml"))


def test_options_override_a_design_with_a_nas_and_backups(host, tmp_path, monkeypatch):
    monkeypatch.setattr("provisioning.init.command.import_provider", lambda _: SimpleNamespace(enter=lambda **_: None))
    host.node_names, given = ["pve"], {"cloudflare_token": "env:PVE_TOKEN", "backup_repository": None}
    with pytest.raises(NoAnswer, match="--nas: this design has its files on a NAS"):
        init(tmp_path, "nas", nas="none", **given)
    environment = init(tmp_path, "nas", nas="172.31.0.6:/web", **given)
    assert str(environment.nfs.server) == "172.31.0.6"
    assert environment.backup == load_environment(find_environment("nas")).backup
