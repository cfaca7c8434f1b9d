"""Mutations of what a WordPress expects of its host."""

import json
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

from environments.layout import NAME
from provisioning.actions.site import create_manifests
from tests.sabotage.harness import MutationHarness
from tests.sabotage.layers.site import install_plugin, patch_pods
from tests.sabotage.mutation import Mutation, TargetChange

LOCAL_SESSIONS = ("-c", "php_value auto_prepend_file none", "-c", "php_value session.save_path /tmp")
WRONG_MAIL_PASSWORD = 'add_action("phpmailer_init", fn($mailer) => $mailer->Password = "another");'


def change_container(field: str, change: Callable[[Any], Any]) -> TargetChange:
    """Change a field of the replicas' container; `change` gets the declared value."""

    def apply(harness: MutationHarness) -> AbstractContextManager[None]:
        declared = create_manifests(harness.environment, "")[-1]["spec"]["template"]["spec"]["containers"][0][field]
        patches = (json.dumps({"containers": [{"name": NAME, field: value}]}) for value in (change(declared), declared))
        return patch_pods(*patches)(harness)

    return apply


MUTATIONS = (
    Mutation(
        "apache-as-in-the-image",
        ("Dumps and logs are not served",),
        "expected debug.log to be refused, found status 200",
        change_container("args", lambda args: args[:-2]),
        may=("P3", "P4", "P7", "P9", "P10"),  # the Deployment is not as declared, and /wp-admin leads to HTTP
    ),
    Mutation(
        "sessions-on-the-pods-disk",
        ("A PHP session goes on at every replica",),
        "expected the session to count 2, found status 200: 1",
        change_container("args", lambda args: [*args, *LOCAL_SESSIONS]),
        may=("P3", "P4"),  # the Deployment is not as declared
    ),
    Mutation(
        "no-scheduler",
        ("A scheduled post is published without visitors",),
        "expected the post to be published within .*, found the status future",
        change_container("command", lambda _: None),
        may=("P3", "P4", "P7"),  # the Deployment is not as declared
    ),
    Mutation(
        "wrong-mail-password",
        ("The site sends e-mail",),
        "expected the mail server to accept an e-mail, found: .*authenticate",
        install_plugin(WRONG_MAIL_PASSWORD),
    ),
)
