"""Makes the file server a client of the NAS, or a server again."""

from collections.abc import Mapping

from clients.ssh import Shell
from environments.model import Environment, Machine
from environments.roles import NAS_UNIT
from provisioning.backup.settings import find_different_files, write_files
from provisioning.nas.jobs import AS_JOB, NAS_RECORD, RUN_ON_FILES
from provisioning.nas.place import Place
from provisioning.nodes.texts import render

UNIT_FILE = f"/etc/systemd/system/{NAS_UNIT}.service"
SERVERS = "nfs-server nfs-ganesha"
STOP_SERVER = f"for unit in {SERVERS}; do ! systemctl is-active -q $unit || systemctl stop $unit || exit; done"
REMOVE_SERVER = f"""{STOP_SERVER}
for unit in {SERVERS}; do ! systemctl is-enabled -q $unit 2> /dev/null || systemctl disable -q $unit; done
rm -f /etc/ganesha/ganesha.conf; test ! -e /etc/exports || : > /etc/exports"""
UNMOUNT = f"test ! -e {UNIT_FILE} || systemctl disable -q --now {NAS_UNIT}"
IS_MOUNTED = f"systemctl is-enabled -q {NAS_UNIT} && systemctl is-active -q {NAS_UNIT} && {RUN_ON_FILES} true"


def create_client_files(environment: Environment, place: Place) -> Mapping[str, str]:
    """The files with which the file server mounts `place` at `nfs.export`, by path."""
    # Drills and backups must see what a replica has just written.
    options = ",".join((*place.mount_options, "actimeo=1", "retry=0"))
    values = {"place": place, "directory": environment.nfs.export, "unit": NAS_UNIT, "run": RUN_ON_FILES}
    return {
        RUN_ON_FILES: render("haproof-files.j2", **values, as_job=AS_JOB),
        UNIT_FILE: render("haproof-nas.service.j2", **values, options=options),
        NAS_RECORD: f"nas\t{place.row}\nexport\t{environment.nfs.export}\n",
    }


def is_client(shell: Shell, server: Machine, place: Place) -> bool:
    """Whether the file server has `place` mounted, and mounts it at each boot; raises Unreachable."""
    files = create_client_files(shell.environment, place)
    return not (find_different_files(shell, server, files) or shell.run(server, IS_MOUNTED).exit_code)


def become_client(shell: Shell, server: Machine, place: Place) -> None:
    """Mount `place` over the file server's own files, and end its NFS server for good; raises ActionFailed."""
    shell.check(server, UNMOUNT)
    write_files(shell, server, create_client_files(shell.environment, place))
    shell.check(server, REMOVE_SERVER)
    start = f"chmod 755 {RUN_ON_FILES} && systemctl daemon-reload && systemctl enable -q --now {NAS_UNIT}"
    shell.check(server, f"{start} && {IS_MOUNTED} || {{ journalctl -u {NAS_UNIT} -n 5 --no-pager -o cat; exit 1; }}")


def leave_nas(shell: Shell, server: Machine) -> None:
    """Unmount the NAS for good; raises ActionFailed."""
    shell.check(server, f"{UNMOUNT} && rm -f {RUN_ON_FILES} {UNIT_FILE} {NAS_RECORD} && systemctl daemon-reload")
