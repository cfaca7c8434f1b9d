"""Which files a part has executed, and whether a change of a file can affect that part."""

import ast
from collections.abc import Callable
from pathlib import Path
from typing import Self

from pydantic import BaseModel

FOLDER = "docs/development/executed"  # in docs/, where a new trace is no change of the code
TRACER = Path(__file__).with_name("tracing")
# Some of their modules run on machines, where no tracer sees them.
SHIPPED = ("lab", "provisioning")
MAIN = '__name__ == "__main__"'  # such a program may be imported here, and run on a machine
DEFINITIONS = (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)


class Trace(BaseModel):
    """A function has run in each `executed` module. The `imported` ones have only defined their names."""

    executed: list[str]
    imported: list[str]

    @classmethod
    def read_notes(cls, file: Path) -> Self:
        """Collect what `tracing/sitecustomize.py` has written."""
        notes = [line.split(" ", 1) for line in file.read_text().splitlines()]
        executed = {name for use, name in notes if use == "executed"}
        return cls(executed=sorted(executed), imported=sorted({name for _, name in notes} - executed))

    @classmethod
    def read(cls, root: Path, part: str) -> Self | None:
        """Return the trace of the part's last pass, if there is one."""
        file = root / FOLDER / f"{part}.json"
        return cls.model_validate_json(file.read_text()) if file.exists() else None

    def write(self, root: Path, part: str) -> None:
        (root / FOLDER).mkdir(parents=True, exist_ok=True)
        (root / FOLDER / f"{part}.json").write_text(self.model_dump_json() + "\n")

    def is_affected(self, name: str, read_versions: Callable[[], tuple[str, str]]) -> bool:
        """Whether the part may run differently now that this file has changed."""
        package = get_package(name)
        if not name.endswith(".py"):  # a template, a script or a feature
            return package in map(get_package, self.executed + self.imported)
        if name not in self.executed + self.imported and package not in SHIPPED:
            return False
        before, after = read_versions()
        may_run = name not in self.imported or (package in SHIPPED and MAIN in before)
        return describe_code(before, with_bodies=may_run) != describe_code(after, with_bodies=may_run)


def get_package(name: str) -> str:
    """The top folder of a path, and for tests the one below it; empty for a file at the top."""
    folders = name.split("/")[:-1]
    return "/".join(folders[: 2 if name.startswith("tests/") else 1])


def describe_code(text: str, *, with_bodies: bool) -> str:
    """A module without comments, docstrings and imports; the bodies of its functions are optional."""
    try:
        module = ast.parse(text)
    except SyntaxError:
        return text
    for node in ast.walk(module):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and not with_bodies:
            node.body = []
        elif isinstance(node, DEFINITIONS):
            statements = node.body[ast.get_docstring(node) is not None :]
            node.body = [one for one in statements if not isinstance(one, ast.Import | ast.ImportFrom)]
    return ast.dump(module)
