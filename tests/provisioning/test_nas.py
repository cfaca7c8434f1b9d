"""The keys of a NAS, the steps that copy files, the test of an export, and what the scenarios make of its exports."""

import os
import subprocess

import pytest

from certificate.limits import describe_nas, find_design_limits, mark_unbuilt
from certificate.promises import Promise
from chaos.drills import DRILLS
from chaos.planning import forecast_gaps
from environments.load import EnvironmentInvalid, find_environment, load_environment
from environments.secret import SecretRef
from provisioning.actions.site import create_manifests
from provisioning.backup.settings import create_backup_files
from provisioning.nas import copying, folder
from provisioning.nas.advice import ADVICE, classify_mount_error
from provisioning.nas.client import create_client_files
from provisioning.nas.jobs import RUN_ON_FILES
from provisioning.nas.mounts import DEFINE_PROBLEM
from provisioning.nas.place import Place
from steps.site.storage import exported_to_no_other_machine, exported_to_nodes, parse_exports

NAS = load_environment(find_environment("nas"))
PLACE = Place("172.31.0.5", "/mnt/tank/web/haproof-nas-0123abcd/site")
MACHINES = "172.31.0.21,172.31.0.22,172.31.0.23,172.31.0.240"


def load(tmp_path, text):
    (tmp_path / "site.toml").write_text(f'extends = ["lab"]\n{text}\n')
    return load_environment(tmp_path / "site.toml")


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('nfs.server = "172.31.0.5"', "expected both server and path"),
        ('nfs = { server = "172.31.0.240", path = "/a" }', "is taken by srv-nfs01"),
        ('nfs = { server = "172.31.0.105", path = "/a" }', "is taken by metallb.range"),
        ('nfs = { server = "nas.local", path = "/a" }', "nfs.server"),
        ('nfs = { server = "172.31.0.5", path = "/a/../b" }', "nfs.path"),
        ('nfs = { server = "172.31.0.5", path = "/a; reboot" }', "nfs.path"),
        ('nfs = { server = "172.31.0.5", path = "/a", version = "4" }', "nfs.version"),
        ('without = ["backup"]\nnfs = { server = "172.31.0.5", path = "/a" }', "backups of machines lack the files"),
        ('nfs = { server = "198.51.100.1", path = "/a" }', "backup.repository: is on the NAS"),
    ],
)
def test_unusable_nas_is_refused_by_its_key(tmp_path, text, error):
    with pytest.raises(EnvironmentInvalid, match=error):
        load(tmp_path, text)


@pytest.mark.parametrize("path", ["/volume1/web/", "/", "/mnt/user/app.data", "/share/CACHEDEV1_DATA/Web"])
def test_each_new_folder_is_another_one_in_the_declared_export(tmp_path, path):
    environment = load(tmp_path, f'nfs = {{ server = "192.0.2.9", path = "{path}", version = "4.1" }}')
    place = Place.choose_new(environment)
    assert place.is_declared(environment)
    assert place != Place.choose_new(environment)
    assert Place.parse(place.row).mount_options == ("hard", "nfsvers=4.1", "sync", "lookupcache=positive")
    assert not Place.of_file_server(environment).is_declared(environment)


@pytest.mark.parametrize("version", ["3", "4.1"])
def test_version_may_be_a_number(tmp_path, version):
    assert load(tmp_path, f'nfs = {{ server = "192.0.2.9", path = "/a", version = {version} }}').nfs.version == version


def test_volume_and_resolver_follow_the_place_and_the_workers():
    _, volume, _, deployment = create_manifests(NAS, "1", PLACE, ["192.0.2.53"])
    assert volume["spec"]["nfs"] == {"server": PLACE.server, "path": PLACE.path}
    assert deployment["spec"]["template"]["spec"]["dnsConfig"]["nameservers"] == ["192.0.2.53"]


def test_job_does_not_run_without_the_mount(tmp_path, monkeypatch):
    monkeypatch.setattr(SecretRef, "reveal", lambda _: "password")
    script = create_client_files(NAS, PLACE)[RUN_ON_FILES]
    done = subprocess.run(
        ["sh", "-c", script, "-", "touch", tmp_path / "ran"], capture_output=True, text=True, check=False
    )
    assert (done.returncode, [*tmp_path.iterdir()]) == (1, [])
    assert f"{PLACE} is not mounted" in done.stderr
    assert (
        f"ExecStart={RUN_ON_FILES} "
        in create_backup_files(NAS, NAS.backup)["/etc/systemd/system/haproof-backup.service"]
    )


def test_nas_is_the_one_limit_of_its_design():
    assert {name: limit.reason for name, limit in find_design_limits(NAS).items()} == {
        "P3": "without the NAS, WordPress is down until it is back"
    }
    assert "editors stand in for shoppers" in describe_nas(NAS)
    m5 = Promise(id="M5", text="", layer="storage", built=True)
    assert (mark_unbuilt([m5], NAS), mark_unbuilt([m5], load_environment(find_environment("cluster")))) == ((m5,), ())


@pytest.mark.parametrize(
    ("message", "problem"),
    [
        ("mount.nfs: access denied by server while mounting 192.168.1.10:/volume1/web", "denied"),
        (
            "mount.nfs: mounting 10.0.0.2:/mnt/tank/a failed, reason given by server: No such file or directory",
            "denied",
        ),
        ("mount.nfs: requested NFS version or transport protocol is not supported", "version"),
        ("mount.nfs: Protocol not supported", "version"),
        ("mount.nfs: rpc.statd is not running but is required for remote locking.", "lock"),
        ("mount.nfs: Connection timed out", "silent"),
        ("mount.nfs: No route to host", "silent"),
        ("mount.nfs: Connection refused", "silent"),
        ("mount.nfs4: Network is unreachable", "silent"),
        ("Killed\n", "silent"),
        ("", "silent"),
    ],
)
def test_error_of_a_mount_leads_to_a_setting(message, problem):
    assert classify_mount_error(message) == problem
    assert max(map(len, ADVICE[problem].describe("the NAS at 192.168.100.200").splitlines())) <= 80


@pytest.mark.parametrize(
    "message",
    [
        "mount: /mnt: bad option; for several filesystems (e.g. nfs, cifs) you might need a /sbin/mount.<type> helper",
        "mount.nfs4: No such device",
        "mount.nfs: Stale file handle",
        "mount.nfs: an incorrect mount option was specified",
    ],
)
def test_unknown_error_of_a_mount_gets_no_advice(message):
    assert classify_mount_error(message) is None


@pytest.mark.parametrize(
    ("flaw", "problem"),
    [
        ("", ""),
        ("chmod() { return 1; }", "modes"),  # an ACL of ZFS in the mode `restricted`
        ("chmod() { command chmod 777 $2; }", "modes"),  # a Windows ACL on Synology
        ("ln() { return 1; }", "link"),
        ("mv() { return 1; }", "rename"),
        (": > A", "case"),
        ("stat() { echo $3; }", "owner"),
        ("timeout() { return 1; }", "lock"),
    ],
)
def test_export_is_used_as_wordpress_will(tmp_path, flaw, problem):
    (tmp_path / "first").touch()
    script = f"{DEFINE_PROBLEM}\n{flaw}\n{folder.USE_FILES}"
    done = subprocess.run(["sh", "-euc", script], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout == (problem and f"haproof problem: {problem}\n")


class TestCopy:
    @pytest.fixture(autouse=True)
    def _folders(self, tmp_path):
        self.origin, self.copy = tmp_path / "from", tmp_path / "to"
        for top in (self.origin / "uploads/@eaDir", self.copy):
            top.mkdir(parents=True)
        for name in ("kept", "deleted", "rewritten", "new\nline", "uploads/@eaDir/thumb"):
            (self.origin / name).write_text("aaaa")

    def run(self, step, *arguments, reserve=0):
        command = ["sh", copying.SCRIPT, step, self.origin, self.copy, *arguments]
        variables = os.environ | {"RESERVE_BYTES": str(reserve)}
        return subprocess.run(command, env=variables, capture_output=True, text=True, check=False)

    def rewrite_quietly(self, file):
        before = file.stat()
        file.write_text("bbbb")
        os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))

    def test_last_changes_arrive_even_with_the_same_size_and_time(self):
        since = self.run("copy", "the NAS").stdout.split()
        self.rewrite_quietly(self.origin / "rewritten")
        (self.origin / "deleted").unlink()
        assert "differs from the site in" in self.run("verify", *since).stderr
        assert [self.run(step, *since).returncode for step in ("finish", "verify")] == [0, 0]
        files = {str(file.relative_to(self.copy)): file.read_text() for file in self.copy.rglob("*") if file.is_file()}
        assert files == {"kept": "aaaa", "new\nline": "aaaa", "rewritten": "bbbb"}

    def test_damaged_copy_is_found_and_repaired(self):
        since = self.run("copy", "the NAS").stdout.split()
        self.rewrite_quietly(self.copy / "kept")
        assert self.run("verify", *since).stderr == "the copy differs from the site in kept\n"
        assert self.run("compare").returncode == 0
        assert (self.copy / "kept").read_text() == "aaaa"

    def test_nothing_is_copied_without_room_for_a_reserve(self):
        assert "the NAS has" in self.run("copy", "the NAS", reserve=2**60).stderr
        assert [*self.copy.iterdir()] == []

    def test_old_files_are_kept_when_their_directory_is_emptied(self):
        assert [self.run("set-aside").returncode for _ in range(2)] == [0, 0]
        assert [*self.origin.iterdir()] == []
        assert len([file for file in self.copy.rglob("*") if file.is_file()]) == 5


def test_other_exports_of_a_nas_may_have_any_clients_but_the_sites_machines():
    exports = parse_exports(f"/mnt/tank/web     {MACHINES}\n/mnt/tank/My Photos 192.168.1.0/24,laptop.lan\n")
    exported_to_nodes(exports, NAS)
    exported_to_no_other_machine(exports, NAS)
    for client in ("*", "(everyone)", "172.31.0.0/16"):
        with pytest.raises(AssertionError, match="My Photos: expected it closed to the site's machines"):
            exported_to_no_other_machine(exports | {"/mnt/tank/My Photos": [client]}, NAS)


def test_export_of_the_site_has_its_machines_and_no_others():
    with pytest.raises(AssertionError, match=r"exported to 172\.31\.0\.240, found"):
        exported_to_nodes({"/mnt/tank/web": MACHINES.split(",")[:3]}, NAS)
    exported_to_nodes({"/mnt/tank": ["*"]}, NAS)
    with pytest.raises(AssertionError, match=r"Kubernetes nodes only, found \*"):
        exported_to_no_other_machine({"/mnt/tank": ["*"]}, NAS)


@pytest.mark.parametrize(("env", "left_out"), [("nas", "export-full"), ("cluster", "nas-unreachable")])
def test_nights_leave_out_the_drill_of_the_place_that_has_no_files(env, left_out):
    drills = [DRILLS["export-full"], DRILLS["nas-unreachable"]]
    assert [gap.drill for gap in forecast_gaps(load_environment(find_environment(env)), drills)] == [left_out]
