"""A whole release is authorized when it is submitted: the leader later writes it without any check."""

import pytest

from common.model.volume import VolumeGuard
from common.services.revisions import current_revision
from manager.api import services, submissions
from manager.orchestrator.spec_changes import auth_of
from tests.manager.security.policy.test_admission import (
    AUTH,
    NEEDS_BIND,
    ONE,
    SOCKET,
    TWO,
    as_admin,
    refused,
)
from tests.support.two_stacks import ADMIN, VIEWER, spec, volume


@pytest.fixture(autouse=True)
def _no_waits(monkeypatch):
    monkeypatch.setattr(services, "ALLOCATION_WAIT_SECONDS", 0.0)
    monkeypatch.setattr(submissions, "FIRST_WRITES_SECONDS", 0.0)


async def submit(swarm, *specs, stack="shop", **more):
    key = await swarm.as_root(f"/swarmd/stacks/{stack}/deploy")
    state, body = swarm.root.store.state, {"Services": [{"Spec": item} for item in specs], **more}
    index = state.index
    status, answer = await swarm.call("POST", f"/swarmd/releases/{key}/apply", body)
    assert status == 200 or state.index == index
    return status, answer


async def test_one_forbidden_service_refuses_the_whole_release(swarm):
    assert refused(await submit(swarm, spec(), spec("shop_web", container=SOCKET)), NEEDS_BIND)


async def test_a_release_reaches_no_other_stack(swarm):
    assert (await submit(swarm, spec(), stack="billing"))[0] == 404
    assert (await submit(swarm, spec("billing_new")))[0] == 403
    assert (await submit(swarm, spec("billing_web") | {"Labels": spec()["Labels"]}))[0] >= 400
    assert (await submit(swarm, Remove=["billing_web"]))[1]["Pending"] == []
    swarm.caller = ADMIN
    assert "not part of stack shop" in (await submit(swarm, Remove=["billing_web"]))[1]
    assert "not part of stack shop" in (await submit(swarm, spec("billing_new")))[1]
    swarm.caller = VIEWER
    assert (await submit(swarm, spec()))[0] == 403
    assert swarm.root.service("billing_web")


async def test_the_written_service_has_the_author_and_the_volume_guard_of_the_submitter(swarm):
    assert (await submit(swarm, spec(container=volume("shop_new"))))[0] == 200
    service = swarm.root.service("shop_api")
    assert current_revision(service).author == "ci"
    assert service.volume_guard == VolumeGuard(stacks=("shop",))


async def test_a_privileged_service_gets_neither_a_moved_tag_nor_a_part_of_a_new_spec(swarm):
    swarm.root.engine.digests["shop-app:1"] = f"@{ONE}"
    await as_admin(swarm, swarm.create, spec(container=SOCKET))
    assert (await submit(swarm, spec(container=SOCKET)))[0] == 200
    swarm.root.applies_deploys = False
    _, answer = await submit(swarm, spec())
    assert not swarm.root.store.state.releases[answer["ID"]].pending[0].allows_stages
    swarm.root.engine.digests["shop-app:1"] = f"@{TWO}"
    assert refused(await submit(swarm, spec(container=SOCKET)), NEEDS_BIND)


async def test_an_administrators_registry_credentials_stay_with_their_repository(swarm):
    await as_admin(swarm, swarm.create, spec(), headers={"X-Registry-Auth": AUTH})
    for image, expected in (("shop-app:2", AUTH), ("shop-other:1", "")):
        status, answer = await submit(swarm, spec(container={"Image": image}))
        assert (status, auth_of(swarm.root.service("shop_api").spec)) == (200, expected)
        assert AUTH not in str(answer)


async def test_a_submitted_release_accepts_no_further_services(swarm):
    swarm.root.applies_deploys = False
    key = (await submit(swarm, spec()))[1]["ID"]
    again = {"Services": [{"Spec": spec("shop_other")}]}
    status, answer = await swarm.call("POST", f"/swarmd/releases/{key}/apply", again)
    assert (status, answer["Pending"]) == (200, ["shop_api"])
    assert (await swarm.create(spec("shop_other"), headers={"X-Swarmd-Release": key}))[0] == 409


@pytest.mark.parametrize(
    "body",
    [
        {"Services": 1},
        {"Services": [{}]},
        {"Services": [{"Spec": {"Name": 1}}]},
        {"Services": [{"Spec": spec(), "RegistryAuth": 1}]},
        {"Services": [{"Spec": spec()}] * 2},
        {"Services": [{"Spec": spec("shop_web")}], "Remove": ["shop_web"]},
        {"Remove": [None]},
    ],
)
async def test_an_invalid_body_is_refused(swarm, body):
    assert (await submit(swarm, **body))[0] == 400


async def test_the_size_of_a_release_is_limited(swarm, monkeypatch):
    monkeypatch.setattr(submissions, "SUBMISSION_BYTES_MAX", 5000)
    assert (await submit(swarm, spec(container={"Env": ["A=" + "x" * 5000]})))[0] == 413
