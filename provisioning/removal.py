"""`haproof remove`: delete everything that builds of an environment created."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

import typer
from rich.console import Console

from clients.cloudflare import Account, find_named
from clients.local_state import State
from clients.proxmox import OFFLINE, ProxmoxClient, Vm, select_tagged_vms
from clients.proxmox_ha import HaManager
from clients.public_name import forget_record
from common.errors import ActionFailed
from common.options import Confirm, Env
from common.parallel import in_parallel
from common.poll import DeadlineExceeded, NotYet, poll
from environments.model import Environment
from provisioning.actions.machines import TEMPLATE_TAG, list_vms
from provisioning.backup.machines import MachineBackupsDeclared
from provisioning.edge.forms import FormsClosed
from provisioning.edge.publish import AccessDeclared, build_people_policy, build_suite_policy
from provisioning.nas.place import Place
from provisioning.session import Session, open_session
from provisioning.target.identity import hash_placement
from provisioning.target.survey import Survey

DISCONNECTED_TIMEOUT_S, READ_TIMEOUT_S = 120, 10


@dataclass(frozen=True)
class Removal:
    """One or more objects, and a function that deletes them."""

    line: str
    delete: Callable[[], None]


def list_removals(session: Session) -> list[Removal]:
    """All objects with the target's id, in the order of deletion: first the DNS record, last the objects of Access.

    Raises ActionFailed and HypervisorError.
    """
    environment, hypervisor = session.environment, session.hypervisor
    account = Account(environment) if environment.edge else None
    return [
        *(_dns_records(account) if account else ()),
        *_backup_job(environment, hypervisor),
        *_machines(environment, hypervisor),
        *_host_lists(environment, hypervisor),
        *(_tunnel(account) if account else ()),
        *(_access(account, session.state) if account else ()),
    ]


def describe_kept_files(session: Session) -> str:
    """The folder on the NAS, which no removal touches; empty without one."""
    environment = session.environment
    if not environment.nfs.server:
        return ""
    survey = Survey(environment, session.hypervisor, replace(session.shell, limit_s=READ_TIMEOUT_S))
    with suppress(ActionFailed):
        survey.read()
    place = Place.parse(next(iter(survey.recorded("files")), ""))
    unknown = f"a folder haproof-{environment.name}-* of {environment.nfs.server}:{environment.nfs.path}"
    return f"the site's files stay in {place.parent if place else unknown}"


def _backup_job(environment: Environment, hypervisor: ProxmoxClient) -> Iterator[Removal]:
    # The action of a build deletes the job if the environment does not declare it.
    undeclared = MachineBackupsDeclared(environment.model_copy(update={"machine_backups": None}), hypervisor)
    for line in undeclared.pending():
        yield Removal(line.removeprefix("delete the "), undeclared.apply)


def _machines(environment: Environment, hypervisor: ProxmoxClient) -> Iterator[Removal]:
    vms = list_vms(environment, environment.machines, hypervisor)
    mine = select_tagged_vms(environment, vms)
    if offline := sorted({vm.host for vm in mine.values() if vm.status == OFFLINE}):
        raise ActionFailed(f"machines are on {' and '.join(offline)}, which must be online; nothing was deleted")

    def delete(vm: Vm) -> None:
        if vm.status != "stopped":
            hypervisor.stop(vm.vmid)
        hypervisor.task("delete", f"qemu/{vm.vmid}", purge=1)  # also from Proxmox HA and its rules

    if mine:
        names = ", ".join(f"{vm.name} ({vm.vmid})" for vm in mine.values())
        yield Removal(f"machines with their disks: {names}", partial(in_parallel, list(mine.values()), delete))
    # The template is deleted only if it is the only VM of haproof that does not belong to this target.
    others = [vm for vm in vms.values() if vm.vmid not in mine and any(t.startswith("haproof-") for t in vm.tags)]
    for vm in others:
        if len(others) == 1 and TEMPLATE_TAG in vm.tags and vm.vmid == environment.hypervisor.template.vmid:
            yield Removal(f"template {vm.name} ({vm.vmid}), which no other target uses", partial(delete, vm))


def _host_lists(environment: Environment, hypervisor: ProxmoxClient) -> Iterator[Removal]:
    if environment.hypervisor.hosts:
        manager = HaManager(hypervisor)
        for name in manager.read_host_lists():
            if name.startswith(f"{environment.tag}-"):
                yield Removal(f"{manager.list_kind} {name} of Proxmox HA", partial(manager.delete_host_list, name))


def _dns_records(account: Account) -> Iterator[Removal]:
    def delete(host: str, id_: str) -> None:
        forget_record(host)
        account.delete_record(id_)

    if tunnel := account.tunnel():
        for host, id_ in account.hosts_of(tunnel).items():
            yield Removal(f"DNS record {host}", partial(delete, host, id_))


def _tunnel(account: Account) -> Iterator[Removal]:
    tunnel = account.tunnel()
    if tunnel is None:
        return

    def delete() -> None:
        """Wait until the tunnel is disconnected, then delete it: Cloudflare deletes no connected tunnel."""

        def disconnected() -> bool:
            current = account.tunnel()
            if current and current.connected:
                raise NotYet("a tunnel client is connected")
            return True

        account.forget_connections(tunnel)
        try:
            poll("the tunnel is disconnected", disconnected, timeout_s=DISCONNECTED_TIMEOUT_S, interval_s=1)
        except DeadlineExceeded as error:
            raise ActionFailed(f"{error}; stop the tunnel client and run this again") from error
        account.delete_tunnel(tunnel)

    yield Removal(f"tunnel {tunnel.name}", delete)


def _access(account: Account, state: State) -> Iterator[Removal]:
    forms = FormsClosed(account, everything=True)
    if lines := forms.pending():
        yield Removal(", ".join(line.removeprefix("delete the ") for line in lines), forms.apply)
    access = AccessDeclared(account, state)
    if application := account.application(access.application_name):
        yield Removal(
            f"Access application {application.name}", partial(account.delete_access, "applications", application.id)
        )
    policies = account.policies()
    for declared in (build_people_policy(account.environment), build_suite_policy(account.environment, "")):
        if policy := find_named(account.environment, policies, declared.name):
            yield Removal(f"policy {policy.name}", partial(account.delete_access, "policies", policy.id))
    if token := account.service_token(access.token_name):
        yield Removal(f"service token {access.token_name}", partial(account.delete_access, "service_tokens", token.id))
    if google := account.google(access.google_name):
        yield Removal(
            f"identity provider {access.google_name}", partial(account.delete_access, "identity_providers", google[0])
        )


def main(env: Env, confirm: Confirm = "") -> None:
    """List all objects that builds of an environment created; with --confirm NAME, delete them."""
    console = Console(stderr=True)

    def say(line: str, **how: str) -> None:
        console.print(line, highlight=False, markup=False, soft_wrap=True, **how)  # type: ignore[arg-type]

    session = open_session(env)
    name = session.environment.name
    with session.locked("removing", writes=confirm == name):
        objects = list_removals(session)
        for removal in objects:
            say(f"- {removal.line}")
        if objects and (kept := describe_kept_files(session)):
            say(kept)
        if not objects:
            say("there is nothing to delete")
        elif confirm != name:
            say(f"nothing was deleted; to delete all of it: --confirm {name}")
            raise typer.Exit(2)
        for removal in objects:
            removal.delete()
            say(f"deleted: {removal.line}")
    State.keep_identity(hash_placement(session.environment), "")  # forget the id: the next target gets a new one
    session.state.remove()
