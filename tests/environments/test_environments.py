"""Environment files: validation, error messages, secrets, and files that extend others."""

import tomllib
from collections.abc import Callable
from fnmatch import fnmatch
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_ssh_private_key,
)

from environments.load import EnvironmentInvalid, find_environment, load_environment, require_files
from environments.model import Environment
from environments.roles import Role
from environments.secret import SecretRef
from environments.validation import check_consistency, matches_host
from lab.daemon import certificates, credentials
from lab.daemon.supervisor import ensure_ssh_key
from provisioning.php import extra_configuration

SECRET = "s3cr3t-that-must-not-show"
# Patterns of keys that may differ between lab.toml and seed.toml: download sources, credentials, limits of drills and
# the database's memory, which the lab's computer may lack.
MAY_DIFFER = (
    "name",
    "hypervisor.provider*",
    "hypervisor.api_url",
    "hypervisor.ca",
    "hypervisor.token*",
    "hypervisor.template.image_*",
    "ssh.private_key",
    "*.packages.*",
    "kubernetes.registry_mirror",
    "kubernetes.ignored_preflight_checks",
    "*.manifest.url",
    "wordpress.image",
    "ndb.data_memory_mib",
    "ndb.parameters.MaxNoOfConcurrentOperations",
    "ndb.parameters.SharedGlobalMemory",
    "ndb.parameters.ThreadConfig",
    "*password",
    "mail.*",
    "backup.repository",
    "machine_backups.storage",
    "helm.repositories.bitnami",
    "edge.api_*",
    "edge.ca",
    "edge.resolve",
    "edge.proxy",
    "edge.public_forms",  # files that extend seed.toml must not get it unasked
    "edge.mailbox*",
    "edge.unauthorised_email",
    "chaos.allowed",
    "chaos.machines_down_max",
    "chaos.stop_after_s",
)


@pytest.fixture
def lab_text() -> str:
    return find_environment("lab").read_text()


def load_invalid(tmp_path: Path, text: str, *replacements: tuple[str, str]) -> EnvironmentInvalid:
    """Return the errors of the file `text` with these replacements; each must match."""
    for old, new in replacements:
        assert old in text, f"the test expected {old!r} in lab.toml"
        text = text.replace(old, new, 1)
    path = tmp_path / "invalid.toml"
    path.write_text(text)
    with pytest.raises(EnvironmentInvalid) as raised:
        load_environment(path)
    return raised.value


def test_environment_without_public_host_needs_neither_account_nor_tunnel(tmp_path: Path, lab_text: str) -> None:
    """Without `[edge]`, `[helm]` and the machine of cloudflared, the file is valid."""
    document = tomllib.loads(lab_text)
    del document["edge"], document["helm"]
    document["machines"] = [machine for machine in document["machines"] if machine["role"] != "tunnel"]
    environment = Environment.model_validate(document)
    assert list(check_consistency(document)) == []
    assert (environment.edge, environment.helm, environment.with_role(Role.TUNNEL)) == (None, None, ())
    assert "www.example.org" not in extra_configuration(environment)


def flatten(value: Any, key: str = "") -> dict[str, Any]:
    """Return the values of nested tables by dotted key."""
    if isinstance(value, dict):
        return {k: v for name, nested in value.items() for k, v in flatten(nested, f"{key}.{name}".lstrip(".")).items()}
    return {key: value}


def test_lab_matches_the_design_document() -> None:
    environment = load_environment(find_environment("lab"))
    assert [m.name for m in environment.with_role(Role.CONTROL_PLANE)] == ["srvk8s-master01", "srvk8s-master02"]
    assert [m.name for m in environment.with_role(Role.WORKER)] == [f"srvk8s-worker0{n}" for n in (1, 2, 3)]
    assert str(environment.metallb.range) == "172.31.0.100-172.31.0.110"
    assert [str(i) for i in environment.interfaces(environment.machine("srvdbm-sql01"))] == [
        "10.20.20.220/24",
        "172.31.0.120/24",
    ]


@pytest.mark.parametrize("name", ["lab", "seed"])
def test_database_has_room_for_a_shop(name: str) -> None:
    """WordPress has 42 indexes and WooCommerce 115, which are more than NDB's default of 128."""
    text = find_environment(name).read_text()
    assert int(tomllib.loads(text)["ndb"]["parameters"]["MaxNoOfOrderedIndexes"]) > 2 * (42 + 115)


def test_lab_and_seed_differ_only_in_permitted_keys() -> None:
    seed, lab = (flatten(tomllib.loads(find_environment(name).read_text())) for name in ("seed", "lab"))
    for machine in (*seed["machines"], *lab["machines"]):
        del machine["cores"]  # Proxmox VE starts no machine with more cores than its host has
    differing = {key for key in seed.keys() | lab.keys() if seed.get(key) != lab.get(key)}
    unexpected = [key for key in sorted(differing) if not any(fnmatch(key, pattern) for pattern in MAY_DIFFER)]
    assert not unexpected, f"lab.toml and seed.toml differ in {unexpected}"


@pytest.mark.parametrize(
    ("old", "new", "key", "expected"),
    [
        ("[mail]", '[mail]\nsecurity = "none"', "mail", "would travel unencrypted"),
        ('\nuser = "editor@example.org"', "", "mail", "both user and password"),
        ('host = "198.51.100.1"', 'host = "a;b:25"', "mail.host", "without a port"),
        ("[ndb]", "[ndb]\nreplica = 3", "ndb.replica", "unknown key"),
        ('"rest:http://198.51.100.1:8100/"', '"sftp:backup@nas:/site"', "backup", "expected private_key and host_key"),
        ("rest:http://", "rest:http://me:secret@", "backup.repository", "set backup.variables.RESTIC_REPOSITORY"),
        ("[backup]", '[backup]\nhost_key = "ssh-ed25519 AAAA"', "backup", "neither for another one"),
        ('storage = "backup"', 'storage = "local-lvm"', "machine_backups.storage", "has the machines' disks"),
        ('storage = "backup"', 'storage = "b1"\nschedule = "25:00"', "machine_backups.schedule", "a time"),
        ('addresses = { cluster = "172.31.0.11" }', "", "machines[0].addresses", "required"),
        ('"172.31.0.12"', '"172.31.0.11"', "machines[1].addresses.cluster", "taken by srvk8s-master01"),
        ('"172.31.0.12"', '"172.31.9.12"', "machines[1].addresses.cluster", "outside 172.31.0.0/24"),
        ('"172.31.0.12"', '"172.31.0.1"', "machines[1].addresses.cluster", "the gateway of cluster"),
        ('cluster = "172.31.0.12"', 'lan = "172.31.0.12"', "machines[1].addresses.lan", "one of the networks"),
        ("172.31.0.100-172.31.0.110", "172.31.0.100-172.31.0.120", "metallb.range", "collides with 172.31.0.120"),
        ("172.31.0.100-172.31.0.110", "172.31.0.110-172.31.0.100", "metallb.range", "FIRST is not higher than LAST"),
        ("172.31.0.100-172.31.0.110", "192.0.2.1-192.0.2.9", "metallb.range", "lies in no network"),
        ('"10.20.20.0/24"', '"172.31.0.0/16"', "networks.database.cidr", "overlaps 172.31.0.0/24"),
        ("vmid = 112", "vmid = 111", "machines[1].vmid", "is also srvk8s-master01"),
        ("vmid = 112", "vmid = 9000", "machines[1].vmid", "is also the template"),
        ('name = "srvk8s-master02"', 'name = "srvk8s-master01"', "machines[1].name", "is also machines[0]"),
        ('endpoint = "srvk8s-master01"', 'endpoint = "x"', "kubernetes.control_plane_endpoint", "not a control-plane"),
        ("[mail]", '[page_cache]\norigin = "172.31.0.100"\n[mail]', "page_cache.origin", "other than wordpress.vip"),
        ("[mail]", '[page_cache]\norigin = "172.31.0.99"\n[mail]', "page_cache.origin", "in metallb.range"),
        (
            "[mail]",
            '[page_cache]\norigin = "172.31.0.110"\nmemory_mib = 4000\n[mail]',
            "page_cache.memory_mib",
            "at most 2048",
        ),
        ('vip = "172.31.0.100"', 'vip = "172.31.0.99"', "wordpress.vip", "outside the pool"),
        ("[wordpress]", '[wordpress]\nvip_clients = ["172.31.0.0/25"]', "wordpress.vip_clients", "srv-tunnel01"),
        ('"file:/var/lib/haproof-lab/id_ed25519"', '"env:KEY"', "ssh.private_key", "file:PATH"),
        ("replicas = 2", "replicas = 3", "ndb.replicas", "does not divide the 2 machines"),
        (', key_sha256 = "file:/var/lib/haproof-lab/package-keys.sha256"', "", "kubernetes.packages", "an https URL"),
        ('database_user = "wordpress"', 'database_user = "root"', "wordpress.database_user", "of MySQL itself"),
        ('database_user = "wordpress"', 'database_user = "mysql.sys"', "wordpress.database_user", "of MySQL itself"),
        ('database = "wordpress"', 'database = "mysql"', "wordpress.database", "of MySQL itself"),
        (
            "[ndb]",
            '[ndb]\nsql_address = "10.20.20.119"',
            "ndb.sql_address",
            "network database, and srvk8s-worker01 is not",
        ),
        ('export = "/mnt/shared/wordpress"', 'export = "/mnt/shared files"', "nfs.export", "without spaces"),
        ('"172.31.0.%"', '"10.%"', "wordpress.database_clients", "does not include srvk8s-worker01"),
        ('"172.31.0.%"', '"172.31.0._1"', "wordpress.database_clients", "does not include srvdbm-sql01"),
        ('"172.31.0.%"', '"172.31.0.0/25.5.5"', "wordpress.database_clients", "netmask"),
        ('admin_emails = ["editor@example.org"]', "", "edge.admin_emails", "is empty, and so is"),
        ("weights = ", "weights = { read = 0 } # ", "load.weights", "one weight above 0"),
    ],
)
def test_error_names_file_key_and_expected_value(
    tmp_path: Path, lab_text: str, old: str, new: str, key: str, expected: str
) -> None:
    message = str(load_invalid(tmp_path, lab_text, (old, new)))
    lines_of_key = [line for line in message.splitlines() if f"invalid.toml: {key}: " in line]
    assert any(expected in line for line in lines_of_key), message


@pytest.mark.parametrize("role", Role)
def test_role_without_a_machine_is_an_error(tmp_path: Path, lab_text: str, role: Role) -> None:
    other_role = Role.WORKER if role is not Role.WORKER else Role.CONTROL_PLANE
    role_line = f'role = "{role}"'
    error = load_invalid(tmp_path, lab_text, *[(role_line, f'role = "{other_role}"')] * lab_text.count(role_line))
    messages = [item.message for item in error.errors if item.key == "machines"]
    assert messages == [f"no machine has the role {role}; expected at least one"]


def test_misspelled_role_is_not_reported_as_missing(tmp_path: Path, lab_text: str) -> None:
    error = load_invalid(tmp_path, lab_text, ('role = "nfs"', 'role = "nsf"'))
    assert [item.key for item in error.errors] == ["machines[9].role"]


def test_invalid_machine_is_not_reported_as_a_wrong_endpoint(tmp_path: Path, lab_text: str) -> None:
    error = load_invalid(tmp_path, lab_text, ("vmid = 111", "vmid = 11"))
    assert [item.key for item in error.errors] == ["machines[0].vmid"]


def test_invalid_network_is_the_only_error(tmp_path: Path, lab_text: str) -> None:
    error = load_invalid(tmp_path, lab_text, ('cidr = "172.31.0.0/24"', 'cidr = "172.31.0.1/24"'))
    assert [item.key for item in error.errors] == ["networks.cluster.cidr"]


def test_two_data_nodes_with_one_replica_are_valid(tmp_path: Path, lab_text: str) -> None:
    path = tmp_path / "single.toml"
    path.write_text(lab_text.replace("replicas = 2", "replicas = 1"))
    assert load_environment(path).ndb.replicas == 1


def test_admin_domains_are_valid_without_admin_emails(tmp_path: Path, lab_text: str) -> None:
    path = tmp_path / "domains.toml"
    path.write_text(lab_text.replace('admin_emails = ["editor@example.org"]', 'admin_domains = ["example.org"]'))
    assert load_environment(path).public_side.admin_domains == ("example.org",)


@pytest.mark.parametrize(
    ("clients", "matches"),
    [
        ("172.31.0.%", True),
        ("%", True),
        ("172.31.0.2_", True),
        ("172.31.0.0/255.255.255.0", True),
        ("172.31.0.0/24", True),
        ("172.31.0.21", True),
        ("172.31.0.2", False),
        ("172.31.0._", False),
        ("172.31.1.%", False),
        ("172x31.0.%", False),
        ("10.20.20.0/24", False),
    ],
)
def test_database_client_pattern_matches_addresses(clients: str, matches: bool) -> None:
    assert matches_host(clients, IPv4Address("172.31.0.21")) is matches


def test_database_clients_include_the_addresses_that_connect(tmp_path: Path, lab_text: str) -> None:
    """Workers that are also in the network `database` connect from there; the file server makes backups."""
    workers = [
        (f'cluster = "172.31.0.2{n}"', f'cluster = "172.31.0.2{n}", database = "10.20.20.2{n}"') for n in (1, 2, 3)
    ]
    error = load_invalid(tmp_path, lab_text, *workers)
    machines = ("srvk8s-worker01", "srvk8s-worker02", "srvk8s-worker03", "srvdbm-sql01")
    assert len(error.errors) == len(machines)
    assert all(machine in str(error) for machine in machines)
    error = load_invalid(tmp_path, lab_text, ('"172.31.0.%"', '"172.31.0.0/25"'))
    assert ["srv-nfs01" in item.message for item in error.errors] == [True]


def test_all_errors_are_reported_at_once(tmp_path: Path, lab_text: str) -> None:
    error = load_invalid(
        tmp_path,
        lab_text,
        ("[ndb]", "[ndb]\nreplica = 3"),
        ("vmid = 112", "vmid = 111"),
        ("replicas = 3", "replicas = 0"),
    )
    assert {item.key for item in error.errors} == {"ndb.replica", "machines[1].vmid", "wordpress.replicas"}


@pytest.mark.parametrize(
    ("toml_value", "secret"),
    [
        (f'"{SECRET}"', SECRET),
        ("12345678", "12345678"),
        ("-1234.5678", "1234.5678"),
        ("0xDEADBEEF", "3735928559"),
        ("true", "true"),
        ("1979-05-27", "1979"),
        ("1979-05-27T07:32:00Z", "1979"),
        ("07:32:00", "32"),
        (f'["{SECRET}", 12345678]', SECRET),
        (f'{{ value = "{SECRET}" }}', SECRET),
        (f"{{ {SECRET} = 12345678 }}", SECRET),
        ("{ reference = 12345678 }", "12345678"),
        (f'{{ reference = "env:HOME", value = "{SECRET}" }}', SECRET),
        ("{}", "{}"),
    ],
)
@pytest.mark.parametrize(
    ("name", "key"), [("api-token", "hypervisor.token"), ("wordpress-admin-password", "wordpress.admin_password")]
)
def test_secret_in_the_file_is_rejected_and_not_printed(
    tmp_path: Path, lab_text: str, name: str, key: str, toml_value: str, secret: str
) -> None:
    error = load_invalid(tmp_path, lab_text, (f'"file:/var/lib/haproof-lab/{name}"', toml_value))
    assert [(item.key, item.message) for item in error.errors] == [
        (key, "expected a reference to a secret, env:NAME or file:PATH, never the secret itself")
    ]
    assert secret.lower() not in str(error).lower().replace(str(tmp_path), "")


def test_missing_secrets_are_errors(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("HAPROOF_PVE_TOKEN", "HAPROOF_WORDPRESS_DB_PASSWORD", "HAPROOF_CLOUDFLARE_TOKEN"):
        monkeypatch.delenv(name, raising=False)
    with pytest.raises(EnvironmentInvalid) as raised:
        load_environment(find_environment("seed"))
    keys = {item.key for item in raised.value.errors}
    assert {"hypervisor.token", "wordpress.database_password", "edge.api_token"} <= keys
    assert "HAPROOF_PVE_TOKEN is not set" in str(raised.value)


def test_secrets_of_a_provided_hypervisor_are_not_needed_to_load_the_file(tmp_path: Path, lab_text: str) -> None:
    path = tmp_path / "provided.toml"
    path.write_text(lab_text.replace("/var/lib/haproof-lab/", f"{tmp_path}/"))
    environment = load_environment(path)
    with pytest.raises(EnvironmentInvalid, match="api-token cannot be read"):
        require_files(environment, path)


@pytest.fixture
def environment_file(tmp_path: Path, lab_text: str) -> Path:
    """The lab's environment with valid files for all secrets, keys and certificates in a temporary folder."""
    credentials.ensure_secrets(tmp_path)
    certificates.ensure_token(tmp_path)
    ensure_ssh_key(tmp_path / "id_ed25519")
    for folder in (tmp_path, tmp_path / "edge"):
        certificates.ensure_certificate(folder, ["127.0.0.1"])
    path = tmp_path / "environment.toml"
    path.write_text(lab_text.replace("/var/lib/haproof-lab/", f"{tmp_path}/"))
    return path


def test_valid_files_are_accepted(environment_file: Path) -> None:
    require_files(load_environment(environment_file), environment_file)


def make_inaccessible(path: Path) -> None:
    """Replace a file by a link that even root cannot follow."""
    path.unlink()
    path.symlink_to("x" * 300)


def add_passphrase(path: Path) -> None:
    private_key = load_ssh_private_key(path.read_bytes(), None)
    assert isinstance(private_key, Ed25519PrivateKey)
    path.write_bytes(
        private_key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, BestAvailableEncryption(SECRET.encode()))
    )


@pytest.mark.parametrize(
    ("file", "damage", "key", "expected"),
    [
        ("pve-root-ca.pem", Path.unlink, "hypervisor.ca", "No such file"),
        ("edge/pve-root-ca.pem", Path.unlink, "edge.ca", "No such file"),
        ("edge/pve-root-ca.pem", lambda path: path.write_text("no certificate"), "edge.ca", "PEM file"),
        ("id_ed25519", Path.unlink, "ssh.private_key", "create a key: ssh-keygen"),
        ("id_ed25519", make_inaccessible, "ssh.private_key", "cannot be read"),
        ("id_ed25519", add_passphrase, "ssh.private_key", "without a passphrase"),
        ("id_ed25519", lambda path: path.write_text("not a private key"), "ssh.private_key", "in OpenSSH's own format"),
        ("api-token", lambda path: path.write_bytes(b"\xff\xfe"), "hypervisor.token", "is not a text file"),
        ("api-token", lambda path: path.write_text("seven77\n"), "hypervisor.token", "expected at least 8 characters"),
    ],
)
def test_unusable_file_is_an_error_of_its_key(
    environment_file: Path, file: str, damage: Callable[[Path], object], key: str, expected: str
) -> None:
    path = environment_file.parent / file
    damage(path)
    with pytest.raises(EnvironmentInvalid) as raised:
        require_files(load_environment(environment_file), environment_file)
    (error,) = (error for error in raised.value.errors if error.key != "mail.ca")  # it names the same CA
    assert (error.key, str(path) in error.message, expected in error.message) == (key, True, True), error


def test_unset_variable_of_backups_is_an_error_and_a_short_one_is_valid(
    environment_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REGION", "auto")
    monkeypatch.delenv("BACKUP_KEY", raising=False)
    variables = 'variables = { AWS_DEFAULT_REGION = "env:REGION", AWS_SECRET_ACCESS_KEY = "env:BACKUP_KEY" }'
    environment_file.write_text(environment_file.read_text().replace("[backup]", f"[backup]\n{variables}"))
    with pytest.raises(EnvironmentInvalid) as raised:
        require_files(load_environment(environment_file), environment_file)
    assert [error.key for error in raised.value.errors] == ["backup.variables.AWS_SECRET_ACCESS_KEY"]


def test_secret_is_never_printed(tmp_path: Path) -> None:
    (tmp_path / "token").write_text(SECRET + "\n")
    secret = SecretRef(reference=f"file:{tmp_path}/token")
    assert secret.reveal() == SECRET
    assert SECRET not in f"{secret} {secret!r} {secret.model_dump_json()}"


def test_unknown_name_is_reported_with_the_known_names() -> None:
    with pytest.raises(EnvironmentInvalid, match="lab, nas, seed"):
        find_environment("labb")


# Files that extend others, and virtual addresses


def load_extended(tmp_path: Path, text: str) -> Environment:
    """Load `ha.toml` with `text` in place of its last table."""
    path = tmp_path / "extended.toml"
    path.write_text(f'name = "ha"\nextends = ["lab", "parts/redundancy"]\n{text}')
    return load_environment(path)


def test_file_overrides_the_files_that_it_extends(tmp_path: Path) -> None:
    lab = load_environment(find_environment("lab"))
    machine = '[[machines]]\nname = "srvk8s-worker01"\nmemory_mib = 8192'
    environment = load_extended(
        tmp_path, f"{machine}\n[wordpress]\nreplicas = 2\n[metallb]\nrange = '172.31.0.100-172.31.0.105'"
    )
    assert environment.machine("srvk8s-worker01").memory_mib == 8192
    assert environment.machine("srvk8s-worker01").addresses == lab.machine("srvk8s-worker01").addresses
    assert (environment.wordpress.replicas, environment.wordpress.image) == (2, lab.wordpress.image)
    assert len(environment.machines) == len(lab.machines) + 4
    assert environment.kubernetes.kubelet.keys() > lab.kubernetes.kubelet.keys()


def test_files_that_extend_each_other_are_an_error(tmp_path: Path) -> None:
    for name, other in (("a", "b"), ("b", "a")):
        (tmp_path / f"{name}.toml").write_text(f'extends = ["{other}.toml"]')
    with pytest.raises(EnvironmentInvalid, match="the file extends itself"):
        load_environment(tmp_path / "a.toml")


def test_file_server_is_the_only_single_machine_of_the_ha_environment() -> None:
    environment = load_environment(find_environment("ha"))
    assert [role for role in Role if len(environment.with_role(role)) == 1] == [Role.NFS]
    assert (str(environment.api_address), str(environment.sql_address)) == ("172.31.0.10", "172.31.0.119")


SECOND_SQL_NODE = """
[[machines]]
name = "srvdbm-sql03"
vmid = 222
role = "ndb-sql"
addresses = { database = "10.20.20.222" }
"""


@pytest.mark.parametrize(
    ("text", "key", "expected"),
    [
        ("[ndb]\nsql_address = '172.31.0.120'", "ndb.sql_address", "taken by srvdbm-sql01"),
        ("[ndb]\nsql_address = '172.31.0.10'", "ndb.sql_address", "taken by kubernetes.control_plane_endpoint"),
        ("[ndb]\nsql_address = '192.0.2.1'", "ndb.sql_address", "not a host address of any network"),
        ("[ndb]\nsql_address = '172.31.0.105'", "ndb.sql_address", "is in metallb.range"),
        ("[ndb]\ndefault_storage_engine = 'InnoDB'", "ndb.default_storage_engine", "expected ndbcluster"),
        (SECOND_SQL_NODE, "ndb.sql_address", "srvdbm-sql03 cannot have 172.31.0.119"),
        ("[kubernetes]\ncontrol_plane_endpoint = '172.31.0.1'", "kubernetes.control_plane_endpoint", "the gateway of"),
        ("[kubernetes]\ncontrol_plane_endpoint = '999.0.0.1'", "kubernetes.control_plane_endpoint", "not permitted"),
    ],
)
def test_invalid_virtual_address_is_an_error(tmp_path: Path, text: str, key: str, expected: str) -> None:
    with pytest.raises(EnvironmentInvalid) as raised:
        load_extended(tmp_path, text)
    assert any(item.key == key and expected in item.message for item in raised.value.errors), str(raised.value)


def test_several_sql_nodes_need_a_virtual_address(tmp_path: Path, lab_text: str) -> None:
    machine = (
        "[[machines]]\nname = 'srvdbm-sql02'\nvmid = 221\nrole = 'ndb-sql'\naddresses = { cluster = '172.31.0.121' }"
    )
    error = load_invalid(tmp_path, lab_text, ("[kubernetes]\n", f"{machine}\n\n[kubernetes]\n"))
    assert [(item.key, item.message.partition(";")[0]) for item in error.errors] == [("ndb.sql_address", "is missing")]
