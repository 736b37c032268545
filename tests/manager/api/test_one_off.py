"""One-off commands through the API: create, start, renew, and what is refused."""

import asyncio
import random
from dataclasses import replace
from typing import Any

import pytest

from common.features import SUPPORTED
from common.model.service import OneOff
from manager.node import run_loops
from manager.orchestrator.spec_changes import auth_of, image_of
from manager.services.one_off.loop import LEASE_SECONDS
from manager.store.changes import Update
from tests.support.api_swarm import ApiSwarm, service_body

RUN = "/swarmd/services/web/run"


@pytest.fixture
async def swarm(swarm: ApiSwarm) -> ApiSwarm:
    await enable(swarm, SUPPORTED)
    await swarm.create(port=8080)
    return swarm


async def enable(swarm: ApiSwarm, features: tuple[str, ...]) -> None:
    cluster = swarm.store.state.cluster()
    assert cluster is not None
    await swarm.store.propose([Update(object=replace(cluster, features=features))])


async def test_only_start_attaches_and_every_request_renews_the_lease(swarm: ApiSwarm) -> None:
    status, created = await swarm.call("POST", RUN, json={"Args": ["ls"]})
    assert status == 201
    for action, is_attached in (
        ("renew", False),
        ("start", True),
        ("start", True),
        ("renew", True),
    ):
        before = swarm.service(created["Name"])
        assert (await swarm.call("POST", f"/swarmd/services/{before.id}/run/{action}"))[0] == 204
        job = swarm.service(created["ID"])
        assert job.job_status is not None
        assert job.job_status.one_off == OneOff(
            service_id=swarm.service().id, is_attached=is_attached
        )
        assert job.version > before.version
        assert (job.spec_version, job.revisions) == (before.spec_version, before.revisions)


async def test_a_spec_stands_for_a_service_that_is_not_deployed(swarm: ApiSwarm) -> None:
    body = {"Spec": service_body("tool", port=8080)}
    status, created = await swarm.call("POST", "/swarmd/services/tool/run", json=body)
    assert status == 201
    assert created["Name"].startswith("tool-run-")
    assert swarm.store.state.service_named("tool") is None


async def test_a_spec_replaces_the_deployed_one_but_keeps_its_credentials(swarm: ApiSwarm) -> None:
    auth = "eyJ1c2VybmFtZSI6ICJ1IiwgInBhc3N3b3JkIjogInAifQ=="
    path = f"/services/web/update?version={swarm.service().version}"
    await swarm.call("POST", path, json=service_body(), headers={"X-Registry-Auth": auth})
    deployed = swarm.service()
    _, created = await swarm.call("POST", RUN, json={"Spec": service_body(image="hello:2")})
    job = swarm.service(created["ID"])
    assert (image_of(job.spec), auth_of(job.spec)) == ("hello:2", auth)
    assert job.job_status is not None
    assert job.job_status.one_off == OneOff(service_id=deployed.id)
    assert swarm.service() == deployed


async def test_the_leader_removes_the_job_of_a_silent_client(swarm: ApiSwarm) -> None:
    _, created = await swarm.call("POST", RUN, json={})
    async with asyncio.TaskGroup() as group:
        loops = group.create_task(run_loops(swarm.store, swarm.clock, random.Random(1)))
        await swarm.clock.advance(LEASE_SECONDS - 1)
        assert created["ID"] in swarm.store.state.services
        await swarm.clock.advance(2)
        assert created["ID"] not in swarm.store.state.services
        loops.cancel()


@pytest.mark.parametrize(
    ("path", "body", "expected"),
    [
        ("/swarmd/services/none/run", {}, (404, "not found")),
        (RUN, [], (400, "must be an object")),
        (RUN, {"Args": "ls"}, (400, "Args")),
        (RUN, {"Args": ["a\0b"]}, (400, "Args")),
        (RUN, {"Slot": -1}, (400, "has no slot -1")),
        (RUN, {"Spec": service_body("other")}, (400, "the name in the path")),
        (f"{RUN}/start", {}, (400, "is not a one-off command")),
    ],
)
async def test_invalid_requests_create_nothing(
    swarm: ApiSwarm, path: str, body: Any, expected: tuple[int, str]
) -> None:
    status, message = await swarm.call("POST", path, json=body)
    assert status == expected[0]
    assert expected[1] in message
    assert len(swarm.store.state.services) == 1


async def test_it_needs_the_feature(swarm: ApiSwarm) -> None:
    await enable(swarm, ("volumes", "rollouts"))
    status, message = await swarm.call("POST", RUN, json={})
    assert status == 409
    assert "needs the feature jobs" in message
