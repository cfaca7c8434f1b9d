"""A pytest plugin that runs a sample of each test's cases: `python -m pytest -p tests.support.sample --sample N`."""

import random

import pytest

from common.grouping import group_pairs


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--sample", type=int, metavar="N", help="run N cases of each test, picked by --seed")


@pytest.hookimpl(trylast=True)  # after the selection by markers
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """The cases keep their order."""
    tests, draw = (
        group_pairs((item.nodeid.partition("[")[0], item) for item in items),
        random.Random(config.option.seed),
    )
    picked = {item for cases in tests.values() for item in draw.sample(cases, min(config.option.sample, len(cases)))}
    config.hook.pytest_deselected(items=[item for item in items if item not in picked])
    items[:] = [item for item in items if item in picked]
