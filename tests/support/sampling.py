"""A pytest plugin for ``--sample``, with which ``./test.sh`` leaves most repetitions of a test to ``./test.sh all``.

Every test function still runs. A property gets a fifth of its examples. A test with the parameter ``seed``, or one in
``SLOW``, runs a fifth of its variants.
"""

from collections import defaultdict

import pytest

STRIDE = 5
SLOW = ("tests/simulation/",)
"""Prefixes of test ids: scenarios whose variants take a tenth of a second or more. Tables of decisions run whole."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--sample",
        action="store_true",
        help="run a fifth of the seeds, slow variants and property examples of each unit test",
    )


@pytest.hookimpl(trylast=True)  # after -k, so that a variant which it names is not dropped
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    if not config.getoption("sample"):
        return
    by_test = defaultdict(list)
    for item in items:
        if "seed" in item.fixturenames or item.nodeid.startswith(SLOW):
            by_test[item.parent, item.originalname].append(item)
    dropped = set()
    for variants in by_test.values():
        dropped.update(set(variants) - set(variants[::STRIDE]))
    config.hook.pytest_deselected(items=[item for item in items if item in dropped])
    items[:] = [item for item in items if item not in dropped]
