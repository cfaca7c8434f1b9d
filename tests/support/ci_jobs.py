"""Runs the commands of a printed job as GitHub and GitLab do, on a runner that keeps only the cache."""

import os
import re
import shlex
import shutil
import signal
import subprocess
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from string import Template
from tempfile import mkdtemp

import psutil
import yaml

from common.poll import DeadlineExceeded, poll
from nightly.jobs import KEPT

SYSTEMS = ("github", "gitlab")
# As in GitLab's shells/bash.go, which passes the script on standard input.
GITLAB_SCRIPT = "trap 'exit 1' TERM\nset -eo pipefail\n(trap 'exit 1' TERM; eval {}) < /dev/null\n"
GITLAB_GRACE_S, DOCKER_GRACE_S = 600, 6


@dataclass
class Pipeline:
    """`repository` is cloned for each run. `variables` are those of the CI system; `path` is the runner's PATH.

    `executor` is GitLab's: `shell` or `docker`. `github_waits_s` follow GitHub's SIGINT and SIGTERM.
    After a run, `uploaded` has the paths of its artifacts, and `killed` the commands that the runner has killed.
    """

    system: str
    text: str
    repository: Path
    folder: Path
    variables: dict[str, str]
    path: str = "/usr/sbin:/usr/bin:/sbin:/bin"
    system_variables: dict[str, str] = field(default_factory=dict)
    visibility: str = "private"
    executor: str = "shell"
    github_waits_s: tuple[float, float] = (7.5, 2.5)

    def run(self, await_cancel=None):
        """Return the exit code. `await_cancel` gets the job's process; when it returns, the job is cancelled.

        The runner is thrown away after the job, which kills what is left of a cancelled step, also the healer.
        """
        self.home = Path(mkdtemp(dir=self.folder))
        self.work, self.log, self.summary = self.home / "work", self.home / "log", self.home / "summary"
        subprocess.run(["git", "clone", "-q", self.repository, self.work], check=True)
        self._copy(self.folder, self.work)
        document, self.uploaded = yaml.safe_load(self.text), []
        self._cancelled, self.killed = [], []
        try:
            code = (self._run_github if self.system == "github" else self._run_gitlab)(document, await_cancel)
        finally:
            self._kill_rest()
        self._copy(self.work, self.folder)
        return code

    def _run_github(self, document, await_cancel):
        ((job,), code) = document["jobs"].values(), 0
        inputs = (document["on"]["workflow_dispatch"] or {}).get("inputs", {})
        known = {
            name: self.variables.get(name.upper(), one["default"]) for name, one in inputs.items()
        } | self.variables
        paths, is_prepared = self.home / "paths", False
        paths.touch()
        is_private = self.visibility == "private"
        known["repository.private"] = str(is_private).lower()
        for step in job["steps"]:
            condition = step.get("if", "")
            if (code and not condition) or ("prepare" in condition and not is_prepared):
                continue
            if f"&& {'!' if is_private else ''}github.event.repository.private" in condition:
                continue
            if "upload-artifact" in step.get("uses", ""):
                self.uploaded.append(step["with"]["path"])
            if "run" not in step:
                continue
            variables = {name: self._expand(value, known) for name, value in (job["env"] | step.get("env", {})).items()}
            variables["PATH"] = ":".join([*paths.read_text().split(), self.path])
            variables |= {"GITHUB_PATH": str(paths), "GITHUB_STEP_SUMMARY": str(self.summary)}
            result = self._run_shell(step["run"], variables, await_cancel if is_prepared and not condition else None)
            is_prepared |= step.get("id") == "prepare" and not result
            code = code or result
        return code

    def _run_gitlab(self, document, await_cancel):
        (job,) = document.values()
        rule = next(one for one in job["rules"] if "VISIBILITY" not in one["if"] or f'"{self.visibility}"' in one["if"])
        variables = {name: str(value) for name, value in job["variables"].items()} | rule["variables"] | self.variables
        paths = [*job["artifacts"]["paths"], *job["artifacts"]["reports"].values()]
        self.uploaded = [Template(path).substitute(variables) for path in paths]
        code = self._run_shell("\n".join(job["before_script"] + job["script"]), variables, await_cancel)
        self._run_shell("\n".join(job["after_script"]), variables)
        return code

    @staticmethod
    def _expand(value, known):
        return re.sub(r"\$\{\{ (?:github\.event|\w+)\.([\w.]+) }}", lambda match: known.get(match[1], ""), value)

    def _run_shell(self, script, variables, await_cancel=None):
        variables = {"HOME": str(self.home), "PATH": self.path, **self.system_variables, **variables}
        file, is_github = Path(mkdtemp(dir=self.home)) / "script", self.system == "github"
        file.write_text(script if is_github else GITLAB_SCRIPT.format(shlex.quote(script)))
        with self.log.open("a") as log, (Path(os.devnull) if is_github else file).open() as source:
            shell = subprocess.Popen(
                # The tests may run in the background of a shell, which ignores SIGINT for them.
                ["env", "--default-signal=INT", "bash", *(["-e", file] if is_github else [])],
                cwd=self.work,
                env=variables,
                stdin=source,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        if await_cancel:
            try:
                await_cancel(shell)
            finally:
                if shell.poll() is None:
                    self._cancelled = [psutil.Process(shell.pid)]
                    self._cancelled = list_tree(self._cancelled)
                    getattr(self, f"_cancel_{'github' if is_github else self.executor}")(shell)
        return shell.wait()

    def _cancel_github(self, shell):
        """Only the step's first process gets the signals (actions/runner, ProcessInvoker.cs)."""
        for number, wait_s in zip((signal.SIGINT, signal.SIGTERM), self.github_waits_s, strict=True):
            shell.send_signal(number)
            with suppress(subprocess.TimeoutExpired):
                shell.wait(wait_s)
        shell.kill()

    def _cancel_shell(self, shell):
        """The process group gets them; the runner waits for all that have the job's output (helpers/process/)."""
        os.killpg(shell.pid, signal.SIGTERM)
        if not await_end(self._cancelled, GITLAB_GRACE_S):
            os.killpg(shell.pid, signal.SIGKILL)

    def _cancel_docker(self, _):
        """Each process gets SIGTERM, the newest first (shells/bash.go). Then the container ends."""
        for process in sorted(self._cancelled, key=lambda one: (one.create_time(), one.pid), reverse=True):
            with suppress(psutil.NoSuchProcess):
                process.terminate()
            await_end([process], DOCKER_GRACE_S)
        self._kill_rest()

    def _kill_rest(self):
        """Stop all processes first: none may notice that another has ended."""
        rest = list_tree(self._cancelled)
        for process in rest:
            with suppress(psutil.NoSuchProcess):
                process.suspend()
                self.killed.append(shlex.join(process.cmdline()))
        for process in rest:
            with suppress(psutil.NoSuchProcess):
                process.kill()

    @staticmethod
    def _copy(source, destination):
        if (source / KEPT).exists():
            shutil.copytree(source / KEPT, destination / KEPT, dirs_exist_ok=True)


def list_tree(processes):
    """Those that still run, with their descendants."""
    tree = []
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            if process.is_running() and process.status() != psutil.STATUS_ZOMBIE:
                tree += [process, *process.children(recursive=True)]
    return list(dict.fromkeys(tree))


def await_end(processes, timeout_s):
    with suppress(DeadlineExceeded):
        return poll("their end", lambda: not list_tree(processes), timeout_s=timeout_s, interval_s=0.05)
    return False


def commit(repository, files):
    """Write the files by name, and commit them."""
    repository.mkdir(exist_ok=True)
    for name, text in files.items():
        (repository / name).write_text(text)
    script = "git init -q; git add .; git -c user.name=A -c user.email=a@example.org commit -qm edit --allow-empty"
    subprocess.run(["sh", "-ec", script], cwd=repository, check=True)
