"""The endpoints of stacks and releases, and writes that carry a release."""

from dataclasses import replace

import pytest

from common.features import ROLLOUTS
from common.model.stack import STACK_LABEL
from manager.store.changes import Update
from tests.support.api_swarm import service_body

FIRST, SECOND = "a" * 16, "b" * 16
WEB = service_body("shop_web", Labels={STACK_LABEL: "shop"})
SECRET = {"Name": "key", "Data": "eA=="}


async def enable(swarm, *features):
    await swarm.store.propose(
        [Update(object=replace(swarm.store.state.cluster(), features=features))]
    )


@pytest.fixture
async def shop(swarm):
    """With the pending release FIRST, which has created a service."""
    await enable(swarm, ROLLOUTS)
    assert (await swarm.call("POST", f"/swarmd/stacks/shop/deploy?id={FIRST}"))[0] == 201
    assert (await write(swarm, FIRST, "POST", "/services/create", WEB))[0] == 201
    return swarm


async def write(swarm, release_id, method, path, body=None):
    return await swarm.call(method, path, json=body, headers={"X-Swarmd-Release": release_id})


async def test_nothing_is_stored_before_every_manager_is_upgraded(swarm):
    await enable(swarm)
    for method, path in (("POST", "/swarmd/stacks/shop/deploy"), ("GET", "/swarmd/stacks/shop")):
        status, message = await swarm.call(method, path)
        assert (status, "needs the feature rollouts" in message) == (409, True)
    assert (await swarm.call("DELETE", "/swarmd/stacks/shop"))[0] == 204
    assert dict(swarm.store.state.stacks) == {}


async def test_a_release_records_the_revisions_that_it_writes(shop):
    service = shop.service("shop_web")
    body = service_body("shop_web", "hello:2", Labels={STACK_LABEL: "shop"})
    await write(shop, FIRST, "POST", f"/services/shop_web/update?version={service.version}", body)
    assert (await shop.get(f"/swarmd/releases/{FIRST}"))["Services"] == [
        {"Name": "shop_web", "ID": service.id, "Revision": 2, "Image": "hello:2"}
        | {"Outcome": "pending", "Reason": ""}
    ]


async def test_starting_and_submitting_can_be_repeated(shop):
    for path in (f"stacks/shop/deploy?id={FIRST}", *[f"releases/{FIRST}/submit"] * 2):
        status, release = await shop.call("POST", f"/swarmd/{path}")
        assert (status < 300, release["Release"], release["Outcome"]) == (True, 1, "pending")


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", "/services/create", service_body("shop_db", Labels={STACK_LABEL: "shop"})),
        ("POST", "/services/shop_web/update?version=1", WEB),
        ("DELETE", "/services/shop_web", None),
        ("POST", "/secrets/create", {**SECRET, "Name": "other"}),
        ("DELETE", "/secrets/key", None),
        ("POST", f"/swarmd/releases/{FIRST}/renew", None),
        ("POST", f"/swarmd/releases/{FIRST}/submit", None),
    ],
)
@pytest.mark.parametrize(
    "ending", ["POST /swarmd/stacks/shop/deploy", "DELETE /swarmd/stacks/shop"]
)
async def test_a_release_that_has_ended_writes_nothing(shop, ending, method, path, body):
    assert (await write(shop, FIRST, "POST", "/secrets/create", SECRET))[0] == 201
    await shop.call(*ending.split())
    index = shop.store.state.index
    status, message = await write(shop, FIRST, method, path, body)
    assert (status, "no longer active" in message) == (409, True)
    assert shop.store.state.index == index


async def test_a_release_writes_only_services_of_its_stack(shop):
    answer = await write(shop, FIRST, "POST", "/services/create", service_body("other"))
    assert answer == (400, "service other is not part of stack shop")


async def test_the_failure_of_an_atomic_release_starts_its_rollback_once(shop):
    await shop.call("POST", f"/swarmd/stacks/shop/deploy?id={SECOND}&atomic=1")
    for reason in ("x" * 2000, "again"):
        _, release = await shop.call("POST", f"/swarmd/releases/{SECOND}/fail?reason={reason}")
    rollback = (await shop.get("/swarmd/stacks/shop"))["Releases"][-1]
    assert (release["Reason"], release["RollbackID"]) == ("x" * 500, rollback["ID"])
    assert (await write(shop, rollback["ID"], "DELETE", "/services/shop_web"))[0] == 409
    assert (await shop.call("POST", f"/swarmd/releases/{rollback['ID']}/fail"))[0] == 400


@pytest.mark.parametrize(
    ("path", "status", "message"),
    [
        ("stacks/a%20b/deploy", 400, "invalid stack name"),
        ("stacks/shop/deploy?id=short", 400, "16 to 64 letters"),
        (f"stacks/blog/deploy?id={FIRST}", 400, "belongs to stack shop"),
        ("stacks/blog/rollback", 404, "nothing found in stack: blog"),
        ("stacks/shop/rollback", 400, "no earlier release that succeeded"),
        ("stacks/shop/rollback?to=9", 400, "has no release 9"),
        ("stacks/shop/rollback?to=x", 400, "to"),
        (f"releases/{SECOND}/fail", 404, "not found"),
    ],
)
async def test_refused_requests_leave_the_pending_release(shop, path, status, message):
    found, text = await shop.call("POST", f"/swarmd/{path}")
    assert (found, message in text) == (status, True)
    assert (await shop.get(f"/swarmd/releases/{FIRST}"))["Outcome"] == "pending"


@pytest.mark.parametrize(
    ("stack", "status", "message"),
    [("shop", 409, "has no canaries to promote"), ("other", 404, "nothing found in stack")],
)
async def test_a_promotion_needs_canaries(shop, stack, status, message):
    answer = await shop.call("POST", f"/swarmd/stacks/{stack}/promote")
    assert (answer[0], message in answer[1]) == (status, True)
