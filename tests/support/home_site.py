"""A site that haproof did not build: three VMs of the lab, set up by the script and the manifests in `homelab/`.

Nothing here uses haproof's provisioning. The calling thread must be in the lab's network.
"""

import secrets
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

from proxmoxer import ProxmoxAPI

from common.poll import poll

NAME = "home"
MIRROR, VIRTUAL_ADDRESS = "172.31.0.1", "172.31.0.50"
NODES = {"node1": "172.31.0.51", "node2": "172.31.0.52", "node3": "172.31.0.53"}
VMIDS = {name: vmid for vmid, name in enumerate(NODES, 501)}
FIRST = "node1"
IMAGE = "debian-12-genericcloud-amd64.raw"
SCRIPTS = Path(__file__).with_name("homelab")
STEP_TIMEOUT_S = 1200


@dataclass(frozen=True)
class HomeSite:
    """`lab` is the folder with the lab's token, CA and SSH key; the owner's files are in `folder`."""

    lab: Path
    folder: Path

    @property
    def host(self):
        """The API of the Proxmox VE node."""
        token, ca = (self.lab / "api-token").read_text().strip(), str(self.lab / "pve-root-ca.pem")
        api = ProxmoxAPI(MIRROR, user="haproof@pve", token_name="haproof", token_value=token, verify_ssl=ca, timeout=60)
        return api.nodes("pve")

    @property
    def health_command(self):
        """A shell command that asks Galera and GlusterFS, which Kubernetes cannot see."""
        return " && ".join(shlex.join(self._build_ssh(node, "sh /root/node.sh check_stores")) for node in NODES)

    def _build_ssh(self, node, command):
        options = ("BatchMode=yes", "StrictHostKeyChecking=accept-new", f"UserKnownHostsFile={self.folder}/known_hosts")
        login = ["ssh", "-F", "none", "-i", f"{self.lab}/id_ed25519", *(f"-o{one}" for one in options)]
        return [*login, f"debian@{NODES[node]}", shlex.join(["sudo", "sh", "-c", command])]

    def ssh(self, node, command, stdin=b""):
        """Run a command as root, and return the finished process."""
        words = self._build_ssh(node, command)
        return subprocess.run(words, input=stdin, capture_output=True, timeout=STEP_TIMEOUT_S, check=False)

    def check(self, node, command, stdin=b""):
        """As `ssh`, but return the output; the command must succeed."""
        done = self.ssh(node, command, stdin)
        assert done.returncode == 0, f"{node}: {command}: {(done.stdout + done.stderr).decode()[-2000:]}"
        return done.stdout.decode()

    def run_step(self, step, *nodes):
        """Run a step of node.sh on these nodes at once."""
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: self.check(node, f"sh /root/node.sh {step}"), nodes))

    def build(self):
        """Create the machines and the site, and fetch the kubeconfig and the author's password."""
        self.create_machines()
        self.write_settings()
        self.copy_files()
        self.run_step("install_packages", *NODES)
        self.run_step("configure", *NODES)
        for node in NODES:
            self.run_step("start_database", node)
        self.run_step("create_volume", FIRST)
        self.run_step("mount_volume", *NODES)
        for node in NODES:
            self.run_step("start_kubernetes", node)
        self.run_step("deploy_site", FIRST)
        self.run_step("install_wordpress", FIRST)
        for path in ("/root/application-password", "/etc/kubernetes/admin.conf"):
            (self.folder / Path(path).name).write_text(self.check(FIRST, f"cat {path}"))

    def create_machines(self):
        host, url = self.host, f"http://{MIRROR}/images/{IMAGE}"
        self._await(host.storage("local")("download-url").post(content="import", filename=IMAGE, url=url))
        key = subprocess.check_output(["ssh-keygen", "-y", "-f", self.lab / "id_ed25519"], text=True)
        for name, vmid in VMIDS.items():
            created = host.qemu.post(
                vmid=vmid,
                name=name,
                pool="haproof",
                cores=2,
                memory=4096,
                scsi0=f"local-lvm:0,import-from=local:import/{IMAGE}",
                scsi1="local-lvm:cloudinit",
                boot="order=scsi0",
                net0="virtio,bridge=vmbr1",
                ipconfig0=f"ip={NODES[name]}/24,gw={MIRROR}",
                ciuser="debian",
                ciupgrade=0,
                sshkeys=quote(key, safe=""),
            )
            self._await(created)
            host.qemu(vmid).config.put(tags=f"haproof-{NAME}")
            self._await(host.qemu(vmid).resize.put(disk="scsi0", size="12G"))
            self._await(host.qemu(vmid).status.start.post())
        for name in NODES:
            poll(f"SSH of {name}", lambda name=name: not self.ssh(name, "true").returncode, timeout_s=300, interval_s=2)

    def _await(self, upid):
        def read_end():
            return self.host.tasks(upid).status.get().get("exitstatus")

        assert poll(upid, read_end, timeout_s=STEP_TIMEOUT_S, interval_s=0.5) == "OK"

    def write_settings(self):
        """The settings of node.sh, and the site's certificate."""
        settings = {
            "MIRROR": MIRROR,
            "VIRTUAL_ADDRESS": VIRTUAL_ADDRESS,
            "NODES": " ".join(NODES.values()),
            "DATABASE_PASSWORD": secrets.token_hex(16),
            "TOKEN": f"{secrets.token_hex(3)}.{secrets.token_hex(8)}",
            "CERTIFICATE_KEY": secrets.token_hex(32),
        }
        (self.folder / "settings").write_text("".join(f"{key}='{value}'\n" for key, value in settings.items()))
        command = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout site.key -out site.crt "
            f"-subj /CN={NAME} -addext subjectAltName=IP:{VIRTUAL_ADDRESS}"
        )
        subprocess.run(command.split(), cwd=self.folder, capture_output=True, check=True)

    def copy_files(self):
        files = ["-C", SCRIPTS, ".", "-C", self.folder, "settings", "site.crt", "site.key"]
        archive = subprocess.check_output(["tar", "-c", *files])
        for node in NODES:
            self.check(node, "tar -x --no-overwrite-dir -C /root", archive)
