"""Port forwarding needs what an exec needs."""

from dataclasses import replace

import pytest

from common.access.caller import NodeScope
from tests.support.confined_node import VIEW, deployer

COVERED, EXCEEDING = (NodeScope(tasks={"shop-task": value}) for value in (True, False))
REFUSED = [
    (VIEW, "shop", 403, "not allowed"),
    (deployer(scope=COVERED), "shop", 403, "--allow exec"),
    (deployer(scope=EXCEEDING, privilege="exec"), "shop", 403, "exceeds its grants"),
    (deployer(scope=COVERED, privilege="exec"), "bank", 404, "No such container"),
]


@pytest.mark.parametrize(
    ("method", "action"), [("GET", "forward"), ("POST", "forward"), ("POST", "probe")]
)
async def test_it_needs_the_grant_and_a_task_within_the_grants(api, method, action):
    for caller, stack, expected, reason in REFUSED:
        request = f"{method} /swarmd/containers/{stack}_web.1/{action}"
        status, text = await api.send(caller, request, port="80")

        assert (status, reason in text) == (expected, True), text


async def test_a_probe_of_a_rehearsal_needs_no_grant_and_takes_only_a_route(api):
    caller = replace(deployer(scope=COVERED), rehearsals=("shop",))
    request = "POST /swarmd/containers/shop_web.1/probe"
    for host, path in (("a.test\r\nX: y", ""), ("a.test", "/a b"), ("", "")):
        status, text = await api.send(caller, request, port="80", host=host, path=path)

        assert (status, "invalid host" in text) == (400, True), text
