"""A careless operator beside faults, in virtual time, from a seed. ``operator_oracle`` has the rules.

``SWARMD_OPERATOR_SEEDS=17:18 pytest tests/simulation/test_operator.py`` repeats a seed.
"""

import contextlib
import random

import pytest

from tests.simulation.operated_swarm import operated_swarm
from tests.simulation.test_seeds import seeds
from tests.support.careless_operator import Operator, StuckError

INCIDENTS = 4


def run(seed, directory):
    with operated_swarm(seed, directory) as site, contextlib.suppress(StuckError):
        operator = Operator(site, random.Random(f"operator {seed}"))
        try:
            operator.begin()
            for _ in range(INCIDENTS):
                operator.incident()
        except Exception as error:
            error.add_note("\n".join([f"seed {seed}", *site.oracle.log]))
            raise
    return site.oracle


@pytest.mark.parametrize("seed", seeds("SWARMD_OPERATOR_SEEDS", "0:4"))
def test_a_careless_operator_loses_neither_data_nor_protection(seed, tmp_path, caplog):
    oracle = run(seed, tmp_path)
    if oracle.violations:
        pytest.fail("\n".join([f"seed {seed}: {oracle.violations[0]}", *oracle.log]), pytrace=False)
    assert not [record for record in caplog.records if record.exc_info], "a loop has failed"
