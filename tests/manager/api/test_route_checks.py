"""What the API accepts of a service with routes, and which changes replace its tasks."""

from dataclasses import replace

import pytest

from common.features import SUPPORTED
from common.model.policies import UpdateOrder
from common.model.stack import STACK_LABEL
from manager.allocator.service_networks import networks_of_spec
from manager.orchestrator.spec_changes import Difference, difference
from manager.store.changes import Update
from tests.support.api_swarm import api_swarm, service_body
from tests.support.builders import ingress
from tests.support.routes import routed


def labels(routes, stack="", **more):
    return {"swarmd.route": routes} | ({STACK_LABEL: stack} if stack else {}) | more


async def enable(swarm, features):
    cluster = replace(swarm.store.state.cluster(), features=features)
    await swarm.store.propose([Update(object=cluster)])


@pytest.fixture
async def swarm():
    async with api_swarm() as made:
        await enable(made, SUPPORTED)
        await made.create(name="shop_web", Labels=labels("shop.test:80", "shop"))
        yield made


REFUSED = {
    "host name shop.test belongs to stack shop (service shop_web)": {"Labels": labels("shop.test/x:80", "blog")},
    "route shop.test is already in use by service shop_web": {"Labels": labels("SHOP.test/:81", "shop")},
    "port '443' is already in use by the swarm's routes": {"port": 443},
    "a job cannot have a route": {"Labels": labels("a.test:80"), "Mode": {"ReplicatedJob": {}}},
    "the network host cannot have a route": {"Labels": labels("a.test:80"), "Networks": [{"Target": "host"}]},
    "the service has no secret users": {"Labels": labels("a.test:80", **{"swarmd.route.basic-auth": "users"})},
    "takes the name of a secret": {"Labels": labels("a.test:80", **{"swarmd.route.basic-auth": "ann:$apr1$s$h"})},
    "did you mean swarmd.route.basic-auth?": {"Labels": labels("a.test:80", **{"swarmd.route.basicauth": "u"})},
}  # fmt: skip


@pytest.mark.parametrize("message", REFUSED)
async def test_refused(swarm, message):
    status, text = await swarm.call(
        "POST", "/services/create", json=service_body(**REFUSED[message])
    )
    assert status == 400
    assert message in text


async def test_a_stack_shares_its_name_among_paths(swarm):
    await swarm.create(name="shop_api", Labels=labels("shop.test/api:80", "shop"))
    assert len(swarm.store.state.services_with_host("shop.test")) == 2


async def test_routes_wait_for_the_feature(swarm):
    await enable(swarm, ("rollouts",))
    body = service_body(Labels=labels("a.test:80"))
    status, text = await swarm.call("POST", "/services/create", json=body)
    assert (status, "needs the feature routes" in text) == (409, True)


async def test_updates_start_first_unless_the_user_insists(swarm):
    spec = swarm.service("shop_web").spec
    assert {spec.update_config.order, spec.rollback_config.order} == {UpdateOrder.START_FIRST}
    assert spec.update_config.parallelism == 1
    body = service_body(Labels=labels("a.test:80"), UpdateConfig={"Order": "stop-first"})
    _, answer = await swarm.call("POST", "/services/create", json=body)
    assert not answer.get("Warnings")


@pytest.mark.parametrize(
    ("label", "is_warned"),
    [
        ("swarmd.route", True),
        ("swarmd.route.basic-auth", True),
        ("swarmd.router", True),
        ("shop.route", False),
    ],
)
async def test_a_label_of_routes_on_the_containers_gets_a_warning(swarm, label, is_warned):
    body = service_body()
    body["TaskTemplate"]["ContainerSpec"]["Labels"] = {label: "a.test:80"}
    _, answer = await swarm.call("POST", "/services/create", json=body)
    assert any("deploy.labels" in one for one in answer.get("Warnings") or ()) == is_warned


@pytest.mark.parametrize(
    ("mount", "order"),
    [
        ({"Type": "volume", "Source": "data"}, UpdateOrder.STOP_FIRST),
        ({"Type": "bind", "Source": "/srv"}, UpdateOrder.STOP_FIRST),
        ({"Type": "volume", "Source": "data", "ReadOnly": True}, UpdateOrder.START_FIRST),
        ({"Type": "tmpfs"}, UpdateOrder.START_FIRST),
    ],
)
async def test_a_route_does_not_give_a_volume_two_writers(swarm, mount, order):
    body = service_body(Labels=labels("a.test:80"), UpdateConfig={}, RollbackConfig={})
    body["TaskTemplate"]["ContainerSpec"]["Mounts"] = [mount | {"Target": "/data"}]
    await swarm.call("POST", "/services/create", json=body)
    spec = swarm.service("web").spec
    assert {spec.update_config.order, spec.rollback_config.order} == {order}


@pytest.mark.parametrize(
    ("routes", "expected"),
    [
        ("b.test/x:80 c.test:80", Difference.SETTINGS),
        ("a.test:81", Difference.TASKS),
        ("", Difference.TASKS),
    ],
)
def test_only_other_ports_need_other_tasks(routes, expected):
    assert difference(routed("web", "a.test:80").spec, routed("web", routes).spec) is expected


def test_a_routed_service_joins_only_the_ingress_network():
    network = ingress()
    attached = networks_of_spec(routed("web", "a.test:80").spec, {}, network)
    assert [one.network for one in attached] == [network]


async def test_a_slip_is_accepted_with_a_warning(swarm):
    slips = {"swarm.route.allow": "::1", "swarmd.route.redirect": "true"}
    body = service_body(Labels=labels("a.test:80", **slips))
    status, answer = await swarm.call("POST", "/services/create", json=body)
    assert status == 201
    assert all(any(name in text for text in answer["Warnings"]) for name in slips)
