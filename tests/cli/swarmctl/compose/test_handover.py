"""Ports and routes that move between services."""

import pytest

from cli.swarmctl.compose.deploy import Deployment
from cli.swarmctl.compose.plan import Present, plan
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.service_spec import Placed
from cli.swarmctl.compose.stack import stack_of
from cli.swarmctl.errors import FailureError
from tests.cli.swarmctl.compose.test_deploy import FakeCluster, LongTime

PORT = "services: {{new: {{image: a, ports: [{}]}}, old: {{image: a, ports: [{}]}}}}"
OWNED, MOVED = PORT.format("", "'80:80'"), PORT.format("'80:80'", "")


def redeployment(folder, fake, before, after, **status):
    """From one file to another; ``status`` has further fields of the deployed services."""
    old, new = (stack_of(folder.load(text), Placed()) for text in (before, after))
    services = {
        name: {"ID": name, "Spec": spec, **status.get(name.removeprefix("shop_"), {})}
        for name, spec in old.services.items()
    }
    found = plan(new, Present(services=services), lambda *_: False)
    return Deployment(fake, fake, new, found, Screen(is_quiet=True), LongTime(), wait_seconds=60)


@pytest.mark.parametrize("waits", [True, False])
def test_a_port_is_taken_after_its_previous_owner_has_converged(folder, waits):
    fake = FakeCluster()
    redeployment(folder, fake, OWNED, MOVED).run(waits=waits)
    assert fake.created == ["old", "new"]


@pytest.mark.parametrize("waits", [True, False])
def test_a_port_is_not_taken_if_its_previous_owner_fails(folder, waits):
    fake = FakeCluster(fails="old")
    with pytest.raises(FailureError, match="shop_new: not deployed, because another"):
        redeployment(folder, fake, OWNED, MOVED).run(waits=waits)
    assert fake.created == ["old"]


def test_a_paused_update_still_reserves_the_port(folder):
    fake, previous = FakeCluster(), stack_of(folder.load(OWNED), Placed()).services["shop_old"]
    paused = {"UpdateStatus": {"State": "paused"}, "PreviousSpec": previous}
    fixed = MOVED.replace("old: {image: a", "old: {image: b")
    redeployment(folder, fake, PORT.format("", ""), fixed, old=paused).run(waits=True)
    assert fake.created == ["old", "new"]


ROUTED = "deploy: {labels: {swarmd.route: 'shop.test:80'}}"
ROUTE = "services: {{new: {{image: a, {}}}, old: {{image: a, {}}}, db: {{image: {}}}}}"


@pytest.mark.parametrize("waits", [True, False])
def test_a_route_is_taken_after_its_previous_owner_is_submitted(folder, waits):
    fake = FakeCluster()
    before, after = ROUTE.format("", ROUTED, "a"), ROUTE.format(ROUTED, "depends_on: [db]", "b")
    redeployment(folder, fake, before, after).run(waits=waits)
    assert fake.created == ["db", "old", "new"]


def test_a_route_is_not_taken_while_its_previous_owner_is_not_submitted(folder):
    fake = FakeCluster(fails="db")
    before, after = ROUTE.format("", ROUTED, "a"), ROUTE.format(ROUTED, "depends_on: [db]", "b")
    with pytest.raises(FailureError, match="shop_new: not deployed, because another"):
        redeployment(folder, fake, before, after).run(waits=True)
    assert fake.created == ["db"]
