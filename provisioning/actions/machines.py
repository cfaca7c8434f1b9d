"""Creates the template and the virtual machines, and configures and starts them."""

import logging
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from posixpath import basename
from typing import Any
from urllib.parse import quote, unquote

import requests
from tenacity import Retrying, retry_if_exception, stop_after_attempt

from clients.proxmox import OFFLINE, ProxmoxClient, Vm
from clients.proxmox_transport import HypervisorError
from clients.reachability import is_responding
from clients.ssh import HostKeyChanged, Shell
from common.errors import ActionFailed, explain_request_error
from common.parallel import in_parallel
from environments.model import Environment, Machine
from environments.placement import choose_storage
from provisioning.action import Action
from provisioning.actions.hosts import DrivesShared, MachinesPlaced
from provisioning.target.disks import find_missing_disks, new_disk_parameters, parse_disks
from provisioning.target.host_proof import HostProofs
from provisioning.target.identity import format_identity

LOG = logging.getLogger(__name__)
BOOT_TIMEOUT_S = 180
# For the image's download, for a disk while all others are copied on the same hard disk, and for files that move there.
COPY_TIMEOUT_S = 1800
TEMPLATE_TAG, TEMPLATE_MARK = "haproof-template", "haproof template"
# SSH works before cloud-init has finished, which may still lock apt. Its exit code is not 0 after mere warnings.
CLOUD_INIT_TIMEOUT_S = 900
AWAIT_CLOUD_INIT = "! command -v cloud-init > /dev/null || cloud-init status --wait > /dev/null || true"
CLOUD_INIT_DONE = "! command -v cloud-init > /dev/null || ! cloud-init status | grep -q running"
DEFAULT_CPU_UNITS = 100  # of Proxmox VE, for a machine without the setting
REMOVED_TAG = "haproof-removed"  # set besides the target's tag on machines that were removed from the file
DISCARD = "discard=on"  # without it, QEMU ignores trims, and a thin disk never returns the space of deleted files
# On directories and NFS, Proxmox VE gives `qemu-img resize` 10 s (pve-storage, Plugin.pm).
RESIZE_ATTEMPTS, RESIZE_TIMED_OUT = 3, "got timeout"


def find_conflicts(environment: Environment, machines: Iterable[Machine], vms: dict[int, Vm]) -> list[str]:
    """VM ids that belong to other machines, and machines of this target with other ids."""
    conflicts = []
    ours = {vm.name: vm for vm in vms.values() if environment.tag in vm.tags}
    for machine in machines:
        holder = vms.get(machine.vmid)
        if holder and holder.status == OFFLINE:
            conflicts.append(f"the host {holder.host} of {machine.name} (VM {machine.vmid}) is offline")
        elif holder and not holder.on_node:
            conflicts.append(f"VM {machine.vmid}, meant for {machine.name}, is a container or on another node")
        elif holder and (holder.name != machine.name or not holder.tags & {environment.tag, environment.former_tag}):
            conflicts.append(
                f"VM {machine.vmid}, meant for {machine.name}, is “{holder.name}” "
                f"with the tags {', '.join(sorted(holder.tags)) or 'none'} instead of {environment.tag}"
            )
        namesake = ours.get(machine.name)
        if namesake and namesake.vmid != machine.vmid:
            conflicts.append(f"{machine.name} of this target is VM {namesake.vmid}, not {machine.vmid}")
    template = environment.hypervisor.template
    holder = vms.get(template.vmid)
    if holder and holder.status != OFFLINE and (holder.name != template.name or TEMPLATE_TAG not in holder.tags):
        conflicts.append(f"VM {template.vmid}, meant for the template {template.name}, is “{holder.name}”")
    return conflicts


def format_name_servers(environment: Environment, machine: Machine) -> str:
    """The declared name servers of `machine`, as a parameter of the API; empty if it gets those of its host."""
    return " ".join(map(str, environment.networks[next(iter(machine.addresses))].nameservers))


def desired_config(environment: Environment, machine: Machine, public_key: str) -> dict[str, str]:
    """The declared configuration of `machine`, as parameters of the API, without MAC addresses."""
    config = {
        "cores": str(machine.cores),
        "memory": str(machine.memory_mib),
        "cpuunits": str(machine.cpu_units or DEFAULT_CPU_UNITS),
        "onboot": "1",
        "ciupgrade": "0",  # with an upgrade, cloud-init would lock apt on a new machine for minutes
        "agent": "1",
        "tags": environment.tag,
        "description": format_identity(environment.identity),
        "ciuser": environment.ssh.user,
        "sshkeys": quote(public_key.strip() + "\n", safe=""),
    }
    if servers := format_name_servers(environment, machine):
        config["nameserver"] = servers
    for index, (name, interface) in enumerate(zip(machine.addresses, environment.interfaces(machine), strict=True)):
        network = environment.networks[name]
        config[f"net{index}"] = f"virtio,bridge={network.bridge}"
        gateway = f",gw={network.gateway}" if index == 0 and network.gateway else ""
        config[f"ipconfig{index}"] = f"ip={interface}{gateway}"
    return config


def config_changes(actual: dict[str, Any], desired: dict[str, str]) -> dict[str, str]:
    """Those of `desired` that differ from `actual`; network cards keep their MAC address.

    An empty value means that the option must be deleted.
    """
    changes = {"nameserver": ""} if "nameserver" in actual.keys() - desired.keys() else {}
    for key, wanted in desired.items():
        have = str(actual.get(key, DEFAULT_CPU_UNITS if key == "cpuunits" else ""))
        if key == "tags":
            tags = set(re.split(r"[;, ]+", have)) - {""}
            if wanted not in tags or tags & {TEMPLATE_TAG, REMOVED_TAG}:
                changes[key] = ";".join(sorted((tags | {wanted}) - {TEMPLATE_TAG, REMOVED_TAG}))
        elif key == "description":
            if wanted not in have.splitlines():
                changes[key] = f"{wanted}\n{have}".strip()  # keep notes of users
        elif key == "sshkeys":
            if unquote(have).strip() != unquote(wanted).strip():
                changes[key] = wanted
        elif key.startswith("net"):
            mac = re.search(r"virtio=([0-9A-Fa-f:]{17})", have)
            bridge = re.search(r"bridge=([^,]+)", have)
            if not mac or not bridge or bridge[1] != wanted.partition("bridge=")[2]:
                changes[key] = wanted.replace("virtio,", f"virtio={mac[1]},") if mac else wanted
        elif key == "agent":
            if have.split(",", maxsplit=1)[0].removeprefix("enabled=") != wanted:
                changes[key] = wanted
        elif have != wanted:
            changes[key] = wanted
    return changes


def size_gib(drive: str) -> float:
    """The size in a drive's value such as `local-lvm:vm-1-disk-0,size=20G`; 0 if it has none."""
    size = re.search(r"size=(\d+)([MGT])", drive)
    return int(size[1]) * {"M": 1 / 1024, "G": 1, "T": 1024}[size[2]] if size else 0


def find_small_disks(machine: Machine, config: Mapping[str, Any]) -> dict[str, int]:
    """The disks that are smaller than declared: the declared size in GiB, by a key such as `scsi0`."""
    keys = {"scsi0": machine.disk_gib} | {
        key: machine.disks_gib[directory]
        for directory, key in parse_disks(config).items()
        if directory in machine.disks_gib
    }
    return {key: gib for key, gib in keys.items() if size_gib(str(config.get(key, ""))) < gib}


def find_checksum(listing: str, filename: str) -> str:
    """The digest of `filename` in a SHA512SUMS-style `listing`; raises KeyError."""
    for line in listing.splitlines():
        digest, _, name = line.partition(" ")
        if name.strip().lstrip("*") == filename:
            return digest
    raise KeyError(filename)


@dataclass(frozen=True)
class MachineContext:
    """The machines to build, and the connections to them; shared by the actions of this module."""

    environment: Environment
    machines: tuple[Machine, ...]
    hypervisor: ProxmoxClient
    shell: Shell

    @property
    def proofs(self) -> HostProofs:
        """How new machines prove their identity."""
        return HostProofs(self.shell.state.folder / "new-machines")

    def find_existing_vms(self) -> dict[str, Vm]:
        """The environment's machines that exist, by name; raises ActionFailed if other machines have their VM ids."""
        vms = list_vms(self.environment, self.machines, self.hypervisor)
        if found := find_conflicts(self.environment, self.machines, vms):
            raise ActionFailed(
                f"VM ids or names on {self.environment.hypervisor.api_url} are in use; nothing was changed: "
                + "; ".join(found)
                + "; choose other ids or names in the environment file, or remove those machines yourself"
            )
        wanted = {machine.vmid for machine in self.machines}
        return {vm.name: vm for vm in vms.values() if vm.vmid in wanted}


def list_vms(environment: Environment, machines: Iterable[Machine], hypervisor: ProxmoxClient) -> dict[int, Vm]:
    """All VMs by id, when those of `machines` and the template are no longer being created.

    One whose tag is missing, such as an interrupted clone, is recognised by its description. It has the tag in the
    result, but not on the hypervisor.
    """
    vms, template = hypervisor.vms(), environment.hypervisor.template

    def has(vmid: int, mark: str) -> bool:
        return mark in str(hypervisor.config(vmid).get("description", "")).splitlines()

    marks = {machine.vmid: (environment.tag, format_identity(environment.identity)) for machine in machines}
    marks[template.vmid] = (TEMPLATE_TAG, TEMPLATE_MARK)
    if unfinished := [vmid for vmid in marks if vmid in vms and vms[vmid].lock in ("clone", "create")]:
        # From an interrupted run. Until its first disk is copied, a clone has neither name nor description.
        LOG.warning("waiting until Proxmox VE has created VM %s", ", ".join(map(str, unfinished)))
        for vmid in (template.vmid, *unfinished):
            hypervisor.wait_for_creation_tasks(vmid)
        vms = hypervisor.vms()
    for vmid, (tag, mark) in marks.items():
        vm = vms.get(vmid)
        if vm and vm.on_node and tag not in vm.tags and has(vmid, mark):
            vms[vmid] = replace(vm, tags=vm.tags | {tag})
    return vms


@dataclass(frozen=True)
class TemplateMade:
    """Creates the template from Debian's cloud image."""

    context: MachineContext
    name: str = "template"

    def pending(self) -> Sequence[str]:
        """One line if the template is missing or unfinished; raises ActionFailed if its VM id is in use."""
        self.context.find_existing_vms()
        template = self.context.environment.hypervisor.template
        vm = self.context.hypervisor.vms().get(template.vmid)
        if vm and (vm.template or vm.status == OFFLINE):  # of a host that is down, only ids and tags are known
            return []
        return [f"create template {template.vmid} {template.name} from {template.image_url}"]

    def apply(self) -> None:
        """Let the hypervisor download, verify and import the image, and convert the new VM to a template."""
        hypervisor, description = self.context.hypervisor, self.context.environment.hypervisor
        template = description.template
        if template.vmid in hypervisor.vms():
            # From an interrupted run: its name and tag were checked (see `find_conflicts`), but it is no template yet.
            hypervisor.task("delete", f"qemu/{template.vmid}")
        volume = self._image()
        hypervisor.task(
            "post",
            "qemu",
            timeout_s=COPY_TIMEOUT_S,
            vmid=template.vmid,
            pool=description.pool,
            name=template.name,
            description=TEMPLATE_MARK,
            ostype="l26",
            cores=1,
            memory=1024,
            agent="1",
            scsihw="virtio-scsi-pci",
            cpu="x86-64-v2-AES",  # the API's default, kvm64, has neither AES nor SSE4
            scsi0=f"{description.storage}:0,import-from={volume},{DISCARD}",
            scsi1=f"{description.storage}:cloudinit",  # Debian's cloud kernel has no driver for SATA drives
            boot="order=scsi0",
            serial0="socket",
            net0=f"virtio,bridge={next(iter(self.context.environment.networks.values())).bridge}",
        )
        # Not above: with rights on the pool only, the token can set tags only when the VM exists.
        hypervisor.call("put", f"qemu/{template.vmid}/config", tags=TEMPLATE_TAG)
        hypervisor.task("post", f"qemu/{template.vmid}/template")

    def has_image(self) -> bool:
        """Whether the import storage has the cloud image; raises HypervisorError."""
        description = self.context.environment.hypervisor
        content = self.context.hypervisor.call("get", f"storage/{description.import_storage}/content")
        return any(row["volid"].endswith(f":import/{basename(str(description.template.image_url))}") for row in content)

    def _image(self) -> str:
        """The volume id of the image in the import storage; downloads it if it is missing."""
        hypervisor, description = self.context.hypervisor, self.context.environment.hypervisor
        url = str(description.template.image_url)
        filename = basename(url)
        volume = f"{description.import_storage}:import/{filename}"
        if self.has_image():
            return volume
        kind, _, value = description.template.image_checksum.partition(":")
        if kind == "url":
            kind, value = "sha512", published_checksum(value, filename)
        parameters = {"content": "import", "filename": filename, "url": url, "checksum": value}
        hypervisor.task(
            "post",
            f"storage/{description.import_storage}/download-url",
            timeout_s=COPY_TIMEOUT_S,
            **parameters,
            **{"checksum-algorithm": kind},
        )
        return volume


def published_checksum(url: str, filename: str) -> str:
    """Download the digest of `filename` from `url`; raises ActionFailed."""
    try:
        reply = requests.get(url, timeout=30)
        reply.raise_for_status()
        return find_checksum(reply.text, filename)
    except requests.RequestException as error:
        raise ActionFailed(
            f"the image's checksums cannot be read from {url}: {explain_request_error(error)}"
        ) from error
    except KeyError as error:
        raise ActionFailed(f"{url} lists no checksum for {filename}; check hypervisor.template.image_url") from error


@dataclass(frozen=True)
class MachinesCloned:
    """Clones missing machines from the template."""

    context: MachineContext
    name: str = "machines cloned"

    def _missing(self) -> list[Machine]:
        existing = self.context.find_existing_vms()
        return [machine for machine in self.context.machines if machine.name not in existing]

    def pending(self) -> Sequence[str]:
        """A line for each machine that does not exist."""
        return [f"clone {machine.name} (VM {machine.vmid})" for machine in self._missing()]

    def apply(self) -> None:
        """Clone the missing machines in parallel, and tag each one."""
        missing = self._missing()
        for machine in missing:
            # Before the clone, so that an interrupted run leaves no host key of the former machine.
            self.context.shell.forget(machine)
        in_parallel(missing, self._clone)

    def _clone(self, machine: Machine) -> None:
        environment, hypervisor = self.context.environment, self.context.hypervisor
        template = environment.hypervisor.template.vmid
        hypervisor.task(
            "post",
            f"qemu/{template}/clone",
            timeout_s=COPY_TIMEOUT_S,
            newid=machine.vmid,
            pool=environment.hypervisor.pool,
            name=machine.name,
            description=format_identity(environment.identity),
            full=1,
            storage=choose_storage(environment, machine),
        )
        hypervisor.call("put", f"qemu/{machine.vmid}/config", tags=environment.tag)


@dataclass(frozen=True)
class MachineChanges:
    """Differences between a machine and its declaration: settings, missing disks, and disks that are too small.

    `missing` has sizes in GiB by directory, `grown` has them by the key of the disk. `is_new` means that the machine
    was never configured.
    """

    machine: Machine
    settings: dict[str, str]
    missing: dict[str, int]
    grown: dict[str, int]
    is_new: bool = False

    @property
    def lines(self) -> list[str]:
        """The plan lines: names of settings, without values."""
        name = self.machine.name
        return [
            *([f"set {', '.join(sorted(self.settings))} of {name}"] if self.settings else []),
            *(f"add a disk of {gib} GiB for {directory} to {name}" for directory, gib in self.missing.items()),
            *(f"grow the disk {key} of {name} to {gib} GiB" for key, gib in self.grown.items()),
        ]


@dataclass(frozen=True)
class MachinesConfigured:
    """Sets the declared cores, CPU units, memory, disk size, networks and cloud-init settings of machines."""

    context: MachineContext
    name: str = "machines configured"

    def _changes(self) -> list[MachineChanges]:
        existing, key = self.context.find_existing_vms(), self.context.shell.public_key()
        all_changes = []
        for machine in self.context.machines:
            actual = self.context.hypervisor.config(machine.vmid) if machine.name in existing else {}
            desired = desired_config(self.context.environment, machine, key)
            if "ipconfig0" in actual:
                # An existing machine keeps its networks, and `target.edits` rejects such edits: the bridge would change
                # at once, but the address only at the next boot.
                desired = {name: value for name, value in desired.items() if not name.startswith(("net", "ipconfig"))}
            settings = config_changes(actual, desired)
            missing, grown = find_missing_disks(machine, actual), find_small_disks(machine, actual)
            all_changes.append(MachineChanges(machine, settings, missing, grown, "ipconfig0" not in actual))
        return [changes for changes in all_changes if changes.lines]

    def pending(self) -> Sequence[str]:
        """A line for each machine with other settings, and for each disk that is missing or too small."""
        return [line for changes in self._changes() for line in changes.lines]

    def apply(self) -> None:
        """Write the settings, and add and grow disks; disks never shrink."""
        all_changes = self._changes()
        in_parallel(all_changes, self._write)
        # One at a time: several can exceed their timeout (bpg/terraform-provider-proxmox#868).
        for changes in all_changes:
            for key, gib in changes.grown.items():
                self._grow(changes.machine, key, gib)

    def _write(self, changes: MachineChanges) -> None:
        hypervisor, machine = self.context.hypervisor, changes.machine
        if changes.settings:
            # A new machine proves its identity with this password hash (see `HostProofs`). It is created here, not in
            # `_changes`: after a mere plan, this computer must not expect a proof from a machine that another one may
            # build.
            proof = {"cipassword": self.context.proofs.create_hash(machine)} if changes.is_new else {}
            settings = {key: value for key, value in changes.settings.items() if value}
            if deleted := changes.settings.keys() - settings.keys():
                settings["delete"] = ",".join(deleted)
            root = str(hypervisor.config(machine.vmid).get("scsi0", "")) if changes.is_new else ""
            if root and "discard=" not in root:  # the template is that of an earlier version
                settings["scsi0"] = f"{root},{DISCARD}"
            hypervisor.call("put", f"qemu/{machine.vmid}/config", **settings, **proof)
        if changes.missing:
            storage = choose_storage(self.context.environment, machine)
            parameters = new_disk_parameters(machine, hypervisor.config(machine.vmid), storage)
            # Not a PUT, which is retried after a lost connection: that would replace the new disks.
            hypervisor.task("post", f"qemu/{machine.vmid}/config", **parameters)

    def _grow(self, machine: Machine, key: str, gib: int) -> None:
        hypervisor = self.context.hypervisor
        retrying = Retrying(
            stop=stop_after_attempt(RESIZE_ATTEMPTS),
            retry=retry_if_exception(lambda error: RESIZE_TIMED_OUT in str(error)),
            reraise=True,
        )
        try:
            retrying(hypervisor.task, "put", f"qemu/{machine.vmid}/resize", disk=key, size=f"{gib}G")
        except HypervisorError as error:
            if RESIZE_TIMED_OUT not in str(error):
                raise
            storage = str(hypervisor.config(machine.vmid)[key]).partition(":")[0]
            raise HypervisorError(
                f"{error}\n  the storage {storage} is too slow or too busy; build again when it is idle\n"
                f"  large qcow2 files grow faster after: pvesm set {storage} --preallocation off",
                machine=machine.name,
            ) from error
        # If the file has grown in an attempt that timed out, the next one succeeds, and does not record the size.
        # Proxmox VE reads it from the storage whenever the drive is set.
        if size_gib(drive := str(hypervisor.config(machine.vmid)[key])) < gib:
            hypervisor.call("put", f"qemu/{machine.vmid}/config", **{key: re.sub(r",size=[^,]*", "", drive)})


@dataclass(frozen=True)
class MachinesRunning:
    """Starts machines."""

    context: MachineContext
    name: str = "machines running"

    def _halted(self) -> list[tuple[Machine, str]]:
        """The machines that do not run, with their state."""
        existing = self.context.find_existing_vms()
        states = {name: vm.status for name, vm in existing.items()}
        halted = ((machine, states.get(machine.name, "stopped")) for machine in self.context.machines)
        return [(machine, state) for machine, state in halted if state != "running"]

    def pending(self) -> Sequence[str]:
        """A line for each stopped or paused machine."""
        return [f"{'start' if state == 'stopped' else 'resume'} {machine.name}" for machine, state in self._halted()]

    def apply(self) -> None:
        """Start stopped machines and resume paused ones."""
        in_parallel(self._halted(), lambda halted: self._start_or_resume(*halted))

    def _start_or_resume(self, machine: Machine, state: str) -> None:
        if state != "stopped":
            self.context.hypervisor.resume(machine.vmid)
            return
        address = str(self.context.environment.address(machine))
        if is_responding(address):
            raise ActionFailed(
                f"another host responds at {address}, although {machine.name} is off; free the address, or choose "
                "another one",
                machine=machine.name,
            )
        self.context.hypervisor.start(machine.vmid)


@dataclass(frozen=True)
class MachinesReachable:
    """Waits for SSH and cloud-init on all machines; pins the host keys of new ones, which must prove their identity."""

    context: MachineContext
    name: str = "machines reachable"

    def _find_unready(self) -> list[Machine]:
        existing = self.context.find_existing_vms()
        ready = []

        def check_machine(machine: Machine) -> None:
            is_running = machine.name in existing and existing[machine.name].status == "running"
            if is_running and not self.context.proofs.is_pending(machine):
                with suppress(ActionFailed):
                    self.context.shell.check(machine, CLOUD_INIT_DONE, timeout_s=10)
                    ready.append(machine)

        in_parallel(self.context.machines, check_machine)
        return [machine for machine in self.context.machines if machine not in ready]

    def pending(self) -> Sequence[str]:
        """A line for each machine without SSH, or whose cloud-init still runs."""
        return [f"wait for SSH on {machine.name}" for machine in self._find_unready()]

    def apply(self) -> None:
        """Wait; raises ActionFailed, immediately if a host key has changed or a new machine is not genuine."""

        def await_machine(machine: Machine) -> None:
            try:
                self.context.shell.wait(machine, BOOT_TIMEOUT_S)
            except ActionFailed as error:
                address = str(self.context.environment.address(machine))
                if not self.context.proofs.is_pending(machine) or not is_responding(address):
                    raise
                self._repeat_first_boot(machine, has_new_keys=isinstance(error, HostKeyChanged))
            self.context.shell.check(machine, AWAIT_CLOUD_INIT, timeout_s=CLOUD_INIT_TIMEOUT_S)
            self.context.proofs.check(self.context.shell, machine)

        in_parallel(self._find_unready(), await_machine)

    def _repeat_first_boot(self, machine: Machine, *, has_new_keys: bool) -> None:
        """Get SSH to a machine that has not proven its identity yet; raises ActionFailed.

        A power cut during its first boot may have lost its host keys, or left them and its user's key empty. cloud-init
        writes them only for a new instance, which another password hash makes it.
        """
        context = self.context
        context.shell.forget(machine)
        if not has_new_keys:
            LOG.warning("SSH does not work on the new machine %s: its first boot is repeated", machine.name)
            context.hypervisor.call("put", f"qemu/{machine.vmid}/config", cipassword=context.proofs.renew_hash(machine))
            context.hypervisor.reboot(machine.vmid)
        context.shell.wait(machine, BOOT_TIMEOUT_S)


def list_creation_actions(context: MachineContext) -> tuple[Action, ...]:
    """The actions that create machines from the template, in order; afterwards SSH works."""
    # A clone with local disks can only be made on the template's host, so it moves before it gets more of them.
    placing = context.environment, context.machines, context.hypervisor
    return (
        MachinesCloned(context),
        *((MachinesPlaced(*placing), DrivesShared(*placing)) if context.environment.hypervisor.hosts else ()),
        MachinesConfigured(context),
        MachinesRunning(context),
        MachinesReachable(context),
    )
