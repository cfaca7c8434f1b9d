"""The NFS service of the lab's NAS: NFS-Ganesha in namespaces of its own, outside all hosts.

As on a real NAS, root is squashed, only listed clients are admitted, and other people have files there.
"""

import json
import os
import shutil
import threading
from contextlib import ExitStack
from pathlib import Path

from common.poll import poll
from common.scripts import read_script
from lab.daemon import network
from lab.daemon.cgroup import Cgroup
from lab.daemon.child import Child
from lab.guests import unsynced
from lab.guests.disk import GuestDisk
from lab.host_command import run
from lab.paths import Paths

ADDRESS, BRIDGE, LINK = "172.31.0.5", "vmbr1", "nas"
FOLDER = "nas"  # in the lab's state, and in its runtime directory
POOL = "/mnt/tank"
DISK_BYTES = 16 * 2**30
MS_DIRSYNC = 128  # a real NAS confirms a new name when it is on disk; Ganesha alone does not
CPU_UNITS = 400  # as the lab's file server has
SITE_USER, SHARE_USER = 33, 1000
CLIENTS = "172.31.0.21, 172.31.0.22, 172.31.0.23, 172.31.0.240"  # the workers and the file server of lab.toml
# The exports below POOL, with their owners and Ganesha's settings for their clients.
EXPORTS = {
    "web": (SITE_USER, f"Clients = {CLIENTS}; Squash = Root_Squash;"),
    "photos": (SHARE_USER, "Clients = 172.31.0.200; Squash = Root_Squash;"),
}
# By the provider option `nas`. `map-all` is TrueNAS's “Mapall User”, and Synology's “Map all users to admin”.
VARIANTS = {
    "root-squash": EXPORTS,
    "map-all": EXPORTS | {"web": (SHARE_USER, f"Clients = {CLIENTS}; Squash = All_Squash;")},
}
OTHER_FILES = {
    "web/#recycle/draft.txt": (0, "deleted last week\n"),
    "web/blog/wp-config.php": (SITE_USER, "<?php // another site\n"),
    "web/blog/wp-content/uploads/2020/01/cat.jpg": (SITE_USER, "a cat\n"),
    "photos/2019/beach.jpg": (SHARE_USER, "a beach\n"),
}
CONFIG = """\
NFS_CORE_PARAM { Protocols = 3; Enable_NLM = false; Enable_RQUOTA = false; }
NFSv4 { Graceless = true; }
MDCACHE { Dir_Chunk = 0; }  # as in ganesha.conf.j2
"""
EXPORT = f"""\
EXPORT {{{{
    Export_Id = {{number}}; Path = {POOL}/{{name}}; Protocols = 3; Transports = TCP; SecType = sys;
    Access_Type = NONE; Anonymous_Uid = {{anonymous}}; Anonymous_Gid = {{anonymous}}; Attr_Expiration_Time = 1;
    FSAL {{{{ Name = VFS; }}}}
    CLIENT {{{{ Protocols = 3; Access_Type = RW; {{settings}} }}}}
}}}}
"""


class Nas:
    """It exists from `provide` until the lab's machines are deleted. Methods raise OSError and DeadlineExceeded."""

    def __init__(self, paths: Paths) -> None:
        self._folder, self._run = paths.state / FOLDER, paths.run / FOLDER
        self._disk, self._settings = GuestDisk(self._folder / "disk.raw"), self._folder / "settings.json"
        self._roots = paths.guest_roots
        self._cgroup = Cgroup(paths.run.name).child(FOLDER)
        self._server: Child | None = None
        self._writeback = ExitStack()
        self._network: int | None = None
        self._lock = threading.RLock()

    @property
    def exists(self) -> bool:
        """Whether an environment has asked for it."""
        return self._settings.exists()

    def provide(self, variant: str, system: str) -> None:
        """Create it, or restart it as another variant; one that is off stays so. `system` is that of `NasSystem`."""
        with self._lock:
            settings = json.dumps({"variant": variant, "system": system})
            if self.exists and self._settings.read_text() == settings:
                return
            self.switch(on=False)
            if not self.exists:
                self._create_disk()
            self._settings.write_text(settings)
            self.switch(on=True)

    def switch(self, on: bool) -> None:
        """Start it, or stop it without a loss. File handles stay valid."""
        with self._lock:
            if on and self.exists and not self._server:
                self._start()
            elif not on and self._server:
                network.set_link(LINK, up=False)
                self._server.stop(kill=self._cgroup.kill)
                self._server = None
                self._writeback.close()

    def cut_power(self) -> None:
        """Stop it, and drop what it has not synced. Its disk is then mounted again, which recovers the journal."""
        with self._lock:
            if not self._server:
                return
            disk = self._run / "disk"
            network.set_link(LINK, up=False)
            self._cgroup.request_state(frozen=True)
            try:
                unsynced.drop_unsynced(disk, [self._disk])
            finally:
                self.switch(on=False)
            self._disk.unmount(disk)
            self._disk.mount(disk, DISK_BYTES, MS_DIRSYNC)

    def take_snapshot(self, name: str) -> None:
        """Copy its disk; its clients must be suspended."""
        with self._lock:
            if self.exists:
                run("fsfreeze", "--freeze", self._run / "disk")
                try:
                    self._find_snapshot(name).copy_from(self._disk)
                finally:
                    run("fsfreeze", "--unfreeze", self._run / "disk")

    def roll_back(self, name: str) -> None:
        """Put that copy back; its clients must be stopped. A NAS that is newer than the snapshot stays as it is."""
        with self._lock:
            if (snapshot := self._find_snapshot(name)).image.exists():
                self.switch(on=False)
                self._disk.unmount(self._run / "disk")
                self._disk.copy_from(snapshot)
                self.switch(on=True)

    def _find_snapshot(self, name: str) -> GuestDisk:
        return GuestDisk(self._folder / "snapshots" / f"{name}.raw")

    def _create_disk(self) -> None:
        content = self._run / "content"
        for name, (owner, text) in OTHER_FILES.items():
            file = content / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
            for path in (file, *(content / folder for folder in Path(name).parents[:-1])):
                os.chown(path, owner, owner)
                path.chmod((0o755 if path.is_dir() else 0o644) & (0o777 if owner else 0o700))
        self._folder.mkdir(exist_ok=True)
        run("mke2fs", "-q", "-F", "-t", "ext4", "-d", content, self._disk.image, f"{DISK_BYTES // 1024}k")
        shutil.rmtree(content)

    def _start(self) -> None:
        settings, disk, config = json.loads(self._settings.read_text()), self._run / "disk", self._run / "ganesha.conf"
        if not disk.is_mount():
            self._disk.mount(disk, DISK_BYTES, MS_DIRSYNC)
        exports = VARIANTS[settings["variant"]]
        for name, (owner, _) in exports.items():
            os.chown(disk / name, owner, owner)
            (disk / name).chmod(0o755)
        config.write_text(render_config(exports))
        if self._network is None:
            self._network = network.create_namespace(LINK, BRIDGE, ADDRESS)
        enter = ("nsenter", f"--net=/proc/{os.getpid()}/fd/{self._network}", "--")
        alone = ("unshare", "--mount", "--pid", "--fork", "--kill-child")
        # It waits until it is in its cgroup, so that all its processes are.
        joined = f'until grep -q {self._cgroup.name}$ /proc/self/cgroup; do sleep 0.1; done; exec "$@"'
        boot = ("sh", "-c", read_script(__file__, "nas.sh", settings["system"], disk, POOL, config, self._roots))
        self._server = Child("nas", ["sh", "-c", joined, "-", *enter, *alone, *boot], adopt=self._adopt)
        self._server.start()
        self._writeback.enter_context(unsynced.writing_back(lambda: [disk]))
        poll("the NAS", lambda: ":2049 " in run(*enter, "ss", "-Hltn"), timeout_s=60, interval_s=0.1)
        network.set_link(LINK, up=True)

    def _adopt(self, pid: int) -> None:
        self._cgroup.join(pid, counted=True)
        self._cgroup.set_cpu_weight(CPU_UNITS)


def render_config(exports: dict[str, tuple[int, str]]) -> str:
    """Ganesha's configuration for one of VARIANTS."""
    return CONFIG + "".join(
        EXPORT.format(number=number, name=name, settings=text, anonymous=owner if "All_Squash" in text else 65534)
        for number, (name, (owner, text)) in enumerate(exports.items(), 1)
    )
