"""Renames, swaps and interrupted deploys in virtual time, from a seed. ``release_oracle`` has the rules.

``SWARMD_DEPLOY_SEEDS=17:18 pytest tests/simulation/test_release_operator.py`` repeats a seed.
"""

import contextlib
import random

import pytest

from tests.simulation.operated_routes import operated_routes
from tests.simulation.test_seeds import seeds
from tests.support.careless_operator import StuckError
from tests.support.release_operator import ReleaseOperator

INCIDENTS = 3
SEEDS = (36, 55, 165, 185, 244)
"""These draw the rollback of a swap with a dead client, a stateful rename behind a failing migration, a moving path
with an allow-list, a second deploy during a broken swap, and Ctrl-C in an atomic rename."""


def run(seed, directory):
    with operated_routes(seed, directory) as site, contextlib.suppress(StuckError):
        operator = ReleaseOperator(site, random.Random(f"releases {seed}"))
        try:
            operator.begin()
            for _ in range(INCIDENTS):
                operator.incident()
            operator.end()
        except Exception as error:
            error.add_note("\n".join([f"seed {seed}", *site.oracle.log]))
            raise
    return site.oracle


@pytest.mark.parametrize("seed", seeds("SWARMD_DEPLOY_SEEDS", "0:0") or SEEDS)
def test_no_release_fails_a_request_or_stops_halfway_unreported(seed, tmp_path, caplog):
    oracle = run(seed, tmp_path)
    if oracle.violations:
        pytest.fail("\n".join([f"seed {seed}: {oracle.violations[0]}", *oracle.log]), pytrace=False)
    assert not [record for record in caplog.records if record.exc_info], "a loop has failed"
