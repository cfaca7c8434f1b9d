"""Replaces what the state folder knows of an existing site by what the site itself says, for healing."""

from contextlib import suppress
from dataclasses import replace

from clients.kubeconfig import SYSTEM_NAMESPACE, ClusterUnreadable
from clients.local_state import State, base
from clients.proxmox import select_tagged_vms
from clients.proxmox_transport import HypervisorError
from environments.load import find_environment, load_site, require_site_files
from environments.site import SiteMachine
from existing.cluster.facts import SiteFacts
from existing.cluster.session import DISCOVERY_TIMEOUT_S, SiteSession


def open_undiscovered(name_or_file: str) -> SiteSession:
    """A site without machines, with the journal of its recorded cluster; raises EnvironmentInvalid."""
    path = find_environment(name_or_file)
    site = load_site(path)
    require_site_files(site, path)
    identity = State.identity_at(site.place)
    facts = SiteFacts.model_construct(identity=identity, machines=(), hypervisor_node="")
    return SiteSession(site, State(base() / f"site-{identity or site.place}"), site=site, facts=facts)


def add_tagged_vms(session: SiteSession) -> SiteSession:
    """The session with a host that is online, and with all tagged VMs; unchanged if the hypervisor does not say."""
    with suppress(HypervisorError):
        brief = _with_facts(replace(session, limit_s=DISCOVERY_TIMEOUT_S), machines=())
        hosts, recorded = brief.hypervisor.nodes(), session.facts.hypervisor_node
        host = recorded if recorded in hosts else min(hosts, default="")
        vms = select_tagged_vms(session.site, _with_facts(brief, hypervisor_node=host).hypervisor.vms()).values()
        known = {machine.vmid for machine in session.facts.machines}
        machines = session.facts.machines + tuple(
            SiteMachine.model_construct(name=vm.name, vmid=vm.vmid, host=vm.host, role="other")
            for vm in vms
            if vm.vmid not in known
        )
        site = session.site.with_machines(machines)
        return _with_facts(replace(session, environment=site, site=site), machines=machines, hypervisor_node=host)
    return session


def follow_renamed_context(session: SiteSession) -> SiteSession:
    """If the recorded context is gone, use the kubeconfig's current one, provided that it has the recorded cluster."""
    try:
        _ = session.reader.server
    except ClusterUnreadable:
        with suppress(ClusterUnreadable):
            (current := _with_facts(session, context="")).require_same_cluster()
            return current
    return session


def adopt_cluster(session: SiteSession) -> SiteSession:
    """Let the session change the cluster that it reads now, whose marks it has seen; raises ClusterUnreadable."""
    return _with_facts(session, identity=session.reader.read(SYSTEM_NAMESPACE)["metadata"]["uid"])


def _with_facts(session: SiteSession, **values: object) -> SiteSession:
    return replace(session, facts=session.facts.model_copy(update=values))
