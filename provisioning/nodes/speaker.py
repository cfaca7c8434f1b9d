"""Keeps a MetalLB speaker that has just started from taking addresses away from their owners.

Until it has found its peers, a speaker takes itself for the only one and announces all addresses. That resets open
connections, and so does the return to the owner. MetalLB has no setting for it, so the node drops those announcements.
Replies to ARP requests always pass: a speaker that really is alone can be reached.
"""

from pyinfra import host

from provisioning.nodes import facts
from provisioning.nodes.common import load_rules, write_unit_file
from provisioning.nodes.job import SPEAKER_PORT, KubernetesJob, NodeJob
from provisioning.nodes.texts import render

UNIT, RULES, TABLE = "haproof-speaker", "/etc/haproof-speaker.nft", "haproof_speaker"


def prepare(job: KubernetesJob, node: NodeJob) -> None:
    """Plan the operations; called with pyinfra's host in context."""
    if not job.pool:
        return
    text = render(f"{UNIT}.service.j2", rules=RULES, table=TABLE)
    write_unit_file(f"write unit {UNIT}", f"/etc/systemd/system/{UNIT}.service", text, unit=UNIT)
    interfaces = [name for one in node.addresses if (name := host.get_fact(facts.InterfaceWith, address=one))]
    text = render("speaker.nft.j2", table=TABLE, interfaces=interfaces, port=SPEAKER_PORT, pool=job.pool)
    load_rules("the speaker's ARP filter", UNIT, RULES, text)
