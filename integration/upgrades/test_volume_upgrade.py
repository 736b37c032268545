"""One fixed case of ``./test.sh chaos --only upgrade``: after an upgrade the database is pinned to the right copy."""

import pytest

from integration.chaos.upgrade import upgrade
from integration.support import former_release
from integration.support.stateful import MANAGERS


@pytest.mark.exhaustive
def test_the_leader_is_upgraded_first_and_the_databases_worker_last() -> None:
    upgrade(
        former_release.V0_1_0,
        workers=("w1",),
        history=("m2", "w1"),
        order=lambda leader: (leader, *(name for name in MANAGERS if name != leader), "w1"),
    )
