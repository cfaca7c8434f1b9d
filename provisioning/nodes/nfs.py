"""Prepares the file server: the kernel's NFS server if there is one, else NFS-Ganesha."""

from collections.abc import Collection, Mapping

from pyinfra import host
from pyinfra.operations import files, server, systemd

from provisioning.nodes import facts
from provisioning.nodes.common import add_source, install_packages, run_after, write_file, write_unit_file
from provisioning.nodes.job import SITE_OWNER, Job, NfsJob, NodeJob
from provisioning.nodes.texts import SQL_PACKAGES, render

# User 33 in Debian and in the WordPress image. In the baseline design, nobody:nogroup owns the directory with mode
# 755: then WordPress cannot write its files there, and uploads fail.
OWNER = SITE_OWNER
GANESHA_CONFIG = "/etc/ganesha/ganesha.conf"
GANESHA_DROP_IN, SYNC_FOLDERS = "/etc/systemd/system/nfs-ganesha.service.d/haproof.conf", "/etc/ganesha/sync-folders"
GANESHA_REREAD = "/run/haproof-exports"  # touched after each reload of the exports


def prepare(job: Job, node: NodeJob) -> None:
    """Create the directory and export it; called with pyinfra's host in context."""
    export = job.nfs
    if export.serves:
        directory = export.directory
        files.directory(name="create the exported directory", path=directory, user=OWNER, group=OWNER, mode="755")
        (kernel if host.get_fact(facts.KernelServesNfs) else ganesha)(export)
    if export.mounts:
        install_packages("install the NFS client and rsync", ["nfs-common", "rsync"])
    if export.backups:
        # Its settings contain secrets: see `provisioning.backup`.
        install_packages("install restic", ["restic"])
        add_source("MySQL", job.ndb.source, SQL_PACKAGES[-1])
        install_packages("install MySQL's client", SQL_PACKAGES[-1:], listed=True)


def kernel(export: NfsJob) -> None:
    """Export with the kernel's server, as in the baseline design."""
    install_packages("install the NFS server", ["nfs-kernel-server"])
    options = list_export_options(export)
    config = write_file("write exports", "/etc/exports", render("exports.j2", export=export, options=options))
    systemd.service(name="start nfs-server at boot", service="nfs-server", running=True, enabled=True)
    present = host.get_fact(facts.Exported)
    interrupted = exports_differ(present, {f"{export.directory} {client}": options for client in export.clients})
    server.shell(name="reload exports", commands=["exportfs -ra"], **run_after(config, interrupted=interrupted))


def list_export_options(export: NfsJob) -> list[str]:
    """The options of the export: those of the baseline design, and the declared `root_squash`."""
    return ["rw", "sync", "no_subtree_check", "root_squash" if export.root_squash else "no_root_squash"]


def exports_differ(present: Mapping[str, Collection[str]], wanted: Mapping[str, Collection[str]]) -> bool:
    """Whether other directories are exported than `wanted`, or an option is missing; default options are ignored."""
    return present.keys() != wanted.keys() or any(set(wanted[one]) - set(present[one]) for one in wanted)


def ganesha(export: NfsJob) -> None:
    """Export with NFS-Ganesha, which runs in user space."""
    install_packages("install the NFS server", ["nfs-ganesha", "nfs-ganesha-vfs", "rpcbind"])
    text = render("ganesha.conf.j2", export=export, is_io_flusher=host.get_fact(facts.NewerThanDebian12))
    config = write_file("write exports of nfs-ganesha", GANESHA_CONFIG, text)
    text = render("ganesha-sync-folders.sh.j2", directory=export.directory)
    script = write_file("write the script that syncs exported folders", SYNC_FOLDERS, text)
    server.shell(name="sync exported folders", commands=[f"sh {SYNC_FOLDERS}"], **run_after(script, interrupted=False))
    text = f"[Service]\nExecStartPre=-/bin/sh {SYNC_FOLDERS}\n"
    write_unit_file("sync exported folders at each start", GANESHA_DROP_IN, text, unit="nfs-ganesha")
    systemd.service(name="start rpcbind at boot", service="rpcbind", running=True, enabled=True)
    systemd.service(name="start nfs-ganesha at boot", service="nfs-ganesha", running=True, enabled=True)
    interrupted = host.get_fact(facts.StartedBefore, unit="nfs-ganesha", path=GANESHA_CONFIG, reread=GANESHA_REREAD)
    # The signal reloads the exports only. After a restart, all clients would wait for the grace period.
    reread = f"systemctl kill --signal=HUP --kill-whom=main nfs-ganesha && touch {GANESHA_REREAD}"
    server.shell(name="reload exports of nfs-ganesha", commands=[reread], **run_after(config, interrupted=interrupted))
