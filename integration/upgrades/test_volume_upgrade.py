"""The short form of ``./test.sh chaos --only upgrade``: after an upgrade the database is pinned to the right copy."""

import pytest

from integration.chaos.upgrade import upgrade
from integration.support import former_release
from integration.support.stateful import MANAGERS


def test_the_leader_is_upgraded_first_and_the_databases_worker_last() -> None:
    if reason := former_release.why_missing(former_release.PREVIOUS):
        pytest.skip(f"the previous release is not in git's history here: {reason}")
    upgrade(
        workers=("w1",),
        history=("m2", "w1"),
        order=lambda leader: (leader, *(name for name in MANAGERS if name != leader), "w1"),
    )
