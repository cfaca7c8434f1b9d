"""The files that replicas mount: the ConfigMap with those of `provisioning.php`, and the secrets of the mail server."""

import hashlib
import json
from pathlib import Path
from typing import Any

from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from common.errors import ActionFailed
from environments.model import Environment
from provisioning.php import read_files

PREFIX = "wordpress-files-"
LABEL = "haproof/site-files"


def create_config_map(namespace: str) -> dict[str, Any]:
    """The ConfigMap; its name ends with a digest of the files.

    Other files make another ConfigMap, and reach the replicas one by one in a rollout. kubelet would copy a change of
    a mounted ConfigMap into all running replicas.
    """
    files = read_files()
    digest = hashlib.sha256(json.dumps(files, sort_keys=True).encode()).hexdigest()[:10]
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": f"{PREFIX}{digest}", "namespace": namespace, "labels": {LABEL: "true"}},
        "immutable": True,
        "data": files,
    }


def delete_unused_config_maps(cluster: Cluster, namespace: str) -> None:
    """Delete earlier ConfigMaps that no ReplicaSet mounts; `kubectl rollout undo` needs the others.

    Raises ApiException.
    """
    timeout = {"_request_timeout": REQUEST_TIMEOUT_S}
    used = {create_config_map(namespace)["metadata"]["name"]}
    for revision in cluster.apps.list_namespaced_replica_set(namespace, **timeout).items:
        used |= {volume.config_map.name for volume in revision.spec.template.spec.volumes or () if volume.config_map}
    for stored in cluster.core.list_namespaced_config_map(namespace, label_selector=LABEL, **timeout).items:
        if stored.metadata.name not in used:
            cluster.core.delete_namespaced_config_map(stored.metadata.name, namespace, **timeout)


def list_mail_items(environment: Environment) -> list[dict[str, str]]:
    """The keys of `read_mail_secrets`, with the names of their files in a replica."""
    mail = environment.mail
    declared = {"password": mail.password, "ca.pem": mail.ca} if mail else {}
    return [{"key": f"mail-{name}", "path": name} for name, value in declared.items() if value]


def read_mail_secrets(environment: Environment) -> dict[str, bytes]:
    """The mail server's password and CA, by their keys in the site's Secret; raises ActionFailed."""
    mail, values = environment.mail, {}
    if mail and mail.password:
        values["mail-password"] = mail.password.reveal().encode()
    if mail and mail.ca:
        try:
            values["mail-ca.pem"] = Path(mail.ca).read_bytes()
        except OSError as error:
            raise ActionFailed(f"mail.ca: {mail.ca} cannot be read ({error.strerror})") from error
    return values
