"""Upgrades and updates: their order, where they stop, and how the next build goes on."""

import os
import signal
import subprocess
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from itertools import chain, count, repeat
from types import SimpleNamespace
from unittest import mock

import pytest
import yaml
from kubernetes import client
from kubernetes.client.exceptions import ApiException

from clients.eviction import MIRROR
from common.errors import ActionFailed
from common.poll import poll
from environments.load import find_environment, load_environment
from environments.roles import Role
from provisioning.action import Interruption
from provisioning.actions import addons, drain, rolling
from provisioning.actions.containerd import ContainerdUpgraded
from provisioning.actions.kubeadm import select_newer_tags
from provisioning.actions.restarts import format_restart
from provisioning.actions.rolling import CommandsEnded, Rollout, Watch, outlive_runner
from provisioning.actions.system_updates import LIST, RESTART_DUE, MachinesUpdated, describe_updates
from provisioning.actions.upgrade import RELEASE, KubernetesUpgraded, remove_image_tags
from provisioning.backup.precaution import Precaution
from provisioning.bringup import create_actions
from provisioning.target.edits import check_version
from provisioning.target.survey import parse
from tests.support.leases import create_lease

SUPPORTED = load_environment(find_environment("supported"))
MASTERS, WORKERS = SUPPORTED.with_role(Role.CONTROL_PLANE), SUPPORTED.with_role(Role.WORKER)
STARTED_S = 1_800_000_000


def declare(version, environment=SUPPORTED, **changes):
    kubernetes = environment.kubernetes.model_copy(update={"version": version})
    return environment.model_copy(update={"kubernetes": kubernetes, **changes})


def create_disks(version="1.36", etcd="3.6.17-0", **rows):
    """`rows` replaces those of a node, by the end of its name."""
    node = f"endpoint\tany\nkubelet version\t{version}\n"
    texts = dict.fromkeys(MASTERS, f"{node}version\t{version}\netcd\t{etcd}") | dict.fromkeys(WORKERS, node)
    own = {machine: rows.get(machine.name.removeprefix("srvk8s-")) for machine in texts}
    return {machine: parse(text if own[machine] is None else own[machine]) for machine, text in texts.items()}


def write_rows(kubelet, control_plane="", upgrading=""):
    rows = {"endpoint": "any", "kubelet version": kubelet, "version": control_plane, "upgrading": upgrading}
    return "\n".join(f"{key}\t{value}" for key, value in rows.items() if value)


class Target(Watch):
    """Notes what a rollout does. The kubelet of `silent` never reports after its start."""

    def __init__(self, environment, disks, silent=None, listings=None):
        self.events, self.scripts, self.silent, self.listings = [], [], silent, listings or {}
        self.survey = mock.Mock(environment=environment, contents=disks)
        self.survey.running.return_value = frozenset(environment.machines)
        self.survey.shell.check = self.check
        self.survey.shell.run.return_value.exit_code = 0
        self.survey.back_up = lambda: self.events.append("backup")
        self.survey.hypervisor.reboot = lambda vmid: self.events.append(f"reboot {vmid}")
        self.cluster = mock.Mock(**{"exists.return_value": False, "core.list_node.return_value.items": []})
        self.cluster.environment = environment
        self.cluster.coordination.read_namespaced_lease.side_effect = (create_lease(0, at_s) for at_s in count(60))
        self.cluster.core.read_node = self.read_node
        self.cluster.core.list_pod_for_all_namespaces.return_value.items = []
        self.cluster.core.read_namespaced_config_map.return_value.data = {"ClusterConfiguration": "dns: {}"}
        self.rollout = Rollout(self.survey, self.cluster, (), self)

    def check(self, machine, script, **_):
        self.scripts.append((machine.name, script))
        answers = {RELEASE: "v1.37.3\n", rolling.KUBELET_STARTED: f"@{STARTED_S}\n"}
        return self.listings.get(machine.name, "") if script == LIST else answers.get(script, "")

    def read_node(self, name, **_):
        reported = datetime.fromtimestamp(STARTED_S + (-5 if name == self.silent else 5), UTC)
        ready = SimpleNamespace(type="Ready", status="True", last_heartbeat_time=reported)
        return SimpleNamespace(spec=SimpleNamespace(unschedulable=False), status=SimpleNamespace(conditions=[ready]))

    @contextmanager
    def during(self, step, machine):
        self.events.append(f"{step} {machine.name.removeprefix('srvk8s-')}")
        yield

    def settle(self):
        self.events.append("whole")


@pytest.fixture(autouse=True)
def _no_wait(monkeypatch):
    monkeypatch.setattr(Precaution, "back_up", lambda precaution: precaution.survey.back_up())
    monkeypatch.setattr(rolling, "NODE_TIMEOUT_S", 0)
    monkeypatch.setattr(addons, "poll", partial(poll, interval_s=0))


def test_backup_comes_first_then_the_control_plane_then_each_kubelet():
    target = Target(declare("1.37"), create_disks())
    KubernetesUpgraded(target.rollout).apply()
    steps = [f"control-plane upgrade master0{number}" for number in (1, 2)]
    steps += [f"kubelet upgrade {name}" for name in ("master01", "master02", "worker01", "worker02", "worker03")]
    assert target.events == ["backup", *(event for step in steps for event in (step, "whole"))]
    assert [name for name, script in target.scripts if "upgrade apply v1.37.3" in script] == [MASTERS[0].name]
    assert "'kubelet=1.37.3-*' 'kubectl=1.37.3-*'" in target.scripts[-2][1].replace("'\"'\"'", "'")
    followers = [name for name, script in target.scripts if "kubeadm upgrade node" in script]
    assert followers == [machine.name for machine in (MASTERS[1], *WORKERS)]


def test_upgrade_begins_with_the_api_server_that_all_controller_managers_use():
    kubernetes = SUPPORTED.kubernetes.model_copy(update={"version": "1.37", "control_plane_endpoint": MASTERS[1].name})
    target = Target(SUPPORTED.model_copy(update={"kubernetes": kubernetes}), create_disks())
    KubernetesUpgraded(target.rollout).apply()
    assert target.events[1:4] == ["control-plane upgrade master02", "whole", "control-plane upgrade master01"]
    assert [name for name, script in target.scripts if "upgrade apply" in script] == [MASTERS[1].name]


def test_settings_that_kubeadm_overwrites_are_back_before_the_first_drain():
    target = Target(declare("1.37"), create_disks())
    setting = SimpleNamespace(pending=lambda: ["restart kube-proxy"], apply=lambda: target.events.append("set"))
    KubernetesUpgraded(target.rollout, overwritten=(setting,)).apply()
    assert target.events[3:7] == ["control-plane upgrade master02", "whole", "set", "kubelet upgrade master01"]


def test_upgrade_stops_at_a_node_that_is_only_still_ready():
    target = Target(declare("1.37"), create_disks(), silent="srvk8s-worker01")
    with pytest.raises(ActionFailed, match=r"srvk8s-worker01 back in the cluster.*has not reported since its start"):
        KubernetesUpgraded(target.rollout).apply()
    assert target.events[-1] == "kubelet upgrade worker01"


def test_upgrade_stops_at_a_node_whose_own_api_server_is_not_ready():
    target = Target(declare("1.37"), create_disks())
    target.survey.shell.run.return_value = SimpleNamespace(exit_code=1, stderr="etcd failed")
    with pytest.raises(ActionFailed, match="its API server is not ready: etcd failed"):
        KubernetesUpgraded(target.rollout).apply()
    assert target.events == ["backup", "control-plane upgrade master01"]


@pytest.mark.parametrize(
    "before",
    [
        [create_lease(0, 60)] * 3,
        [create_lease(0, 60), create_lease(78, 78), create_lease(78, 92)],
        [create_lease(0, 60), create_lease(0, 62, holder="")],
        [ApiException(500), create_lease(0, 60)],
    ],
    ids=["dead leader", "new leader", "no leader", "no API"],
)
def test_drain_begins_only_when_controllers_would_remove_its_endpoints(before):
    cluster = Target(SUPPORTED, {}).cluster
    read = cluster.coordination.read_namespaced_lease
    read.side_effect = chain(before, repeat(create_lease(78, 94)))
    reads = []
    cluster.core.patch_node.side_effect = lambda *_, **__: reads.append(read.call_count)
    drain.drain(cluster, WORKERS[0].name)
    assert reads == [len(before) + 1]


def test_nothing_is_drained_without_a_leader_unless_none_is_elected(monkeypatch):
    monkeypatch.setattr(drain, "DRAIN_TIMEOUT_S", 0)
    cluster = Target(SUPPORTED, {}).cluster
    with pytest.raises(ActionFailed, match=r"an active controller manager.*no leader renews the lease"):
        drain.drain(cluster, WORKERS[0].name)
    assert not cluster.core.patch_node.called
    cluster.environment = mock.Mock(**{"kubernetes.controller_manager": {"leader-elect": "false"}})
    drain.drain(cluster, WORKERS[0].name)
    assert cluster.core.patch_node.called


def create_pod(kind="", *, is_controller=True, phase="Running", **metadata):
    owner = client.V1OwnerReference(api_version="v1", kind=kind, name="any", uid="1", controller=is_controller)
    metadata = client.V1ObjectMeta(
        namespace="tools", name="debug", owner_references=[owner] if kind else None, **metadata
    )
    return client.V1Pod(metadata=metadata, status=client.V1PodStatus(phase=phase))


@pytest.mark.parametrize("pod", [create_pod(), create_pod("ConfigMap", is_controller=None)], ids=["bare", "only owned"])
def test_pod_without_a_controller_stops_an_upgrade_before_it_changes_anything(pod):
    target = Target(declare("1.37"), create_disks())
    core = target.cluster.core
    core.list_pod_for_all_namespaces.side_effect = lambda field_selector, **_: SimpleNamespace(
        items=[pod] if field_selector.endswith("worker03") and not core.create_namespaced_pod_eviction.called else []
    )
    for step in (KubernetesUpgraded(target.rollout).apply, partial(target.rollout.drain, WORKERS[2])):
        with pytest.raises(ActionFailed, match=r"worker03 cannot be drained:\n  the Pod tools/debug has no controller"):
            step()
    assert (target.events, core.patch_node.called, core.create_namespaced_pod_eviction.called) == ([], False, False)


@pytest.mark.parametrize(
    ("pod", "evictions"),
    [
        (create_pod("ReplicaSet"), 1),
        (create_pod("DaemonSet"), 0),
        (create_pod(annotations={MIRROR: "1"}), 0),
        (create_pod(phase="Succeeded"), 0),
        (create_pod(deletion_timestamp=datetime.fromtimestamp(STARTED_S, UTC)), 0),
    ],
    ids=["replica", "daemon", "static", "finished", "being deleted"],
)
def test_other_pods_do_not_stop_a_drain(pod, evictions):
    cluster = Target(SUPPORTED, {}).cluster
    listings = ([pod], [pod], [])
    cluster.core.list_pod_for_all_namespaces.side_effect = [SimpleNamespace(items=items) for items in listings]
    drain.drain(cluster, WORKERS[0].name)
    assert cluster.core.create_namespaced_pod_eviction.call_count == evictions


def shrink(masters, workers):
    removed = (*MASTERS[masters:], *WORKERS[workers:])
    return declare("1.37", machines=tuple(machine for machine in SUPPORTED.machines if machine not in removed))


@pytest.mark.parametrize(
    ("masters", "workers", "node", "waits"),
    [
        (1, 1, WORKERS[0], False),
        (2, 1, WORKERS[0], False),
        (1, 1, MASTERS[0], False),
        (2, 1, MASTERS[0], True),
        (1, 2, MASTERS[0], True),
        (1, 2, WORKERS[0], True),
    ],
)
def test_drain_waits_only_for_pods_that_other_nodes_can_take(masters, workers, node, waits):
    target, recovery = Target(shrink(masters, workers), {}), mock.Mock()
    rollout = Rollout(target.survey, target.cluster, (recovery,))
    rollout.drain(node)
    assert target.cluster.core.patch_node.called
    assert recovery.apply.call_count == waits
    rollout.await_return(node)
    assert recovery.apply.call_count == waits + 1


@pytest.mark.parametrize(("workers", "is_outage"), [(1, True), (2, False)])
def test_plans_name_the_outage_of_the_only_worker_with_several_replicas(workers, is_outage):
    environment = shrink(2, workers)
    restart = format_restart(environment, WORKERS[0], ["cores 2 → 4"])
    upgrade = KubernetesUpgraded(Target(environment, create_disks()).rollout).pending()[0]
    assert [isinstance(restart, Interruption), "no site" in restart, "no site" in upgrade] == [is_outage] * 3


def test_next_build_uncordons_the_only_worker_before_it_waits_for_pods():
    with mock.patch("provisioning.bringup.ProxmoxClient"), mock.patch("provisioning.bringup.Cluster") as cluster:
        actions = create_actions(shrink(1, 1).model_copy(update={"edge": None}), mock.MagicMock())
    names = [action.name for action in actions]
    place, core = names.index("nodes uncordoned"), cluster.return_value.core
    assert place < min(map(names.index, ("cluster DNS spread", "cluster ready", "site running")))
    core.list_node.return_value.items = [
        SimpleNamespace(metadata=SimpleNamespace(name=name, annotations=annotations))
        for name, annotations in (("master", None), ("worker", {drain.CORDONED: "yes"}))
    ]
    assert actions[place].pending() == ["uncordon worker"]
    actions[place].apply()
    assert [(call.args[0], call.args[1]["spec"]) for call in core.patch_node.call_args_list] == [
        ("worker", {"unschedulable": None})
    ]


@pytest.mark.parametrize("workers", [1, 2])
def test_plan_lists_a_node_that_was_left_cordoned_once(workers):
    with mock.patch("provisioning.bringup.ProxmoxClient"), mock.patch("provisioning.bringup.Cluster") as cluster:
        actions = create_actions(shrink(1, workers).model_copy(update={"edge": None}), mock.MagicMock())
    node = SimpleNamespace(metadata=SimpleNamespace(name="worker", annotations={drain.CORDONED: "yes"}))
    cluster.return_value.core.list_node.return_value.items = [node]
    with mock.patch("provisioning.target.survey.Survey.running", return_value=[]):
        plans = [action.pending() for action in actions if action.name in ("nodes uncordoned", "machines restarted")]
    assert [line for lines in plans for line in lines] == ["uncordon worker"]


def test_nothing_is_upgraded_if_the_backup_fails():
    target = Target(declare("1.37"), create_disks())
    target.survey.back_up = mock.Mock(side_effect=ActionFailed("full"))
    with pytest.raises(ActionFailed, match="full"):
        KubernetesUpgraded(target.rollout).apply()
    assert target.scripts == []


@pytest.mark.parametrize(
    ("rows", "steps"),
    [
        ({}, []),
        ({"worker02": write_rows("1.36")}, ["drain srvk8s-worker02, and upgrade its kubelet"]),
        ({"worker03": write_rows("1.37", "", "kubelet")}, ["drain srvk8s-worker03, and upgrade its kubelet"]),
        ({"master02": write_rows("1.37", "1.37", "control-plane")}, ["upgrade the control plane on srvk8s-master02"]),
        ({"worker01": "kubelet version\t1.36"}, []),  # no node yet
    ],
)
def test_second_build_plans_what_is_old_or_half_done(rows, steps):
    target = Target(declare("1.37"), create_disks("1.37", **rows))
    assert KubernetesUpgraded(target.rollout).pending()[2:] == steps


@pytest.mark.parametrize(
    ("changes", "line"), [({}, "back up"), ({"backup": None, "without": ("backup",)}, "make no backup")]
)
def test_upgrade_of_a_live_site_needs_consent(changes, line):
    first, second, *_ = KubernetesUpgraded(Target(declare("1.37", **changes), create_disks()).rollout).pending()
    assert isinstance(first, Interruption)
    assert first.startswith("upgrade Kubernetes 1.36 to 1.37")
    assert second.startswith(line)


@pytest.mark.parametrize(
    ("version", "disks", "message"),
    [
        ("1.36", create_disks(), ""),
        ("1.37", create_disks(), ""),
        ("1.37", create_disks(master01=write_rows("1.36", "1.37")), ""),
        ("1.37", create_disks("1.37", worker01=""), ""),
        ("1.38", create_disks(), "Upgrade to 1.37 first"),
        ("1.38", create_disks("1.37", worker03=write_rows("1.36")), "Upgrade to 1.37 first"),
        ("1.35", create_disks(), "cannot be downgraded"),
        ("1.36", create_disks(master02=write_rows("1.36", "1.37")), 'Restore version = "1.37"'),
        ("1.37", create_disks(etcd="3.6.8-0"), "etcd is 3.6.8-0, and 1.37 needs 3.6.11"),
        ("1.37", create_disks(worker02=""), "machines.srvk8s-worker02: it cannot join before"),
    ],
)
def test_only_the_next_minor_version_is_accepted(version, disks, message):
    survey = SimpleNamespace(contents=disks, lacks=lambda machine, part: not part(disks[machine]))
    rejected = "".join(map(str, check_version(declare(version), survey)))
    assert message in rejected
    assert bool(rejected) is bool(message)


def test_tags_of_etcd_and_coredns_do_not_outlive_an_upgrade():
    stored = {"dns": {"imageTag": "v1"}, "etcd": {"local": {"dataDir": "/data", "imageTag": "3"}}, "clusterName": "a"}
    kept = {"dns": {}, "etcd": {"local": {"dataDir": "/data"}}, "clusterName": "a"}
    assert yaml.safe_load(remove_image_tags(yaml.safe_dump(stored))) == kept
    tags, images = SUPPORTED.kubernetes.image_tags, "registry.k8s.io/coredns/coredns:{}\nregistry.k8s.io/etcd:{}\n"
    assert select_newer_tags(tags.items(), images.format("v1.14.2", "3.6.8-0")) == tags
    assert select_newer_tags(tags.items(), images.format("v1.14.6", "3.7.0-0")) == {}


@pytest.mark.parametrize(
    ("listing", "need"),
    [
        ("Reading package lists...\nThe following packages have been kept back:\n  kubelet\n", ""),
        ("Inst libc6 [1] (2 Debian-Security)\nConf libc6 (2 Debian-Security)\n", "updates of libc6"),
        ("".join(f"Inst {name} [1] (2)\n" for name in "abcde"), "updates of a, b, c and 2 more"),
        (f"0 upgraded\n{RESTART_DUE}\n", "updates wait for it"),
    ],
)
def test_machine_restarts_for_new_packages_and_for_those_that_were_installed(listing, need):
    assert describe_updates(listing) == need


def test_next_machine_restarts_only_when_the_target_is_whole():
    listings = {machine.name: "Inst libc6 [1] (2)" for machine in SUPPORTED.machines if machine.vmid != 122}
    target = Target(SUPPORTED, {}, listings=listings)
    MachinesUpdated(target.rollout).apply()
    reboots = [event for event in target.events if event.startswith(("reboot", "whole"))]
    order = (121, 123, 111, 112, 210, 211, 212, 250, 220, 240)
    assert reboots == [event for vmid in order for event in (f"reboot {vmid}", "whole")]
    assert target.events[:2] == ["backup", "drain worker01"]


def test_second_control_plane_node_stays_up_if_the_first_is_not_back():
    target = Target(SUPPORTED, {}, MASTERS[0].name, {machine.name: RESTART_DUE for machine in MASTERS})
    with pytest.raises(ActionFailed, match="no further machine was changed"):
        MachinesUpdated(target.rollout).apply()
    assert target.events == ["backup", "planned restart master01", "reboot 111"]


def test_script_runs_to_its_end_after_its_connection_is_lost(tmp_path):
    script = "touch begun\nuntil test -e go; do sleep 0.05; done\necho output\ntouch ended"
    command = ["sh", "-c", outlive_runner(script, "lock", "log")]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as connection:
        poll("its start", (tmp_path / "begun").exists, timeout_s=30, interval_s=0.05)
        os.kill(connection.pid, signal.SIGKILL)
    assert subprocess.run(["flock", "--nonblock", "lock", "true"], cwd=tmp_path, check=False).returncode == 1
    (tmp_path / "go").touch()
    subprocess.run(["flock", "lock", "true"], cwd=tmp_path, check=True, timeout=30)
    assert (tmp_path / "ended").exists()


def test_script_stops_at_its_first_error_and_shows_it(tmp_path):
    command = ["sh", "-c", outlive_runner("echo 'no space'\n(exit 100)\ntouch ended", "lock", "log")]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr, (tmp_path / "ended").exists()) == (100, "no space\n", False)


def test_build_waits_for_a_script_of_a_killed_one_and_reads_the_machine_again():
    target = Target(SUPPORTED, create_disks(worker01="busy\tyes"))
    action = CommandsEnded(target.survey)
    assert action.pending() == ["wait for the command that an earlier build started on srvk8s-worker01"]
    action.apply()
    assert target.scripts == [("srvk8s-worker01", "flock /run/haproof-maintenance true")]
    target.survey.refresh.assert_called_once_with([WORKERS[0]])


class OlderRuntime(Target):
    """Its nodes have containerd 2.2, apart from those in `done`; commands with the text `failing` fail."""

    def __init__(self, environment=SUPPORTED, disks=None, done=(), failing="no such text", **options):
        self.done, self.failing = done, failing
        super().__init__(environment, disks or create_disks(), **options)

    def check(self, machine, script, **_):
        if script.startswith("dpkg-query"):
            return "2.3\n" if machine in self.done else "2.2\n"
        if self.failing in script:
            raise ActionFailed("apt fails")
        if "restart containerd" in script:
            assert self.cluster.core.patch_node.call_args.args[0] == machine.name, "it is not drained"
            assert "containerd.io=2.3.*" in script
            assert "--force-confold" in script, "the package's own configuration turns Kubernetes' interface off"
            self.events.append("replaced")
        return super().check(machine, script)


def test_containerd_is_replaced_on_one_drained_node_after_another():
    target = OlderRuntime()
    action = ContainerdUpgraded(target.rollout)
    assert [type(line) for line in action.pending()] == [str] * 6
    action.apply()
    names = ("worker01", "worker02", "worker03", "master01", "master02")
    assert target.events[0] == "backup"
    assert target.events[1:] == [
        event for name in names for event in (f"containerd upgrade {name}", "replaced", "whole")
    ]


def test_containerd_that_the_source_lacks_drains_nothing():
    target = OlderRuntime(failing="--download-only")
    with pytest.raises(ActionFailed, match="apt fails"):
        ContainerdUpgraded(target.rollout).apply()
    assert not target.cluster.core.patch_node.called


def test_upgrade_of_containerd_stops_at_a_node_that_is_not_back():
    target = OlderRuntime(silent="srvk8s-worker01")
    with pytest.raises(ActionFailed, match="srvk8s-worker01 back in the cluster"):
        ContainerdUpgraded(target.rollout).apply()
    assert target.events == ["backup", "containerd upgrade worker01", "replaced"]


def test_half_upgraded_containerd_is_upgraded_again():
    assert ContainerdUpgraded(OlderRuntime(done=SUPPORTED.machines).rollout).pending() == []
    disks = create_disks(worker02=write_rows("1.36", upgrading="containerd"))
    pending = ContainerdUpgraded(OlderRuntime(disks=disks, done=SUPPORTED.machines).rollout).pending()
    assert pending == ["back up the site", "drain srvk8s-worker02, and upgrade its containerd to 2.3"]


def test_upgrade_of_containerd_on_the_only_worker_needs_consent():
    pending = ContainerdUpgraded(OlderRuntime(shrink(1, 1)).rollout).pending()
    assert [isinstance(line, Interruption) for line in pending] == [False, True, False]
