"""On the site of `make home`: remedies are pasted as they were printed, nodes are drained, and a host is lost.

`make remedies` runs these tests, in their order, in a new lab.
"""

import json
import re

import pytest

from clients.proxmox import ProxmoxClient
from common.poll import poll
from environments.load import load_site
from lab import provider
from results.drill_verdict import DrillVerdict
from tests.support.home_site import FIRST, MIRROR, NAME, NODES, VMIDS
from tests.target import test_home_site
from tests.target.test_home_site import RECOVERY_TIMEOUT_S

pytestmark = [pytest.mark.lab, pytest.mark.home]
site, owner = test_home_site.site, test_home_site.owner
HOST = """\
[hypervisor.hosts.{name}]
api_url = "https://172.31.9.1{number}:8006"
bmc.url = "https://172.31.9.2{number}"
bmc.user = "haproof"
bmc.password = "file:{lab}/bmc-password"
bmc.ca = "{lab}/{ca}"
"""
HOSTS = {"pve": "pve-root-ca.pem", "pve2": "bmc.pem", "pve3": "pve-root-ca.pem"}


def kubectl(site, words):
    return site.check(FIRST, f"kubectl --kubeconfig=/etc/kubernetes/admin.conf -n blog {words}")


def find_replica(site):
    kubectl(site, "rollout status deployment press --timeout=5m")
    pods = json.loads(kubectl(site, "get pods -o json"))["items"]
    return next(pod["spec"]["nodeName"] for pod in pods if "deletionTimestamp" not in pod["metadata"])


def find_replica_apart_from_leader(site):
    """Both drills are of the same case: the loss of the controllers' leader would add an election to one."""
    node = find_replica(site)
    if f" {node}_" in kubectl(site, "get lease kube-controller-manager -n kube-system"):
        for words in (f"cordon {node}", "delete pods --all", f"uncordon {node}"):
            kubectl(site, words)
    return find_replica(site)


def write_file(site, settings):
    (site.folder / "more.toml").write_text(settings)
    return "more.toml"


def write_drain_file(site, timeout_s):
    return write_file(
        site, f'extends = ["network.toml"]\nwithout = ["ssh"]\nname = "{NAME}"\nchaos.drain_timeout_s = {timeout_s}'
    )


def drill(owner, file, name):
    """Return what was predicted and what was measured."""
    assert owner.run(file, "chaos", "run", name, "--chaos", NAME)[0] == 0
    result = DrillVerdict.read(owner.find_newest(f"*Z-{name}/verdict.json"))
    return result.predicted, result.visitors


def paste(owner, words, *nodes):
    """Run the commands of a remedy on machines that have the kubeconfig at the owner's path."""
    folder = owner.site.folder
    owner.run("look.toml", "check")
    commands = re.search(rf"^\d+\. [^:]*?{words}[^:]*:\n((?:    .*\n)+)", owner.printed, re.MULTILINE)[1]
    for node in nodes:
        owner.site.check(node, f"install -D /etc/kubernetes/admin.conf {folder}/admin.conf")
        owner.site.check(node, "sh -e", commands.encode())


def test_pasted_timers_shorten_the_outage_as_predicted(owner, site):
    site.run_step("use_one_replica", FIRST)
    owner.await_health()
    file = write_file(site, f'extends = ["power.toml"]\nname = "{NAME}"\nchaos.stop_after_s = 480')
    predicted, impact = drill(owner, file, f"machine-{find_replica_apart_from_leader(site)}")
    assert (impact.worst.down_s > 300, predicted.explain_miss(impact)) == (True, "")

    paste(owner, "press leave a lost node", FIRST)
    paste(owner, "notice a lost node", *NODES)

    def is_applied():
        return "node-monitor-grace-period 25 s" in owner.run("look.toml", "check")[1]

    poll("the new timer", is_applied, timeout_s=RECOVERY_TIMEOUT_S, interval_s=10)
    owner.await_health()
    predicted, impact = drill(owner, file, f"machine-{find_replica_apart_from_leader(site)}")
    assert (impact.worst.down_s < 60, predicted.explain_miss(impact)) == (True, "")


def test_budget_blocks_a_drain_and_a_killed_drain_is_undone(owner, site):
    kubectl(site, "create pdb keep --selector=app=press --min-available=1")
    words = ("chaos", "run", f"drain-{find_replica(site)}", "--chaos", NAME)
    code, output = owner.run(write_drain_file(site, 15), *words)
    assert (code, "the disruption budget blog/keep refuses" in output) == (1, True)

    def is_cordoned():
        return "SchedulingDisabled" in kubectl(site, "get nodes")

    assert not is_cordoned()
    with owner.start(write_drain_file(site, 180), *words) as process:
        try:
            assert any(line.startswith("injected drain") for line in owner.follow(process))
            assert is_cordoned()
        finally:
            process.kill()
    poll("the healer", lambda: not is_cordoned(), timeout_s=RECOVERY_TIMEOUT_S, interval_s=1)


def test_drain_passes_with_a_second_replica(owner, site):
    paste(owner, "press on two nodes", FIRST)
    node = find_replica(site)
    drill(owner, write_drain_file(site, 180), f"drain-{node}")
    assert find_replica(site) != node


def test_host_with_two_control_plane_nodes_is_named_and_another_is_drilled(owner, site):
    provider.enter(hosts="3")
    text = (site.folder / "power.toml").read_text().replace(f"{MIRROR}:8006", "172.31.9.11:8006")
    text += 'provider_options = { hosts = "3" }\n'
    for number, (name, ca) in enumerate(HOSTS.items(), 1):
        text += HOST.format(name=name, number=number, lab=site.lab, ca=ca)
    file = write_file(site, text)
    hypervisor = ProxmoxClient(load_site(site.folder / file).hypervisor.describe("pve"))
    hypervisor.migrate(VMIDS["node3"], "pve2")
    output = owner.run(file, "check")[1]
    assert re.search("the host pve runs node1, node2; its loss stops .*etcd", output)
    code, output = owner.run(file, "chaos", "run", "host-pve2", "--chaos", NAME)
    assert (code, "node3 would not start again with the host" in output) == (3, True)
    hypervisor.call("put", f"qemu/{VMIDS['node3']}/config", onboot=1)
    assert drill(owner, file, "host-pve2")[1].hosts == ("pve2",)
