"""The lock of a target, for every user and every machine that can reach its Proxmox VE.

It is a line in the description of one of the target's machines. It names its holder and when it expires, by the clock
of the hypervisor. The holder renews it; after a run that was killed, it expires. `State.locked` comes first: it locks
out runs with the same state folder, also before the first machine exists.
"""

import json
import logging
import os
import re
import signal
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any

from clients.local_state import EnvironmentLocked, LockHolder
from clients.proxmox import ProxmoxClient, select_tagged_vms
from clients.proxmox_transport import PARSE_ERRORS, HypervisorError, RetryPolicy
from common.background import repeating
from environments.model import Environment

LOG = logging.getLogger(__name__)
EXPIRY_S, RENEWAL_S, RETRY_S = 180, 60, 10
BACKGROUND = RetryPolicy(response_timeout_s=10, retry_timeout_s=0)
ATTEMPTS = 10  # to write a description while other clients change it
READERS = 5  # connections at once
PREFIX = "haproof lock "
# qemu-server: "checksum missmatch (file change by other user?)"; pve-common: "file changed by other user? Try again."
CHANGED = re.compile(r"changed? by other user")
DENIED = "Permission check failed"  # as for a read-only token, with which you can test a target but not build it
Configs = Mapping[int, Mapping[str, Any]]


def read_configs(environment: Environment, hypervisor: ProxmoxClient) -> Configs:
    """The configurations of the target's machines by VM id, also of machines that were removed from the file.

    Raises HypervisorError.
    """
    vmids = sorted(
        vm.vmid for vm in select_tagged_vms(environment, hypervisor.vms()).values() if vm.on_node and not vm.template
    )
    with ThreadPoolExecutor(READERS) as pool:
        return dict(zip(vmids, pool.map(hypervisor.config, vmids), strict=True))


def holder_in(config: Mapping[str, Any], now_s: int | None = None) -> LockHolder | None:
    """The holder of a lock in a VM's description; with `now_s`, of one that has not expired."""
    for line in str(config.get("description", "")).splitlines():
        if line.startswith(PREFIX):
            with suppress(*PARSE_ERRORS):  # people may edit a description
                known = json.loads(line.removeprefix(PREFIX))
                left_s = known.pop("expires_s") - (now_s or 0)
                if now_s is None or 0 < left_s <= EXPIRY_S:  # more is left only after the clock was set back
                    return LockHolder(**known)
    return None


def read_holder(environment: Environment, hypervisor: ProxmoxClient) -> LockHolder | None:
    """The run that has locked the target, if any; raises HypervisorError."""
    now_s = hypervisor.time_s()
    holders = (holder_in(config, now_s) for config in read_configs(environment, hypervisor).values())
    return next(filter(None, holders), None)


def edit_description(hypervisor: ProxmoxClient, vmid: int, edit: Callable[[Sequence[str]], Sequence[str]]) -> None:
    """Change the lines of a VM's description, and lose no change by another client; raises HypervisorError."""
    for _ in range(ATTEMPTS):
        config = hypervisor.config(vmid)
        if _write_description(hypervisor, vmid, config, edit(str(config.get("description", "")).splitlines())):
            return
    raise HypervisorError(f"the description of VM {vmid} keeps changing; run this again")


def _write_description(hypervisor: ProxmoxClient, vmid: int, config: Mapping[str, Any], lines: Sequence[str]) -> bool:
    try:
        hypervisor.call("put", f"qemu/{vmid}/config", description="\n".join(lines), digest=config["digest"])
    except HypervisorError as error:
        if CHANGED.search(str(error)):
            return False
        raise
    return True


@dataclass(frozen=True)
class TargetLock:
    """The lock of a target for one run, which has its state folder's lock already."""

    environment: Environment
    holder: LockHolder

    @contextmanager
    def held(self, *, writes: bool = True, force: bool = False) -> Iterator[bool]:
        """Take the lock and renew it until the end; without `writes`, only check that no other run has it.

        Raises EnvironmentLocked if another run has it, and HypervisorError. If another run takes it later, because this
        one did not renew it in time (as on a computer that was asleep), this process gets SIGINT.
        With `force`, the run goes on without the lock, if it must, and gets no error and no SIGINT. Yields False if
        another run has the lock, else True. If the token may not write the lock, only logs a warning.
        """
        settings, alone, renewal_s = self.environment.hypervisor, True, RETRY_S
        try:
            if self.take(ProxmoxClient(settings, BACKGROUND if force else None), writes=writes):
                renewal_s = RENEWAL_S
        except EnvironmentLocked:
            if not force:
                raise
            alone = False
        except HypervisorError as error:
            if DENIED in str(error):
                LOG.warning(
                    "other runs can use this target at the same time, because its lock cannot be written: %s", error
                )
                writes = False
            elif not force:
                raise
        if not writes:
            yield alone
            return
        if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
            # Shells start programs in the background like that, and then a lost lock could not stop this one.
            signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            with repeating(partial(self._renew, force=force), renewal_s, "lock"):
                yield alone
        finally:
            with suppress(HypervisorError):  # it expires
                self.release(ProxmoxClient(settings, BACKGROUND))

    def take(self, hypervisor: ProxmoxClient, *, writes: bool = True) -> bool:
        """Write the lock, new or renewed; False where the target has no machine yet.

        Raises EnvironmentLocked and HypervisorError.

        All machines are read, for the first one may be new or may have been deleted since another run wrote its lock.
        """
        for _ in range(ATTEMPTS):
            now_s, configs = hypervisor.time_s(), read_configs(self.environment, hypervisor)
            for holder in (holder_in(config, now_s) for config in configs.values()):
                # This run has locked its own lock file: an earlier holder of the same file was killed.
                if holder and holder.lock_file != self.holder.lock_file:
                    raise EnvironmentLocked(
                        f"this target is in use by {holder}; wait until that run ends. If it was killed, its lock "
                        f"expires within {EXPIRY_S // 60} minutes"
                    )
            if not configs or not writes:
                return bool(configs)
            line = PREFIX + json.dumps({**asdict(self.holder), "expires_s": now_s + EXPIRY_S})
            vmid = min(configs)
            if self._write(hypervisor, vmid, configs[vmid], line):
                return True
        raise HypervisorError(
            f"the lock cannot be written to the description of VM {vmid}, which keeps changing; run this again"
        )

    def release(self, hypervisor: ProxmoxClient) -> None:
        """Remove the lock where it is this run's; raises HypervisorError."""
        for _ in range(ATTEMPTS):
            configs = read_configs(self.environment, hypervisor)
            own = {
                vmid: config
                for vmid, config in configs.items()
                if (holder := holder_in(config)) and holder.lock_file == self.holder.lock_file
            }
            if all(self._write(hypervisor, vmid, config) for vmid, config in own.items()):
                return

    def _write(self, hypervisor: ProxmoxClient, vmid: int, config: Mapping[str, Any], *lock: str) -> bool:
        """Write the line `lock` to a description, in place of any former one; without `lock`, only remove that.

        Returns False if another client has changed the configuration since it was read.
        """
        notes = [line for line in str(config.get("description", "")).splitlines() if not line.startswith(PREFIX)]
        return _write_description(hypervisor, vmid, config, [*notes, *lock])

    def _renew(self, ended: threading.Event, *, force: bool) -> float | None:
        try:
            if self.take(ProxmoxClient(self.environment.hypervisor, BACKGROUND)):
                return RENEWAL_S
        except HypervisorError as error:
            LOG.info("the lock is not renewed: %s", error)
        except EnvironmentLocked as error:
            if not force and not ended.is_set():
                LOG.error("this run has lost its lock and stops: %s", error)
                os.kill(os.getpid(), signal.SIGINT)
                return None
        return RETRY_S
