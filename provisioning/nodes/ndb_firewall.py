"""The firewall of management and data nodes. NDB has no passwords: whatever reaches its ports can read all data.

SQL nodes need none: their only port is MySQL's, which has accounts.
"""

from ipaddress import IPv4Address

from common.ndb_status import MANAGEMENT_PORT
from provisioning.nodes.job import NdbJob
from provisioning.nodes.texts import render

UNIT, RULES, TABLE = "haproof-ndb", "/etc/haproof-ndb.nft", "haproof_ndb"
DATA_PORT = 11860  # `ServerPort`, which `ndb.parameters` cannot change; without it, data nodes would choose their ports
# Of the second cluster, into which a scenario restores the site's data.
SCRATCH_MANAGEMENT_PORT, SCRATCH_DATA_PORT = 11186, 11861
PORTS = (MANAGEMENT_PORT, SCRATCH_MANAGEMENT_PORT, DATA_PORT, SCRATCH_DATA_PORT)


def render_rules(job: NdbJob) -> str:
    """The nftables file, which is the same on all of these machines."""
    members = {member.address for member in (*job.management, *job.data, *job.sql)} | {*job.other_addresses}
    return render("ndb.nft.j2", table=TABLE, members=sorted(members, key=IPv4Address), ports=PORTS)
