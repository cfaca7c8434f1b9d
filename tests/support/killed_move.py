"""Moves the site's files, and is killed after one of the STEPS: `python -m tests.support.killed_move ENV NUMBER`."""

import os
import signal
import sys
import threading
from pkgutil import resolve_name
from unittest import mock

from rich.console import Console

from environments.roles import Role
from provisioning.actions.preparation import NodesPrepared
from provisioning.bringup import create_actions
from provisioning.build import run_actions
from provisioning.report import ProgressPrinter
from provisioning.session import open_session

# A function, and a text in the arguments of the call after which the build dies. Without one, it dies during the call.
COMMON = (
    ("provisioning.nas.move.write_record", "PREPARED"),
    ("provisioning.nas.copying.FileCopy.copy_live_site", None),
    ("provisioning.nas.copying.FileCopy._run_step", "'copy'"),
    ("provisioning.nas.copying.FileCopy._run_step", "'compare'"),
    ("provisioning.nas.move.write_record", "STOPPED"),
    ("provisioning.nas.volume.scale", ", 0)"),
    ("provisioning.nas.volume.stop_replicas", ""),
    ("provisioning.nas.copying.FileCopy._run_step", "'finish'"),
    ("provisioning.nas.move.write_record", "VERIFIED"),
    ("provisioning.nas.volume.call_if_there", "'wp-pvc'"),
    ("provisioning.nas.volume.delete_volume", ""),
    ("provisioning.nas.volume.create_volume", ""),
)
BEGUN, STARTED = ("provisioning.nas.move.write_record", "BEGUN"), ("provisioning.nas.volume.scale", "")
TO_NAS = (
    BEGUN,
    ("provisioning.nas.folder.NasFolder.create", ""),
    ("provisioning.nas.folder.NasFolder._run_on_worker", "problem link"),
    *COMMON,
    STARTED,
    ("provisioning.nas.client.write_files", ""),
    ("provisioning.nas.client.become_client", ""),
)
BACK = (
    BEGUN,
    ("provisioning.nas.copying.FileCopy.empty_destination", ""),
    *COMMON,
    ("provisioning.nas.client.leave_nas", ""),
    STARTED,
)
STEPS = tuple(dict.fromkeys((*TO_NAS, *BACK)))
DURING_S = 4


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def main(env, number):
    name, text = STEPS[int(number)]
    original = resolve_name(name)

    def call_and_die(*arguments):
        if text is None:
            threading.Timer(DURING_S, die).start()
        result = original(*arguments)
        if text is None or text in repr((None, *arguments[1:])):
            die()
        return result

    session = open_session(env)
    actions = {action.name: action for action in create_actions(session.environment, session.state)}
    checked, placed = actions["file compared with the target"], actions["files placed"]
    prepared = NodesPrepared(placed.survey, session.environment.with_role(Role.NFS))
    with mock.patch(name, call_and_die):
        run_actions([checked, prepared, placed], ProgressPrinter(Console(stderr=True)))


if __name__ == "__main__":
    main(*sys.argv[1:])
