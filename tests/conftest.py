"""What holds for every unit test."""

import gc
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings

# On a busy machine an example takes as long as it takes. All else is as the environment has it: where CI is set, the
# same examples are drawn every time.
settings.register_profile(
    "patient",
    parent=settings.default,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("patient")


@pytest.fixture
def without_gc() -> Iterator[None]:
    """For tests that limit CPU time: a full collection of all tests' objects takes up to a second."""
    gc.disable()
    yield
    gc.enable()
