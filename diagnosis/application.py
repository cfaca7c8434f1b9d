"""Explains what fails in a replica itself: the site's code, or its files."""

import re
from posixpath import basename

from common.quotes import select_errors, shorten
from diagnosis.cause import Cause
from diagnosis.replicas import ROOT, Replica, Stage
from environments.model import Environment
from environments.roles import Role
from health.part_state import PartState
from provisioning.nas.jobs import RUN_ON_FILES
from provisioning.nodes.job import SITE_OWNER
from provisioning.target import manual

# What WordPress can do without: a plugin, a drop-in, the mark of an update. Only names that a shell keeps.
OPTIONAL = re.compile(
    rf"{ROOT}(/wp-content/(?:mu-)?plugins/[\w.-]+|/wp-content/[\w-]+\.php|/\.maintenance)(?=$|[/:\s])", re.ASCII
)
PLAIN = re.compile(r"[\w./-]+", re.ASCII)


def explain_code(environment: Environment, replica: Replica, problem: PartState) -> Cause:
    """Why a replica that reaches its files and its database responds with `problem`."""
    log, rendering = select_errors(replica.log), replica.rendering
    response = [f"the response: {shorten(replica.shown)}"] if replica.shown else []
    logged = [f"log of {replica.name}: {line}" for line in log]
    evidence = response + logged
    if problem.is_late:
        what = f"PHP does not respond in time on {replica.node}, although its files and its database do"
        return Cause(what, (), certain=False, evidence=tuple(evidence))
    fatal = next((line for line in log if re.search(r"PHP (Fatal|Parse) error", line)), "").partition("\\n")[0]
    ended = f"{rendering.error} in {rendering.file}" if rendering.file else rendering.error
    # A page that PHP renders to its end fails in Apache, if that has logged something.
    said = fatal or (log[-1] if log and rendering.is_clean else ended) or replica.probe.error
    commands: tuple[str, ...] = ()
    if optional := OPTIONAL.search(said):
        path = f"{environment.nfs.export}{optional[1]}"
        commands = (_on_file_server(environment, f"mv {path} {path}.off"),)
        evidence = [*response, "replicas cache files: the command may need two minutes to take effect", *logged]
    elif PLAIN.fullmatch(rendering.theme):
        statement = (
            f"UPDATE wp_options SET option_value = '{rendering.theme}' WHERE option_name IN ('template', 'stylesheet')"
        )
        machine = environment.with_role(Role.NDB_SQL)[0]
        commands = (manual.on_database(environment, machine, statement, environment.wordpress.database),)
        evidence.append(f"the command switches to the installed theme {rendering.theme}")
    what = f"WordPress responds with {problem}" + (f": {shorten(said).rstrip('.')}" if said else "")
    return Cause(what, commands, evidence=tuple(evidence))


def explain_files(environment: Environment, replica: Replica) -> Cause:
    """Why a replica cannot read the site's files, or cannot store an upload."""
    probe, server = replica.probe, environment.with_role(Role.NFS)[0]
    nas = environment.nfs.server
    if not probe.error:
        source = f"the NAS at {nas}" if nas else f"the file server {server.name}"
        return Cause(f"the replica on {replica.node} waits for {source}", (), certain=False)
    commands: tuple[str, ...] = ()
    if probe.denied_folder.startswith(f"{ROOT}/") and PLAIN.fullmatch(probe.denied_folder):
        path = f"{environment.nfs.export}{probe.denied_folder.removeprefix(ROOT)}"
        # A NAS lets no client change owners.
        repairs = (*(() if nas else (f"chown -R {SITE_OWNER}: {path}",)), f"chmod -R u+rwX {path}")
        commands = tuple(_on_file_server(environment, repair) for repair in repairs)
    elif "Stale file handle" in probe.error:  # a new Pod mounts the directory again
        delete = f"kubectl --kubeconfig /etc/kubernetes/admin.conf delete pod {replica.name}"
        commands = (manual.on_machine(environment, environment.first_control_plane, delete),)
    doing = "store an upload" if probe.stage is Stage.UPLOAD else "read the site's files"
    return Cause(f"PHP cannot {doing}: {shorten(probe.error)}", commands)


def _on_file_server(environment: Environment, command: str) -> str:
    as_site = f"{basename(RUN_ON_FILES)} " if environment.nfs.server else ""
    return manual.on_machine(environment, environment.with_role(Role.NFS)[0], as_site + command)
