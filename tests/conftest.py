"""What holds for every unit test: the same inputs on every machine."""

import asyncio
import gc
import itertools
import os
import re
import shutil
import time
from collections.abc import Callable, Generator, Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, is_hypothesis_test, seed, settings
from hypothesis import strategies as st
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants

from tests.support import forked_helpers
from tests.support.idle_time import use_idle_time
from tests.support.privileges import needs_root
from tests.support.sampling import STRIDE

PROPERTY_SEED = os.environ.get("SWARMD_PROPERTY_SEED")
"""Set by ``./test.sh chaos --only properties``: run only the properties, with more examples, drawn from this seed."""
MORE_EXAMPLES = 10
GC_THRESHOLD = 10_000
USER_SETTINGS = re.compile(r"(DOCKER|COMPOSE|SWARM)_.*|(?i:.*_proxy)|SSH_AUTH_SOCK|PYTEST_ADDOPTS")
"""Environment variables that change what swarmctl, swarmd and a test's own pytest do."""
_directories = itertools.count()
_directories_of_file: list[Path] = []

for name in list(filter(USER_SETTINGS.fullmatch, os.environ)):
    del os.environ[name]
os.environ |= {"TZ": "UTC", "LC_ALL": "C.UTF-8"}
os.environ["SSL_CERT_FILE"] = os.devnull  # each TLS context would load the system's CAs
time.tzset()
os.umask(0o022)

# Tests of durability simulate the disk. A real flush proves nothing here, and stalls when the disk is busy.
os.fsync = os.fdatasync = os.fstat

asyncio.create_subprocess_exec = forked_helpers.create_subprocess_exec

# The parent is named because Hypothesis chooses another one where CI is set. On a busy machine an example takes as long
# as it takes.
settings.register_profile(
    "repeatable",
    parent=settings.get_profile("default"),
    derandomize=True,
    database=None,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("repeatable")

# Hypothesis also draws the literals of whichever of our modules are loaded, so a test's examples would depend on the
# tests that run with it, and change with unrelated code. It has no setting for this.
assert hasattr(providers, "_get_local_constants")
providers._get_local_constants = Constants


@pytest.fixture
def tmp_path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Replaces pytest's, which lists the directories of all earlier tests to number the next one."""
    path = tmp_path_factory.getbasetemp() / f"test-{next(_directories)}"
    path.mkdir(mode=0o700)
    _directories_of_file.append(path)
    return path


@pytest.fixture
def idle_time() -> Iterator[None]:
    """See tests/support/idle_time.py. Request it with ``usefixtures``, so that it outlasts the other fixtures."""
    with pytest.MonkeyPatch.context() as monkeypatch:
        use_idle_time(monkeypatch)
        yield


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Hides modules and collected tests from the garbage collector: a full collection of them takes a second."""
    # The first property registers a random generator, and warns unless gc.get_referrers finds its owner. On Python
    # 3.14, gc.freeze hides that owner.
    given(st.none())(lambda _: None)()
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(GC_THRESHOLD)
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, None, None]:
    """The unpacker calls chroot. CI runs as root, and would not notice a test that fails for everyone else."""
    try:
        result = yield
        if forked_helpers.UNPACKER in forked_helpers.started:
            assert needs_root.mark in item.iter_markers(), "it unpacks a layer: mark it needs_root"
        return result
    finally:
        forked_helpers.started.clear()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(
    item: pytest.Item, nextitem: pytest.Item | None
) -> Generator[None, None, None]:
    """Collects the garbage of each test file, and hides what survives."""
    try:
        return (yield)
    finally:
        if nextitem is None or nextitem.path != item.path:
            gc.collect()
            gc.freeze()
            _remove_directories(item.session)


def _remove_directories(session: pytest.Session) -> None:
    """Before they reach the disk: a run writes 2 GB, which a later run would need a minute to delete.

    They stay after a failure. What cannot be removed here is left to pytest.
    """
    if not session.testsfailed:
        for path in _directories_of_file:
            shutil.rmtree(path, ignore_errors=True)
    _directories_of_file.clear()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    properties = {item.function for item in items if is_hypothesis_test(item.obj)}
    if PROPERTY_SEED is not None:
        config.hook.pytest_deselected(
            items=[item for item in items if item.function not in properties]
        )
        items[:] = [item for item in items if item.function in properties]
        for test in properties:
            seed(f"{PROPERTY_SEED} {test.__name__}")(test)
            _scale_examples(test, MORE_EXAMPLES)
    elif config.getoption("sample"):
        for test in properties:
            _scale_examples(test, 1 / STRIDE)


def _scale_examples(test: Callable[..., object], factor: float) -> None:
    own = test._hypothesis_internal_use_settings
    examples = max(1, round(own.max_examples * factor))
    test._hypothesis_internal_use_settings = settings(own, max_examples=examples)
