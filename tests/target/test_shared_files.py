"""The lab's NFS client on two workers, which mount the site's export a second time for these tests.

Most tests run a short program on the workers. A scenario tests power cuts.
"""

import secrets
import textwrap
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest

from clients.ssh import CommandResult
from common.parallel import in_parallel
from common.poll import NotYet, poll
from environments.model import Machine
from environments.roles import Role
from provisioning.session import Session

pytestmark = [pytest.mark.lab, pytest.mark.emulation]
OUTAGE_S = 20
CACHES_S = 20  # the client caches for 10 s, and the server for up to 2 s


@dataclass(frozen=True)
class Share:
    """The export, mounted at `mount_point` on two machines; `folder` in it is for these tests."""

    session: Session
    machines: tuple[Machine, Machine]
    server: Machine
    mount_point: str
    folder: str

    @property
    def source(self) -> str:
        """The mount's source, as SERVER:PATH."""
        environment = self.session.environment
        return f"{environment.address_from(self.machines[0], self.server)}:{environment.nfs.export}"

    def mount(self, machine: Machine, mount_point: str, options: str = "hard", timeout_s: float = 120) -> CommandResult:
        command = f"mkdir -p {mount_point} && mount -t nfs -o nfsvers=3,{options} {self.source} {mount_point}"
        return self.session.shell.run(machine, command, timeout_s=timeout_s)

    def run(self, program: str, *, on: int = 0, timeout_s: float = 120) -> str:
        """Run a Python program in `folder` on machine 0 or 1, and return its output; raises ActionFailed."""
        imports = "import errno, os, stat, subprocess, time\n"
        text = f"{imports}os.chdir({self.mount_point + '/' + self.folder!r})\n{textwrap.dedent(program)}"
        return self.session.shell.check(self.machines[on], "python3 -", stdin=text, timeout_s=timeout_s).strip()


@pytest.fixture(scope="module")
def share(lab_target: Session) -> Iterator[Share]:
    session = lab_target
    first, second = session.environment.with_role(Role.WORKER)[:2]
    token = secrets.token_hex(4)
    server = session.environment.with_role(Role.NFS)[0]
    share = Share(session, (first, second), server, f"/run/haproof-{token}", f".haproof-{token}")
    for machine in share.machines:
        result = share.mount(machine, share.mount_point)
        assert result.exit_code == 0, result.stderr
    session.shell.check(first, f"mkdir -m 777 {share.mount_point}/{share.folder}")
    try:
        yield share
    finally:
        session.shell.check(first, f"rm -rf {share.mount_point}/{share.folder}", timeout_s=120)
        unmount = f"umount {share.mount_point} && rmdir {share.mount_point}"
        in_parallel(share.machines, lambda machine: session.shell.check(machine, unmount))


def test_file_attributes_are_the_same_on_both_machines(share: Share) -> None:
    share.run("""
        with open("data", "wb") as file: file.write(b"x" * 5000)
        os.chmod("data", 0o640); os.chown("data", 33, 4242)
        os.utime("data", ns=(1_600_000_000_123_456_789, 1_500_000_000_987_654_321))
        os.symlink("data", "link"); os.link("data", "second"); os.mkdir("folder", 0o750); os.mkfifo("fifo")
        os.truncate("second", 4000)
        os.utime("data", ns=(1_600_000_000_123_456_789, 1_500_000_000_987_654_321))
    """)
    output = share.run(
        """
        status = os.stat("data")
        print(oct(status.st_mode), status.st_uid, status.st_gid, status.st_size, status.st_nlink)
        print(status.st_atime_ns, status.st_mtime_ns)
        print(os.readlink("link"), oct(os.stat("folder").st_mode), stat.S_ISFIFO(os.stat("fifo").st_mode))
        print(sorted(os.listdir(".")))
        """,
        on=1,
    )
    assert output.splitlines() == [
        "0o100640 33 4242 4000 2",
        "1600000000123456789 1500000000987654321",
        "data 0o40750 True",
        "['data', 'fifo', 'folder', 'link', 'second']",
    ]
    share.run("for name in ('data', 'fifo', 'link', 'second'): os.remove(name)\nos.rmdir('folder')", on=1)
    assert share.run("print(os.listdir('.'))") == "[]"


def test_rename_replaces_existing_file(share: Share) -> None:
    share.run("""
        os.mkdir("from"); os.mkdir("to")
        for name, text in (("from/new", "new"), ("to/old", "old")):
            with open(name, "w") as file: file.write(text)
        open_file = open("to/old")
        os.rename("from/new", "to/old")
        assert open("to/old").read() == "new", "the file still has its old content"
        assert open_file.read() == "old", "the open file has lost its old content"
        open_file.close()
        try: os.rename("to", "to/below")
        except OSError as error: assert error.errno == errno.EINVAL, error
        else: raise AssertionError("a folder was moved into itself")
    """)
    assert share.run("print(os.listdir('from'), open('to/old').read())", on=1) == "[] new"
    share.run("os.remove('to/old'); os.rmdir('to'); os.rmdir('from')")


def test_removed_file_stays_readable_while_it_is_open(share: Share) -> None:
    share.run("""
        with open("open", "w+") as file:
            file.write("kept"); file.flush()
            os.remove("open")
            assert not os.path.exists("open")
            file.seek(0)
            assert file.read() == "kept"
    """)

    # The file has a hidden name until the client handles the last close(2), which returns earlier.
    def is_empty() -> bool:
        if (names := share.run("print(os.listdir('.'))")) != "[]":
            raise NotYet(names)
        return True

    poll("removal of the hidden file", is_empty, timeout_s=10, interval_s=0.1)


def test_only_one_of_two_machines_creates_a_file(share: Share) -> None:
    program = """
        created = []
        for number in range(60):
            try: os.close(os.open(f"only-{number}", os.O_CREAT | os.O_EXCL | os.O_WRONLY))
            except FileExistsError: continue
            created.append(number)
        print(*created)
    """
    with ThreadPoolExecutor(2) as pool:
        first, second = pool.map(lambda on: set(share.run(program, on=on).split()), (0, 1))
    assert first | second == {str(number) for number in range(60)}
    assert not first & second
    share.run("for name in os.listdir('.'): os.remove(name)")


def test_file_contains_all_lines_of_concurrent_writers(share: Share) -> None:
    output = share.run("""
        loop = "for line in range(200): os.write(fd, f'{writer} {line}\\\\n'.encode())"
        head = "import os; fd = os.open('log', os.O_WRONLY | os.O_APPEND | os.O_CREAT); writer = {number}\\n"
        programs = [head.replace("{number}", str(number)) + loop for number in range(4)]
        processes = [subprocess.Popen(["python3", "-c", program]) for program in programs]
        assert [process.wait() for process in processes] == [0] * 4
        lines = open("log").read().splitlines()
        print(len(lines), len(set(lines)))
        os.remove("log")
    """)
    assert output == "800 800"


def test_supplementary_group_may_read_file_of_group(share: Share) -> None:
    output = share.run("""
        with open("shared", "w") as file: file.write("for the group")
        os.chown("shared", 0, 4242); os.chmod("shared", 0o640)
        for groups in ([4242], []):
            child = os.fork()
            if child == 0:
                os.setgroups(groups); os.setgid(1234); os.setuid(1234)
                try: os._exit(0 if open("shared").read() == "for the group" else 1)
                except PermissionError: os._exit(13)
            print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        os.remove("shared")
    """)
    assert output.split() == ["0", "13"]


def test_size_of_file_system_is_that_of_server(share: Share) -> None:
    client_size = share.run("status = os.statvfs('.'); print(status.f_blocks * status.f_frsize)")
    export = share.session.environment.nfs.export
    server_size = share.session.shell.check(
        share.server, f"python3 -c 'import os; f = os.statvfs(\"{export}\"); print(f.f_blocks * f.f_frsize)'"
    )
    assert int(client_size) == int(server_size)


def test_other_machine_reads_content_of_closed_file(share: Share) -> None:
    """Close-to-open consistency between two machines; successive contents have equal and different lengths."""
    for number in range(10):
        text = f"{number} " + "x" * (100 if number % 2 else number * 3000)
        share.run(f"with open('passed', 'w') as file: file.write({text!r})", on=number % 2)
        hash_file = "import hashlib; print(hashlib.sha256(open('passed','rb').read()).hexdigest())"
        digest = share.run(hash_file, on=1 - number % 2)
        own_digest = share.run(hash_file, on=number % 2)
        assert digest == own_digest, f"the other machine reads other content in round {number}"
    share.run("os.remove('passed')")


def test_machines_append_to_a_file_in_turn(share: Share) -> None:
    """Close-to-open consistency, although the reader's kernel has just cached the file's former length."""
    expected = ""
    share.run("open('grown', 'w').close()")
    for number in range(6):
        text = f"{number}" + "y" * number * 1000
        for on in (0, 1):
            share.run("os.stat('grown')", on=on)
        share.run(f"with open('grown', 'a') as file: file.write({text!r})", on=number % 2)
        expected += text
        for on in (1 - number % 2, number % 2):
            assert share.run("print(open('grown').read())", on=on) == expected, f"machine {on}, round {number}"
    share.run("os.remove('grown')")


@pytest.mark.parametrize(
    ("change", "condition"),
    [
        ("mv file file.off", "test ! -e file"),
        ("rm file", "test ! -e file"),
        ("chown 33 .", "test $(stat -c %u .) = 33"),
    ],
    ids=["rename", "remove", "chown"],
)
def test_change_on_the_disk_of_the_server_reaches_clients(share: Share, change: str, condition: str) -> None:
    """`haproof status` advises such repairs. By default, NFS-Ganesha would hide them for a minute."""
    shell, client, folder = share.session.shell, share.machines[0], f"{share.folder}/{secrets.token_hex(4)}"
    mounted = f"{share.mount_point}/{folder}"
    shell.check(client, f"mkdir -m 777 {mounted} && cd {mounted} && touch file && ls -l && ! {condition}")
    shell.check(share.server, f"cd {share.session.environment.nfs.export}/{folder} && {change}")
    poll(change, lambda: shell.run(client, f"cd {mounted} && {condition}").exit_code == 0, timeout_s=CACHES_S)


def test_rejected_mount_fails_and_mounts_nothing(share: Share) -> None:
    mount_point = f"{share.mount_point}-none"
    command = f"mkdir -p {mount_point} && mount -t nfs -o nfsvers=3 {share.source}/no-such {mount_point}"
    result = share.session.shell.run(share.machines[0], command)
    mounts = share.session.shell.run(share.machines[0], f"findmnt {mount_point}; rmdir {mount_point}")
    assert result.exit_code == 32, result
    assert share.source in result.stderr
    assert mounts.stdout == ""


def test_hard_mount_waits_for_server_and_soft_mount_fails(share: Share) -> None:
    """The server hangs. Waiting processes continue afterwards, and a mount that started during the outage succeeds."""
    hypervisor, shell, machine = share.session.hypervisor, share.session.shell, share.machines[0]
    soft, late = f"{share.mount_point}-soft", f"{share.mount_point}-late"
    result = share.mount(machine, soft, "soft,timeo=10,retrans=1")
    assert result.exit_code == 0, result.stderr
    status = f"qemu/{share.server.vmid}/status"
    with ThreadPoolExecutor(3) as pool:
        hypervisor.call("post", f"{status}/suspend")
        try:
            hard_write = pool.submit(
                share.run,
                """
                with open("waited", "w") as file:
                    file.write("written"); file.flush(); os.fsync(file.fileno())
                """,
            )
            late_mount = pool.submit(share.mount, machine, late)
            soft_read = shell.run(
                machine,
                f'python3 -c \'import os, time; s = time.monotonic()\ntry: os.listdir("{soft}")\n'
                "except OSError as e: print(e.errno, time.monotonic() - s)'",
                timeout_s=OUTAGE_S + 30,
            )
            shell.run(machine, f"sleep {OUTAGE_S}")
            assert not hard_write.done()
            assert not late_mount.done()
        finally:
            hypervisor.call("post", f"{status}/resume")
        hard_write.result(60)
        assert late_mount.result(60).exit_code == 0
    error_number, took_s = soft_read.stdout.split()
    assert int(error_number) == 5
    assert float(took_s) < OUTAGE_S
    assert share.run("print(open('waited').read())", on=1) == "written"
    share.run("os.remove('waited')")
    shell.check(machine, f"umount {soft} {late} && rmdir {soft} {late}")


def test_mount_survives_end_of_the_service_that_created_it(share: Share) -> None:
    """Kubelet mounts the volumes of Pods and may restart. With the kernel's NFS client, the mounts remain."""
    machine, mount_point = share.machines[0], f"{share.mount_point}-of-a-service"
    command = f"mkdir -p {mount_point} && mount -t nfs -o nfsvers=3,hard {share.source} {mount_point}"
    unit = "systemd-run --quiet --unit=haproof-mounter --property=Type=oneshot --property=RemainAfterExit=yes"
    share.session.shell.check(machine, f"{unit} sh -c '{command}'", timeout_s=120)
    try:
        share.session.shell.check(machine, "systemctl stop haproof-mounter", timeout_s=60)
        assert share.session.shell.check(machine, f"ls -d {mount_point}/wp-includes", timeout_s=60)
    finally:
        share.session.shell.check(machine, f"umount {mount_point}; rmdir {mount_point}", timeout_s=60)
