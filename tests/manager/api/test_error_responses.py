"""The API sends the code of each error that swarmctl acts on."""

import asyncio
import base64
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from common.error_codes import CODE_HEADER, ErrorCode, received_code
from common.features import ROLLOUTS
from common.model.stack import STACK_LABEL
from manager.store.changes import Change, Update
from tests.support.api_swarm import ApiSwarm, service_body

SECRET = {"Name": "key", "Data": base64.b64encode(b"one").decode()}
REQUESTS: list[tuple[ErrorCode, str, Any]] = [
    (ErrorCode.OTHER, "GET /services/missing", None),
    (ErrorCode.UNKNOWN_ENDPOINT, "GET /nothing", None),
    (ErrorCode.NO_CREDENTIAL, "GET /swarmd/access/self", None),
    (ErrorCode.NAME_TAKEN, "POST /services/create", service_body()),
    (ErrorCode.NAME_TAKEN, "POST /secrets/create", SECRET),
    (ErrorCode.NAME_INVALID, "POST /services/create", service_body("a.b")),
    (ErrorCode.NAME_TOO_LONG, "POST /services/create", service_body("a" * 64)),
    (ErrorCode.UNKNOWN_LABEL, "POST /services/create", service_body(Labels={"swarmd.new": "1"})),
    (ErrorCode.PORT_IN_USE, "POST /services/create", service_body("other", port=80)),
    (ErrorCode.OUT_OF_SEQUENCE, "POST /services/web/update?version=1", service_body()),
    (ErrorCode.OUT_OF_SEQUENCE, "POST /secrets/key/update?version=0", SECRET),
    (ErrorCode.ONLY_LABELS, "POST /secrets/key/update?version=0", SECRET | {"Data": "dHdv"}),
    (
        ErrorCode.MODE_CHANGE,
        "POST /services/web/update?version={version}",
        service_body(Mode={"Global": {}}),
    ),
]


async def code_of(swarm: ApiSwarm, request: str, body: object = None) -> str:
    """The code, after checking that the body is Docker's and that an earlier release would get the same one."""
    method, path = request.split()
    async with swarm.client.request(method, path, json=body) as response:
        error, code = await response.json(), response.headers[CODE_HEADER]
    assert list(error) == ["message"]
    assert received_code(None, error["message"]) == code
    return code


@pytest.mark.parametrize(("code", "request_line", "body"), REQUESTS)
async def test_an_error_has_its_code(
    swarm: ApiSwarm, code: ErrorCode, request_line: str, body: object
) -> None:
    await swarm.create(port=80)
    assert (await swarm.call("POST", "/secrets/create", json=SECRET))[0] == 201
    assert await code_of(swarm, request_line.format(version=swarm.service().version), body) == code


async def test_a_write_of_an_ended_release_has_its_code(swarm: ApiSwarm) -> None:
    headers = {"X-Swarmd-Release": "a" * 25}
    async with swarm.client.post("/secrets/create", json=SECRET, headers=headers) as response:
        assert response.headers[CODE_HEADER] == ErrorCode.RELEASE_ENDED


async def test_a_name_that_the_store_refuses_is_taken(
    swarm: ApiSwarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A deploy repeats a request whose first attempt is still in progress: both pass the handler's check."""
    release, cluster = "a" * 16, swarm.store.state.cluster()
    await swarm.store.propose([Update(object=replace(cluster, features=(ROLLOUTS,)))])
    assert (await swarm.call("POST", f"/swarmd/stacks/shop/deploy?id={release}"))[0] == 201
    both, propose = asyncio.Barrier(2), swarm.store.propose

    async def together(changes: Sequence[Change], *, only_this_epoch: bool) -> int:
        await both.wait()
        return await propose(changes, only_this_epoch=only_this_epoch)

    async def create() -> tuple[int, str]:
        body = service_body("shop_web", Labels={STACK_LABEL: "shop"})
        headers = {"X-Swarmd-Release": release}
        async with swarm.client.post("/services/create", json=body, headers=headers) as response:
            return response.status, response.headers.get(CODE_HEADER, "")

    monkeypatch.setattr(swarm.store, "propose", together)
    answers = await asyncio.gather(create(), create())
    assert sorted(answers) == [(201, ""), (409, ErrorCode.NAME_TAKEN)]


async def test_a_node_outside_a_swarm_is_not_a_manager(outside: ApiSwarm) -> None:
    assert await code_of(outside, "GET /services") == ErrorCode.NOT_A_MANAGER


async def test_the_check_of_a_stack_has_a_code_for_each_error(swarm: ApiSwarm) -> None:
    line = b'service {"Name": "a.b", "TaskTemplate": {"ContainerSpec": {"Image": "a"}}}\n'
    _, body = await swarm.call("POST", "/swarmd/stacks/shop/check", data=line)
    assert [error["Code"] for error in body["Errors"]] == [ErrorCode.NAME_INVALID]
