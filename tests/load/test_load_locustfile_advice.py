"""The error of a locustfile says what to do."""

import re
import sys

import pytest

from load.locustfile import inspect_locustfile
from load.run import LoadNotStarted

OLD_STYLE = b"from locust import *\nclass Pages(TaskSet): pass\nclass Reader(HttpUser): task_set = Pages"
CASES = {
    **{name: ("import locust".encode(name), "its modules as UTF-8") for name in ("utf-16", "utf-16-be", "utf-32")},
    "task_set": (OLD_STYLE, "tasks = [Pages]"),
    "module": (b"import nothing", f"install it for haproof's Python, {sys.executable}"),
}


@pytest.mark.parametrize(("source", "advice"), CASES.values(), ids=CASES)
def test_error_has_advice(tmp_path, source, advice):
    (tmp_path / "visits.py").write_bytes(source)
    with pytest.raises(LoadNotStarted, match=re.escape(advice)):
        inspect_locustfile(tmp_path / "visits.py")
