"""Rewinds and undos beside faults, in virtual time, from a seed. ``rewind_oracle`` has the rules.

``SWARMD_REWIND_SEEDS=17:18 pytest tests/simulation/test_rewind_operator.py`` repeats a seed.
"""

import contextlib
import random

import pytest

from tests.simulation.operated_rewinds import operated_rewinds
from tests.simulation.test_seeds import seeds
from tests.support.careless_operator import StuckError
from tests.support.fake_points import FakePoints
from tests.support.rewind_operator import RewindOperator
from tests.support.rewind_oracle import Rule

INCIDENTS = 2


@contextlib.contextmanager
def judged(seed, directory, layout=None):
    """Gives a site and its operator, and fails with their log if a rule is violated."""
    with operated_rewinds(seed, directory) as site:
        try:
            with contextlib.suppress(StuckError):
                yield site, RewindOperator(site, random.Random(f"rewinds {seed}"), layout)
            assert not site.oracle.violations, site.oracle.violations[0]
        except Exception as error:
            error.add_note("\n".join([f"seed {seed}", *site.oracle.log]))
            raise


def run(seed, directory):
    with judged(seed, directory) as (_, operator):
        operator.begin()
        for _ in range(INCIDENTS + 2 * (seed % 10 == 0)):
            operator.incident()
    return operator.done


@pytest.mark.parametrize("seed", seeds("SWARMD_REWIND_SEEDS", "0:4"))
def test_a_rewind_happens_completely_or_not_at_all(seed, tmp_path, caplog):
    done = run(seed, tmp_path)
    assert done["committed"] + done["aborted"] >= INCIDENTS
    assert not [record for record in caplog.records if record.exc_info], "a loop has failed"


def test_a_failover_does_not_wait_for_a_service_whose_first_migration_has_failed(tmp_path):
    assert run(793, tmp_path)["aborted"]


def test_the_oracle_rejects_a_rewind_that_leaves_the_data(tmp_path, monkeypatch):
    monkeypatch.setattr(FakePoints, "apply", lambda *_, **__: None)
    with pytest.raises(AssertionError, match=Rule.ALL.value):
        run(0, tmp_path)
