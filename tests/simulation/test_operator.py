"""A careless operator beside faults, in virtual time, from a seed.

``operator_oracle`` and ``stack_oracle`` have the rules.
``SWARMD_OPERATOR_SEEDS=17:18 pytest tests/simulation/test_operator.py`` repeats a seed.
"""

import contextlib
import json
import random

import pytest

from tests.simulation.operated_links import LinkFaults
from tests.simulation.operated_stack import operated_stack
from tests.simulation.operated_swarm import operated_swarm
from tests.simulation.test_seeds import seeds
from tests.support.careless_operator import STACK, Operator, StuckError
from tests.support.operator_oracle import ERROR_LIMIT
from tests.support.stack_operator import StackOperator

INCIDENTS = 4
STACK_INCIDENTS = (2, 3, 4)
"""By turns. One costs three times as much."""


def run(seed, directory):
    """Even seeds protect a database with labels, and odd ones a stack."""
    new_site, new_operator = (
        (operated_stack, StackOperator) if seed % 2 else (operated_swarm, Operator)
    )
    with new_site(seed, directory) as site, contextlib.suppress(StuckError):
        operator = new_operator(site, random.Random(f"operator {seed}"))
        links = LinkFaults(site, seed)
        try:
            operator.begin()
            for _ in range(INCIDENTS if seed % 2 == 0 else STACK_INCIDENTS[seed // 2 % 3]):
                with links.sometimes():
                    operator.incident()
            operator.end()
        except Exception as error:
            error.add_note("\n".join([f"seed {seed}", *site.oracle.log]))
            raise
    return site.oracle


# In seed 53040, the only host that can take over a failing standby has failed a few minutes earlier.
@pytest.mark.parametrize("seed", sorted({*seeds("SWARMD_OPERATOR_SEEDS", "0:3"), 53040}))
def test_a_careless_operator_loses_neither_data_nor_protection(seed, tmp_path, caplog):
    oracle = run(seed, tmp_path)
    if oracle.violations:
        pytest.fail("\n".join([f"seed {seed}: {oracle.violations[0]}", *oracle.log]), pytrace=False)
    assert not [record for record in caplog.records if record.exc_info], "a loop has failed"


def test_a_release_with_an_error_limit_ends_once_every_simulated_router_reports(tmp_path):
    path, labels = tmp_path / "compose.yaml", {"swarmd.route": "shop.test:80", ERROR_LIMIT: "2%"}
    with operated_swarm(0, tmp_path) as site:
        for image in ("web:1", "web:2"):
            web = {"image": image, "deploy": {"labels": labels}}
            path.write_text(json.dumps({"services": {"web": web}}))
            site.swarmctl("stack", "deploy", "-d", "--resolve-image=never", "-c", str(path), STACK)
            site.wait(60)
        _, outcomes = site.swarmctl("stack", "history", "--format", "{{.Outcome}}", STACK)
        assert outcomes.split() == ["succeeded", "succeeded"]
