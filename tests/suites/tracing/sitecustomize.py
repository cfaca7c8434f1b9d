"""Notes in the file $HAPROOF_TRACE which modules of the checkout a process imports, and in which it calls a function.

Python runs this module at its start if this folder is in PYTHONPATH. A tracer such as coverage.py would double the CPU
time of timed drills on Python 3.11. So each module and each function is compiled with one cached call at its start.
"""

import ast
import builtins
import functools
import os
import sys

ROOT = os.path.abspath(f"{__file__}/../../../..") + "/"  # pathlib would slow every start
TRACE = os.environ["HAPROOF_TRACE"]
NOTES = os.open(TRACE, os.O_WRONLY | os.O_APPEND)  # now, because a process may drop its privileges later
compile_unchanged = compile


@functools.cache
def note(line: str) -> None:
    """Write at once, because many processes end by a signal."""
    os.write(NOTES, line.encode())


def insert_note(node: ast.Module | ast.FunctionDef | ast.AsyncFunctionDef, line: str) -> None:
    """Put the call behind the docstring and the imports from `__future__`."""
    futures = sum(isinstance(child, ast.ImportFrom) and child.module == "__future__" for child in node.body)
    call = ast.parse(f"__note_use__({line!r})").body[0]
    node.body.insert((ast.get_docstring(node) is not None) + futures, call)


def compile_with_notes(source, filename, mode, flags=0, *arguments, **options):
    name = os.fsdecode(filename).removeprefix(ROOT)
    is_ours = name != os.fsdecode(filename) and not name.startswith(".venv/")
    if is_ours and mode == "exec" and not flags & ast.PyCF_ONLY_AST:
        source = ast.parse(source, filename)
        for node in ast.walk(source):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                insert_note(node, f"executed {name}\n")
        insert_note(source, f"imported {name}\n")
    return compile_unchanged(source, filename, mode, flags, *arguments, **options)


builtins.__note_use__ = note
builtins.compile = compile_with_notes  # importlib and pytest's rewriting of assertions both call it
# Other processes must not load this bytecode.
sys.pycache_prefix, sys.dont_write_bytecode = f"{os.path.dirname(TRACE)}/bytecode", False
