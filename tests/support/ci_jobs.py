"""Runs the commands of a printed job as GitHub and GitLab do, on a runner that keeps only the cache."""

import re
import shutil
import subprocess
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from string import Template
from tempfile import mkdtemp

import psutil
import yaml

from nightly.jobs import KEPT

SYSTEMS = ("github", "gitlab")


@dataclass
class Pipeline:
    """`repository` is cloned for each run. `variables` are those of the CI system; `path` is the runner's PATH.

    After a run, `uploaded` has the paths of its artifacts.
    """

    system: str
    text: str
    repository: Path
    folder: Path
    variables: dict[str, str]
    path: str = "/usr/sbin:/usr/bin:/sbin:/bin"
    system_variables: dict[str, str] = field(default_factory=dict)
    visibility: str = "private"

    def run(self, await_cancel=None):
        """Return the exit code. `await_cancel` gets the job's process; when it returns, the job is killed.

        As on GitHub, that kills all of its descendants, and so the healer.
        """
        self.home = Path(mkdtemp(dir=self.folder))
        self.work, self.log, self.summary = self.home / "work", self.home / "log", self.home / "summary"
        subprocess.run(["git", "clone", "-q", self.repository, self.work], check=True)
        self._copy(self.folder, self.work)
        document, self.uploaded = yaml.safe_load(self.text), []
        code = (self._run_github if self.system == "github" else self._run_gitlab)(document, await_cancel)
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
        with self.log.open("a") as log:
            shell = subprocess.Popen(
                ["bash", "-ec", script], cwd=self.work, env=variables, stdout=log, stderr=log, start_new_session=True
            )
        if await_cancel:
            try:
                await_cancel(shell)
            finally:
                kill_tree(shell.pid)
        return shell.wait()

    @staticmethod
    def _copy(source, destination):
        if (source / KEPT).exists():
            shutil.copytree(source / KEPT, destination / KEPT, dirs_exist_ok=True)


def kill_tree(pid):
    """Stop all processes first: none may notice that another has ended."""
    with suppress(psutil.NoSuchProcess):
        tree = [psutil.Process(pid), *psutil.Process(pid).children(recursive=True)]
        for end in (psutil.Process.suspend, psutil.Process.kill):
            for process in tree:
                with suppress(psutil.NoSuchProcess):
                    end(process)


def commit(repository, files):
    """Write the files by name, and commit them."""
    repository.mkdir(exist_ok=True)
    for name, text in files.items():
        (repository / name).write_text(text)
    script = "git init -q; git add .; git -c user.name=A -c user.email=a@example.org commit -qm edit --allow-empty"
    subprocess.run(["sh", "-ec", script], cwd=repository, check=True)
