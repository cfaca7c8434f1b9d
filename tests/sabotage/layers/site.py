"""Mutations of the site: number and placement of replicas, files, secrets."""

import base64
import json
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from environments.layout import NAME, NAMESPACE, SELECTOR
from provisioning.actions.site import (
    CLAIM,
    MOUNT_OPTIONS,
    READINESS_PROBE,
    RESOLVER,
    SECRET,
    VOLUME,
    SiteDeclared,
    SiteRunning,
    create_manifests,
)
from tests.sabotage.harness import MutationHarness
from tests.sabotage.layers.cluster import patch_object, run_kubectl
from tests.sabotage.layers.edge import change_ingress
from tests.sabotage.layers.nodes import last_worker
from tests.sabotage.mutation import Mutation, TargetChange, combine_changes, run_on

IN_NAMESPACE = f"-n {NAMESPACE}"
WAIT_FOR_ROLLOUT = f"kubectl {IN_NAMESPACE} rollout status deployment/{NAME} --timeout=200s >/dev/null"
UPLOADS = "/var/www/html/wp-content/uploads"
# WordPress prefers keys from environment variables.
KEYS = [
    f"WORDPRESS_{n}"
    for n in ("AUTH_KEY", "SECURE_AUTH_KEY", "LOGGED_IN_KEY", "AUTH_SALT", "SECURE_AUTH_SALT", "LOGGED_IN_SALT")
]
# All keys differ: WordPress ignores duplicates (wp_salt).
KEYS_PER_POD = ", ".join(
    (
        '{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}',
        *(f'{{"name": "{key}", "value": "{key} of $(POD)"}}' for key in KEYS),
    )
)


def replace_all_at_once(change: str) -> str:
    """Return the arguments of a kubectl command that makes a change and replaces all replicas at once.

    One by one, as declared, takes twice as long.
    """
    strategy = '{"spec": {"strategy": {"rollingUpdate": {"maxUnavailable": @}}}}'
    patch = f"{IN_NAMESPACE} patch deployment {NAME} -p"
    all_at_once, one_by_one = (f"{patch} '{strategy.replace('@', value)}'" for value in ('"100%"', "null"))
    return (
        f"{all_at_once} && kubectl {change} && {WAIT_FOR_ROLLOUT} || failed=1; "
        f'kubectl {one_by_one} && test -z "${{failed:-}}"'
    )


RESTART_REPLICAS = replace_all_at_once(f"{IN_NAMESPACE} rollout restart deployment/{NAME}")


def patch_replicas(patch: str, undo: str) -> TargetChange:
    """Patch the Deployment and replace all replicas; both arguments are strategic merge patches."""
    command = f"{IN_NAMESPACE} patch deployment {NAME} --type=strategic -p"
    return run_kubectl(replace_all_at_once(f"{command} '{patch}'"), replace_all_at_once(f"{command} '{undo}'"))


def patch_pods(pod: str, undo: str) -> TargetChange:
    """Patch the `spec` of the Pod template, as `patch_replicas` does."""
    return patch_replicas(
        f'{{"spec": {{"template": {{"spec": {pod}}}}}}}', f'{{"spec": {{"template": {{"spec": {undo}}}}}}}'
    )


def run_in_replica(change: str, undo: str) -> TargetChange:
    """Run shell commands in the mount namespace of the last worker's replica; `undo` may fail: the replica may be gone.

    Apache restarts gracefully after both, because it caches PHP files.
    """
    enter = (
        "pid=$(crictl inspect -o go-template --template '{{.info.pid}}' "
        f"$(crictl ps -q --name '^{NAME}$' | head -1)); nsenter -t $pid -m -p --"
    )
    restart = "kill -USR1 $pid"
    return run_on(last_worker, f"{enter} sh -c '{change}'; {restart}", f"{enter} sh -c '{undo}' && {restart} || true")


@contextmanager
def write_password_to_annotation(harness: MutationHarness) -> Iterator[None]:
    """Put the password into an annotation, as `kubectl apply` would."""
    password = harness.environment.wordpress.database_password.reveal()
    body = {"metadata": {"annotations": {"last-applied": f"WORDPRESS_DB_PASSWORD={password}"}}}
    try:
        harness.cluster.apps.patch_namespaced_deployment(NAME, NAMESPACE, body)
        yield
    finally:
        # ReplicaSets copy the annotation and keep it.
        for target in (f"deployment {NAME}", f"replicaset -l {SELECTOR}"):
            harness.kubectl(f"{IN_NAMESPACE} annotate {target} last-applied-")


@contextmanager
def change_password_in_secret(harness: MutationHarness) -> Iterator[None]:
    """Change the password in the Secret: only new replicas read it. Undone by the build's actions."""
    password = base64.b64encode(b"another").decode()
    try:
        harness.kubectl(f'{IN_NAMESPACE} patch secret {SECRET} -p \'{{"data": {{"password": "{password}"}}}}\'')
        yield
    finally:
        SiteDeclared(harness.cluster).apply()
        SiteRunning(harness.cluster).apply()


@contextmanager
def write_password_to_log(harness: MutationHarness) -> Iterator[None]:
    """Write the password to a replica's log; the log is deleted with the replica."""
    password = harness.environment.wordpress.database_password.reveal()
    machine = last_worker(harness)
    pod = harness.kubectl(
        f"{IN_NAMESPACE} get pods -l {SELECTOR} --field-selector spec.nodeName={machine.name} -o name"
    ).split()[0]
    try:
        harness.kubectl(
            f"{IN_NAMESPACE} exec -i {pod} -- sh -c 'cat > /proc/1/fd/1'", stdin=f"connecting with {password}\n"
        )
        yield
    finally:
        harness.kubectl(f"{IN_NAMESPACE} delete {pod} && {WAIT_FOR_ROLLOUT}")


@contextmanager
def use_volume_on_node(harness: MutationHarness) -> Iterator[None]:
    """Bind the claim to a local folder of each node. Scales the site to zero during the change."""
    volume = (
        f'{{"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {{"name": "{VOLUME}"}}, "spec": {{'
        '"storageClassName": "manual", "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteMany"], '
        '"hostPath": {"path": "/var/lib/sabotage"}}}'
    )
    delete = "delete --ignore-not-found --timeout=60s"
    delete_both = f"{delete} pvc {CLAIM} {IN_NAMESPACE}; kubectl {delete} pv {VOLUME}"
    save = "-o json > /run/sabotage-{}.json"
    # Fields that the API filled in would bind the volume to the deleted claim.
    remove_api_fields = (
        'for f in pv pvc; do python3 -c \'import json, sys; o = json.load(open(sys.argv[1])); o.pop("status"); '
        'm = o["metadata"]; [m.pop(k, None) for k in ("uid", "resourceVersion", "creationTimestamp", "finalizers", '
        '"managedFields")]; o["spec"].pop("claimRef", None); json.dump(o, open(sys.argv[1], "w"))\' '
        "/run/sabotage-$f.json; done"
    )
    harness.kubectl(
        f"get pv {VOLUME} {save.format('pv')}; kubectl {IN_NAMESPACE} get pvc {CLAIM} {save.format('pvc')}; "
        f"{remove_api_fields}"
    )
    try:
        harness.kubectl(
            f"{IN_NAMESPACE} scale deployment {NAME} --replicas=0 && "
            f"kubectl {IN_NAMESPACE} wait pod -l {SELECTOR} --for=delete --timeout=90s"
        )
        harness.kubectl(
            f"{delete_both}; kubectl create -f - <<'END'\n{volume}\nEND\nkubectl create -f /run/sabotage-pvc.json"
        )
        harness.kubectl(f"{IN_NAMESPACE} wait pvc {CLAIM} --for=jsonpath={{.status.phase}}=Bound --timeout=60s")
        yield
    finally:
        try:
            harness.kubectl(
                f"{delete_both}; kubectl create -f /run/sabotage-pv.json; kubectl create -f /run/sabotage-pvc.json"
            )
        finally:
            replicas = harness.environment.wordpress.replicas
            harness.kubectl(f"{IN_NAMESPACE} scale deployment {NAME} --replicas={replicas} && {WAIT_FOR_ROLLOUT}")


def move_replicas_to_one_worker(harness: MutationHarness) -> AbstractContextManager[None]:
    """Move all replicas to one worker."""
    selector = f'"nodeSelector": {{"kubernetes.io/hostname": "{last_worker(harness).name}"}}'
    spread = json.dumps(
        create_manifests(harness.environment, "")[-1]["spec"]["template"]["spec"]["topologySpreadConstraints"]
    )
    change = patch_pods(
        f'{{{selector}, "topologySpreadConstraints": null}}',
        f'{{"nodeSelector": null, "topologySpreadConstraints": {spread}}}',
    )
    return change(harness)


def set_mount_options(*options: str) -> TargetChange:
    """Change the volume's mount options; they apply to replicas that start later."""
    return patch_object(
        f"pv {VOLUME}", {"mountOptions": [*options, "nfsvers=3"]}, {"mountOptions": list(MOUNT_OPTIONS)}
    )


@contextmanager
def restart_replicas(harness: MutationHarness) -> Iterator[None]:
    """Restart all replicas, for changes that only new replicas use."""
    harness.kubectl(RESTART_REPLICAS)
    yield


@contextmanager
def restart_replicas_at_the_end(harness: MutationHarness) -> Iterator[None]:
    """Restart all replicas at the end. As the first of several changes, it is undone last."""
    try:
        yield
    finally:
        harness.kubectl(RESTART_REPLICAS)


def install_plugin(plugin: str) -> TargetChange:
    """Install a WordPress plugin on all pages; `@@` stands for the virtual address.

    A replica writes the file: the NFS server caches names, and notices a change on its own disk late.
    """

    @contextmanager
    def apply(harness: MutationHarness) -> Iterator[None]:
        folder, in_replica = "/var/www/html/wp-content/mu-plugins", f"{IN_NAMESPACE} exec -i deployment/{NAME} -- sh -c"
        code = "<?php " + plugin.replace("@@", str(harness.environment.wordpress.vip))
        try:
            harness.kubectl(f"{in_replica} 'mkdir -p {folder} && cat > {folder}/sabotage.php'", stdin=code)
            yield
        finally:
            harness.kubectl(f"{in_replica} 'rm -rf {folder}'")

    # Replicas cache the content of the folder.
    return combine_changes(restart_replicas_at_the_end, apply)


# The site has a second defence: it refuses staff who have not passed Access.
ACCEPT_PASSWORDS = 'remove_all_filters("check_password"); remove_all_filters("authenticate", PHP_INT_MAX);'
EMPTY_DIR = (
    '{"volumes": [{"name": "own", "emptyDir": {}}], "containers": [{"name": "wordpress", "volumeMounts": '
    f'[{{"name": "own", "mountPath": "{UPLOADS}"}}]}}]}}'
)
NO_EMPTY_DIR = (
    '{"volumes": [{"name": "own", "$patch": "delete"}], "containers": [{"name": "wordpress", "volumeMounts": '
    f'[{{"mountPath": "{UPLOADS}", "$patch": "delete"}}]}}]}}'
)
NO_KEYS = ", ".join(f'{{"name": "{key}", "$patch": "delete"}}' for key in ("POD", *KEYS))
# Like a cache in front of the site: POST requests pass, GET requests get an old page.
OLD_PAGE = base64.b64encode(
    b"""<?php
if ($_SERVER['REQUEST_METHOD'] === 'GET' && $_SERVER['REQUEST_URI'] === '/') { exit('<html>an old page</html>'); }
define('WP_USE_THEMES', true);
require '/var/www/html/wp-blog-header.php';
"""
).decode()
# Like an object cache in each replica, which does not learn of the others' changes.
KEEP_CONTENT = """add_filter('rest_prepare_post', function ($response, $post) {
    $file = "/tmp/sabotage-$post->ID";
    if ($_SERVER['REQUEST_METHOD'] !== 'GET' || !is_file($file)) { file_put_contents($file, $post->post_content); }
    $response->data['content']['raw'] = file_get_contents($file);
    return $response;
}, 10, 2);"""
DECLARED_SCENARIO = ("The site is configured as declared",)
MUTATIONS = (
    Mutation(
        "another-password-for-new-replicas",
        DECLARED_SCENARIO,
        "apply Secret wordpress-db: data.password",
        change_password_in_secret,
    ),
    Mutation(
        "two-replicas",
        ("Every replica is Ready, each on a worker of its own",),
        "expected 3 replicas Ready",
        run_kubectl(
            f"{IN_NAMESPACE} scale deployment {NAME} --replicas=2 && {WAIT_FOR_ROLLOUT}",
            f"{IN_NAMESPACE} scale deployment {NAME} --replicas=3 && {WAIT_FOR_ROLLOUT}",
        ),
    ),
    Mutation(
        "all-replicas-on-one-worker",
        ("Every replica is Ready, each on a worker of its own",),
        "expected at most 1 on a worker",
        move_replicas_to_one_worker,
    ),
    Mutation(
        "resolver-as-it-comes",
        ("A name that nobody answers holds no page up for long",),
        "expected the resolver to give up within 10 s, found 40 s",
        patch_pods('{"dnsConfig": {"options": null}}', json.dumps({"dnsConfig": RESOLVER})),
    ),
    Mutation(
        "stale-files-on-one-replica",
        ("An image that is uploaded through the virtual address is on every replica",),
        "expected .* as uploaded, found status (301|404)",
        run_in_replica(f"mkdir -p {UPLOADS} && mount -t tmpfs sabotage {UPLOADS}", f"umount {UPLOADS}"),
    ),
    Mutation(
        "cached-page-on-one-replica",
        (
            "A post that is published through the virtual address is there for everybody",
            "A private post that is saved through the virtual address is on every replica",
        ),
        "in the list of posts, found no such post",
        combine_changes(
            restart_replicas_at_the_end,
            run_in_replica(
                f"echo {OLD_PAGE} | base64 -d > /dev/shm/index.php && "
                "mount --bind /dev/shm/index.php /var/www/html/index.php",
                "umount -l /var/www/html/index.php",
            ),
        ),
    ),
    Mutation(
        "old-content-on-each-replica",
        ("A worker's container runtime stops",),
        r"writes \(update\) acknowledged and lost",
        install_plugin(KEEP_CONTENT),
    ),
    Mutation(
        "uploads-on-the-pods-disk",
        ("An image that is uploaded through the virtual address is on every replica", "All replicas are deleted"),
        r"expected .* as uploaded|writes \(upload\) acknowledged and lost",
        patch_pods(EMPTY_DIR, NO_EMPTY_DIR),
    ),
    Mutation(
        "keys-of-each-pod",
        ("A login on one replica is valid on all",),
        "to be valid here, found it rejected",
        patch_pods(
            f'{{"containers": [{{"name": "wordpress", "env": [{KEYS_PER_POD}]}}]}}',
            f'{{"containers": [{{"name": "wordpress", "env": [{NO_KEYS}]}}]}}',
        ),
        may=("P4", "P7", "P9", "P10"),  # their scenarios log in, and another replica serves the next request
    ),
    Mutation(
        "no-readiness-probe",
        DECLARED_SCENARIO,
        r"apply Deployment wordpress: .*containers\[0\].readinessProbe",
        patch_pods(
            '{"containers": [{"name": "wordpress", "readinessProbe": null}]}',
            json.dumps({"containers": [{"name": "wordpress", "readinessProbe": READINESS_PROBE}]}),
        ),
    ),
    Mutation(
        "updates-stop-all-replicas",
        DECLARED_SCENARIO,
        "apply Deployment wordpress: spec.strategy",
        patch_object(
            f"{IN_NAMESPACE} deployment {NAME}",
            {"strategy": {"type": "Recreate", "rollingUpdate": None}},
            {"strategy": {"type": "RollingUpdate"}},
        ),
    ),
    Mutation(
        "files-deleted-with-their-claim",
        DECLARED_SCENARIO,
        "apply PersistentVolume wp-pv: spec.persistentVolumeReclaimPolicy",
        patch_object(
            f"pv {VOLUME}", {"persistentVolumeReclaimPolicy": "Recycle"}, {"persistentVolumeReclaimPolicy": "Retain"}
        ),
    ),
    Mutation(
        "soft-mount",
        ("Replicas may write, and wait for their files without end",),
        "expected wp-pv mounted hard, found .*soft",
        set_mount_options("soft"),
    ),
    Mutation(
        "claim-on-the-nodes-disk",
        ("The site's files are on the declared export",),
        "on NFS, found another kind of volume",
        use_volume_on_node,
        may=("P3", "P4", "P9", "P10"),
    ),
    Mutation(
        "password-in-a-manifest",
        ("No password in what people can read",),
        "Deployment wordpress: expected no password",
        write_password_to_annotation,
    ),
    Mutation(
        "password-in-a-log",
        ("No password in what people can read",),
        "log of .*: expected no password",
        write_password_to_log,
    ),
    Mutation(
        "no-room-for-one-more",
        ("One replica more",),
        "expected 4 replicas Ready",
        run_kubectl(
            f"{IN_NAMESPACE} create quota sabotage --hard=pods=3",
            f"{IN_NAMESPACE} delete quota sabotage --ignore-not-found",
        ),
    ),
    Mutation(
        "soft-mounts-in-force",
        ("Losing the file server makes uploads wait and fails none",),
        "expected every upload to wait|uploads by editors: .*back after|acknowledged and lost",
        # A page reads many files: with longer timeouts, a request can last until the file server is back.
        combine_changes(
            restart_replicas_at_the_end, set_mount_options("soft", "timeo=5", "retrans=0"), restart_replicas
        ),
    ),
    Mutation(
        "address-told-by-pages",
        ("No public response contains an address of the origin",),
        "expected no address, found the virtual address",
        install_plugin('header("X-Served-By: @@");'),
    ),
    Mutation(
        "application-passwords-from-outside",
        ("No path of the public host takes a password without Access",),
        "REST with an application password: expected the password to be refused",
        install_plugin(f'remove_all_filters("wp_is_application_passwords_available"); {ACCEPT_PASSWORDS}'),
    ),
    Mutation(
        "xml-rpc-from-outside",
        ("No path of the public host takes a password without Access",),
        "XML-RPC with the administrator's password: expected the password to be refused",
        combine_changes(
            change_ingress(lambda rules: rules[1:]),
            install_plugin(f'remove_all_filters("xmlrpc_enabled"); {ACCEPT_PASSWORDS}'),
        ),
        may=("P9", "P12"),  # their scenarios check the tunnel's rules, too
    ),
    Mutation(
        "administration-closed-inside",
        ("Inside, the virtual address serves the administration without Access",),
        "expected the site's login",
        install_plugin(
            'if ($_SERVER["HTTP_HOST"] === "@@" && basename($_SERVER["SCRIPT_NAME"]) === "wp-login.php") '
            "{ http_response_code(403); exit; }"
        ),
        may=("P3", "P4", "P7"),  # their scenarios log in there
    ),
)
