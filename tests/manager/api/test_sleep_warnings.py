"""A write warns if a dependency takes the effect from ``swarmd.sleep.after``."""

import pytest

from tests.support.two_stacks import ADMIN, spec, two_stacks

SLEEPS, DEPENDS = {"swarmd.sleep.after": "10m"}, {"swarmd.depends-on": "shop_db"}
DEPENDENTS = {
    "always runs": (spec(Labels=DEPENDS), True),
    "is global": (spec(Labels=DEPENDS, Mode={"Global": {}}), True),
    "sleeps too": (spec(Labels=DEPENDS | SLEEPS | {"swarmd.route": "api.test:80"}), False),
    "is stopped": (spec(Labels=DEPENDS, Mode={"Replicated": {"Replicas": 0}}), False),
    "is a job": (spec(Labels=DEPENDS, Mode={"ReplicatedJob": {}}), False),
    "is of another stack": (spec("billing_api", Labels=DEPENDS), False),
}


@pytest.mark.parametrize(("dependent", "warns"), DEPENDENTS.values(), ids=DEPENDENTS)
async def test_the_write_of_either_service_warns(dependent, warns):
    sleeper = spec("shop_db", Labels=SLEEPS | {"swarmd.route": "db.test:80"})
    async with two_stacks() as swarm:
        swarm.caller = ADMIN
        await swarm.call("DELETE", "/swarmd/stacks/shop")  # ends its pending release
        await swarm.create(sleeper)
        for status, response in (await swarm.create(dependent), await swarm.update(sleeper)):
            assert status < 300, response
            assert ("service shop_db never sleeps" in str(response)) == warns


async def test_a_deploy_warns_only_when_it_writes_the_dependent():
    sleeper, dependent = (
        spec("shop_db", Labels=SLEEPS | {"swarmd.route": "db.test:80"}),
        spec(Labels=DEPENDS),
    )
    async with two_stacks() as swarm:
        swarm.caller, release = ADMIN, {"X-Swarmd-Release": swarm.ids["shop_release"]}
        await swarm.create(spec("shop_db"))
        await swarm.create(dependent)
        responses = [await swarm.update(body, headers=release) for body in (sleeper, dependent)]
        assert ["never sleeps" in str(response) for response in responses] == [False, True]
