"""Mutations of Kubernetes: nodes, Pod network, tokens and certificates for joining nodes."""

import json
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from chaos.faults import scripts
from clients.pods import ETCDCTL
from common.poll import poll
from environments.roles import Role
from provisioning.actions.addons import DNS_LABEL, METALLB_NAMESPACE, DnsSpread
from provisioning.actions.control_plane import MANIFEST
from provisioning.actions.kubelet import CONFIG as KUBELET_CONFIG
from provisioning.bringup import create_actions
from steps.cluster.cluster import list_unready_nodes
from tests.sabotage.harness import KUBECTL, MutationHarness
from tests.sabotage.layers.nodes import last_worker
from tests.sabotage.mutation import MachineSelector, Mutation, TargetChange, render_edit, run_on, select

NOT_READY_TIMEOUT_S = 120
TOKEN, SYSTEM = "bootstrap-token-sabota", "-n kube-system"
IN_ETCD = "exec -n kube-system etcd-{pod} -- " + " ".join(ETCDCTL) + " "
# The first one has the administrator's kubeconfig, and is the API's endpoint.
first_control_plane, second_control_plane = select(Role.CONTROL_PLANE), select(Role.CONTROL_PLANE, 1)


def run_kubectl(change: str, undo: str) -> TargetChange:
    """Change the cluster with one kubectl command and undo it with another."""
    return run_on(first_control_plane, f"{KUBECTL}kubectl {change}", f"{KUBECTL}kubectl {undo}")


def patch_object(target: str, changed: Mapping[str, Any], declared: Mapping[str, Any]) -> TargetChange:
    """Patch the `spec` of the object `target`, such as `pv wp-pv`; the other arguments are merge patches."""
    return run_kubectl(
        *(f"patch {target} --type=merge -p '{json.dumps({'spec': spec})}'" for spec in (changed, declared))
    )


def run_kubectl_on_worker(change: str, undo: str) -> TargetChange:
    """As `run_kubectl`; `@` stands for the last worker's name."""

    def apply(harness: MutationHarness) -> AbstractContextManager[None]:
        name = last_worker(harness).name
        return run_kubectl(change.replace("@", name), undo.replace("@", name))(harness)

    return apply


def drop_packets(rule: str) -> TargetChange:
    """Drop forwarded packets that match `rule` on the last worker."""
    return run_on(
        last_worker,
        "nft add table ip sabotage; nft 'add chain ip sabotage way { type filter hook forward priority -10; }'; "
        f"nft add rule ip sabotage way '{rule} drop'",
        "nft delete table ip sabotage 2>/dev/null || true",
    )


def drop_packets_to_pods(harness: MutationHarness) -> AbstractContextManager[None]:
    """Drop all packets to Pods on the last worker."""
    return drop_packets(f"ip daddr {harness.environment.kubernetes.pod_subnet}")(harness)


def stop_kubelet(machine_of: MachineSelector) -> TargetChange:
    """Stop a node's kubelet, and wait until Kubernetes reports the node as not ready."""

    @contextmanager
    def apply(harness: MutationHarness) -> Iterator[None]:
        name = machine_of(harness).name
        with run_on(machine_of, "systemctl stop kubelet", "systemctl start kubelet")(harness):
            poll(
                f"{name} not ready",
                lambda: bool(list_unready_nodes(harness.cluster, {name})),
                timeout_s=NOT_READY_TIMEOUT_S,
                interval_s=1,
            )
            yield

    return apply


@contextmanager
def move_coredns_to_one_node(harness: MutationHarness) -> Iterator[None]:
    """Move all CoreDNS Pods to one node, as kubeadm does; undone by the build's action."""
    others = " ".join(m.name for m in harness.environment.cluster_machines if m != first_control_plane(harness))
    try:
        harness.kubectl(f"cordon {others}")
        harness.kubectl(f"{SYSTEM} delete pod -l {DNS_LABEL}")
        harness.kubectl(f"{SYSTEM} rollout status deployment coredns --timeout=60s")
        yield
    finally:
        harness.kubectl(f"uncordon {others}")
        DnsSpread(harness.cluster).apply()


@contextmanager
def delete_metallb_controller(harness: MutationHarness) -> Iterator[None]:
    """Delete MetalLB's controller; undone by the build's actions."""
    try:
        harness.kubectl(f"-n {METALLB_NAMESPACE} delete deployment controller")
        yield
    finally:
        actions = create_actions(harness.environment, harness.session.state)
        for name in ("MetalLB", "MetalLB key", "cluster ready"):  # the speakers' key was deleted with the controller
            next(action for action in actions if action.name == name).apply()


def delete_object(target: str) -> TargetChange:
    """Delete an object of the namespace kube-system; the undo creates it again from a copy."""
    file, edit = "/run/sabotage.yaml", "sed -i '/^  \\(uid\\|resourceVersion\\): /d'"
    return run_on(
        first_control_plane,
        # No pipe: it would hide that `get` failed, and the object would be deleted without a copy.
        f"{KUBECTL}kubectl {SYSTEM} get {target} -o yaml > {file}; {edit} {file}; kubectl {SYSTEM} delete {target}",
        f"{KUBECTL}test ! -s {file} || kubectl create -f {file}; rm -f {file}",
    )


@contextmanager
def remove_etcd_member(harness: MutationHarness) -> Iterator[None]:
    """Remove the second control-plane node from etcd; its API then returns old data."""
    reply = json.loads(harness.kubectl(IN_ETCD.format(pod=first_control_plane(harness).name) + "member list"))
    member_id = next(m["ID"] for m in reply["members"] if m["name"] == second_control_plane(harness).name)
    harness.kubectl(IN_ETCD.format(pod=first_control_plane(harness).name) + f"member remove {member_id:x}")
    yield


@contextmanager
def use_local_api_server(harness: MutationHarness) -> Iterator[None]:
    """Remove `--master` from the second controller manager, as kubeadm configures it."""
    # kubelet would also run a copy that is beside the manifest.
    copy = "/run/sabotage.yaml"
    wait = "until pgrep -a kube-controller | grep {} -e --master=; do sleep 1; done"
    change = f"cp -p {MANIFEST} {copy}; sed /--master=/d {copy} > {MANIFEST}; {wait.format('-qv')}"
    with run_on(second_control_plane, change, f"mv {copy} {MANIFEST}; {wait.format('-q')}")(harness):
        harness.wait_until_healthy()
        yield


PKI, SCHEDULER = "/etc/kubernetes/pki", "/etc/kubernetes/scheduler.conf"
CLIENT = f"{PKI}/apiserver-kubelet-client"
CERTIFICATE_SCENARIOS = ("No certificate of the cluster ends soon",)
MUTATIONS = (
    Mutation(
        "certificate-ends-tomorrow",
        CERTIFICATE_SCENARIOS,
        "expected pki/apiserver-kubelet-client.crt valid for 30 more days, found that it expires on",
        run_on(
            second_control_plane,
            f"cp -p {CLIENT}.crt {CLIENT}.sabotage; echo extendedKeyUsage=clientAuth > /run/sabotage.ext; "
            f"openssl x509 -x509toreq -in {CLIENT}.sabotage -signkey {CLIENT}.key -out /run/sabotage.csr; cd {PKI}; "
            "openssl x509 -req -in /run/sabotage.csr -CA ca.crt -CAkey ca.key -set_serial 7 -days 1 "
            f"-extfile /run/sabotage.ext -out {CLIENT}.crt",
            f"mv {CLIENT}.sabotage {CLIENT}.crt; rm -f /run/sabotage.*",
        ),
    ),
    Mutation(
        "scheduler-with-its-old-certificate",
        CERTIFICATE_SCENARIOS,
        f"expected a process started after {SCHEDULER} was written",
        run_on(
            second_control_plane,
            f"touch -r {SCHEDULER} /run/sabotage.time; touch {SCHEDULER}",
            f"touch -r /run/sabotage.time {SCHEDULER}; rm /run/sabotage.time",
        ),
    ),
    Mutation(
        "kubelet-waits-after-pressure",
        ("The cluster is configured as declared",),
        "evictionPressureTransitionPeriod = .* for srv.*; it is",
        run_on(
            last_worker,
            render_edit(
                KUBELET_CONFIG, "s/^evictionPressureTransitionPeriod:.*/evictionPressureTransitionPeriod: 5m0s/"
            ),
            f"mv {KUBELET_CONFIG}.sabotage {KUBELET_CONFIG}",
        ),
    ),
    Mutation(
        "worker-without-label",
        ("Every worker is Ready and labelled as one",),
        'expected node-role.kubernetes.io/worker=""',
        run_kubectl_on_worker(
            "label node @ node-role.kubernetes.io/worker-", "label node @ node-role.kubernetes.io/worker="
        ),
    ),
    Mutation(
        "cordoned-worker",
        ("Every worker is Ready and labelled as one",),
        "expected it to take new Pods",
        run_kubectl_on_worker("cordon @", "uncordon @"),
    ),
    Mutation(
        "pods-of-one-worker-cut-off",
        ("Pods on all workers reach each other",),
        "to answer, got",
        drop_packets_to_pods,
        may=("P3", "P4", "P7", "P9", "P10"),
    ),
    Mutation(
        "replicas-of-one-worker-cut-off",
        ("Traffic reaches every replica",),
        "expected every visit served, found",
        drop_packets_to_pods,
        may=("P2", "P3", "P7", "P9", "P10"),
    ),
    Mutation(
        "no-dns-on-one-worker",
        ("Pods on all workers resolve names of the cluster",),
        "expected the address 10.96.0.1, got",
        drop_packets("meta l4proto { tcp, udp } th dport 53"),
    ),
    Mutation(
        "kube-proxy-not-syncing-on-one-node",
        ("Pods on all workers reach a Service",),
        "expected one of the Pods behind the Service to answer",
        run_on(last_worker, *scripts.freeze_container("kube-proxy")[:2]),
        may=("P4",),
    ),
    Mutation(
        "workload-short-of-pods",
        ("Every system workload is whole",),
        "coredns",
        run_kubectl(
            f"{SYSTEM} patch deployment coredns --type=strategic -p "
            '\'{"spec": {"template": {"spec": {"nodeSelector": {"sabotage": "nowhere"}}}}}\'',
            f"{SYSTEM} patch deployment coredns --type=json -p "
            '\'[{"op": "remove", "path": "/spec/template/spec/nodeSelector/sabotage"}]\'',
        ),
    ),
    Mutation(
        "names-of-one-machine",
        ("The cluster's names outlive any one machine",),
        "expected CoreDNS on several machines, found it on",
        move_coredns_to_one_node,
    ),
    Mutation(
        "no-load-balancer",
        ("Every system workload is whole",),
        "expected a workload controller, found none",
        delete_metallb_controller,
        may=("P4",),
    ),
    Mutation(
        "worker-not-ready",
        ("Every worker is Ready and labelled as one",),
        "expected Ready True",
        stop_kubelet(last_worker),
        # Scenarios read settings from the kubelet. Replicas on this node get no traffic. MetalLB may run there.
        may=("P3", "P4", "P12"),
    ),
    Mutation(
        "master-not-ready",
        ("Every control plane is Ready",),
        "expected Ready True",
        stop_kubelet(second_control_plane),
        may=("P12",),  # its scenarios read the kubelet's settings from the kubelet
    ),
    Mutation(
        "controller-manager-uses-its-local-api-server",
        ("The API server at the API's endpoint freezes",),
        "expected it to stay Ready|no outage is allowed",
        use_local_api_server,
        may=("P2",),  # the cluster is not configured as declared
    ),
    Mutation(
        "nothing-to-join-by",
        ("One worker more",),
        "expected srv.* to be built, found: workers joined",
        delete_object("configmap kubeadm-config"),
    ),
    Mutation(
        "etcd-with-one-member",
        (
            "Every control plane holds a healthy etcd member",
            "The Kubernetes API takes writes as soon as it has a majority of masters, and the site is up",
        ),
        "expected etcd on srvk8s-master01, srvk8s-master02, found|expected Kubernetes API writes to be down until",
        remove_etcd_member,
        rollback=True,
        may=("P2", "P3", "P4", "P7", "P8", "P13"),  # the second API server returns old data
    ),
    Mutation(
        "a-token-without-end",
        ("Tokens for joining the cluster expire",),
        "it has no expiry date",
        run_kubectl(
            f"{SYSTEM} create secret generic {TOKEN} --type=bootstrap.kubernetes.io/token "
            "--from-literal=token-id=sabota --from-literal=token-secret=0123456789abcdef "
            "--from-literal=usage-bootstrap-authentication=true",
            f"{SYSTEM} delete secret {TOKEN} --ignore-not-found",
        ),
    ),
    Mutation(
        "certificates-left-in-a-secret",
        ("Tokens for joining the cluster expire",),
        "expected the Secret kubeadm-certs to be owned by a token that expires",
        run_kubectl(
            f"{SYSTEM} delete secret kubeadm-certs --ignore-not-found && kubectl "
            f"{SYSTEM} create secret generic kubeadm-certs --from-literal=ca.key=sham",
            f"{SYSTEM} delete secret kubeadm-certs --ignore-not-found",
        ),
    ),
    Mutation(
        "another-chart-repository",
        ("Charts can be installed from the declared repositories",),
        "expected .*bitnami.*, found .*other",
        run_on(
            first_control_plane,
            "file=$(helm env HELM_REPOSITORY_CONFIG); cp $file /run/sabotage.yaml; "
            "sed -i 's/name: bitnami/name: other/' $file",
            "mv /run/sabotage.yaml $(helm env HELM_REPOSITORY_CONFIG)",
        ),
    ),
)
