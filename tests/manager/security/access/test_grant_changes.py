"""``access update``: grants change without a new file."""

import asyncio
from dataclasses import replace

import pytest

from common.errors import InvalidInputError
from common.features import PROTECTION, SUPPORTED
from common.model.access import AccessRole, Credential, Rights
from manager.security.access import credentials, trust_rules
from manager.security.access.grant_changes import GrantChange, changed_rights
from tests.manager.security.access.test_gate import DAY_NS, SELF, is_closed
from tests.manager.security.access.test_login import KEY, login, trust
from tests.support.mock_issuer import mock_issuer

RIGHTS = {"Role": "deploy", "Stacks": ["shop"], "Grants": {"privilege": ["exec"]}}
EXEC, PATH = {"privilege": ["exec"]}, "/swarmd/access/grants/ci"


async def update(port, **body):
    return await port.swarm.call("POST", PATH, json=body)


async def grants(port, context):
    return (await port.call(context, "GET", SELF))[1]["Rights"].get("Grants") or {}


async def test_only_an_administrator_changes_grants_and_the_file_stays_valid(port):
    context = await port.create(Rights=RIGHTS, Lifetime=10 * DAY_NS)
    assert (await port.call(context, "POST", PATH, json={"Add": {"port": ["80"]}}))[0] == 403
    port.swarm.clock.skip(86400)
    status, _ = await update(port, Add={"capability": ["net_admin"]}, Remove=EXEC)
    assert (status, await grants(port, context)) == (200, {"capability": ["CAP_NET_ADMIN"]})
    [stored] = port.swarm.store.state.credentials.values()
    assert credentials.lifetime_of(stored) == pytest.approx(10 * 86400, abs=60)
    await update(port, Add={"port": ["80", "1-100"]})
    _, answer = await update(port, Remove={"port": ["80"]})
    assert answer["Warnings"] == ["another grant still includes --allow-port 80"]
    await port.swarm.call("DELETE", "/swarmd/access/credentials/ci")
    assert (await update(port, Add=EXEC))[0] == 409


async def test_only_a_removal_closes_streams(port):
    context = await port.create(Rights=RIGHTS)
    async with port.connect(context, "GET /endless HTTP/1.1") as (reader, _):
        await reader.readuntil(b"started\n\r\n")
        closed = asyncio.ensure_future(is_closed(reader))
        await update(port, Add={"port": ["80"]})
        await port.swarm.clock.advance(1)
        assert (await grants(port, context))["port"] == ["80"]
        assert not closed.done()
        await update(port, Remove=EXEC)
        await port.swarm.clock.advance(1)
        assert await asyncio.wait_for(closed, 30)


async def test_stacks_change_like_grants(port):
    context = await port.create(Rights=RIGHTS)
    async with port.connect(context, "GET /endless HTTP/1.1") as (reader, _):
        await reader.readuntil(b"started\n\r\n")
        closed = asyncio.ensure_future(is_closed(reader))
        await update(port, AddStacks=["staging", "shop"])
        await port.swarm.clock.advance(1)
        assert (await port.call(context, "GET", SELF))[1]["Rights"]["Stacks"] == ["shop", "staging"]
        assert not closed.done()
        assert (await update(port, RemoveStacks=["shop"]))[1]["Rights"]["Stacks"] == ["staging"]
        await port.swarm.clock.advance(1)
        assert await asyncio.wait_for(closed, 30)


async def test_a_rule_changes_with_its_active_and_its_pending_logins(port):
    with mock_issuer(port.swarm.clock.now) as issuer:
        await trust(port, issuer, Rights=RIGHTS)
        _, issued = await login(port, issuer.token("swarm"))
    context, state = port.context(issued["Certificate"].encode(), KEY), port.swarm.store.state
    [rule] = state.trust_rules.values()
    pending = Credential(id="next", name="ci", rights=rule.spec.rights, trust_rule_id=rule.id)
    assert (await update(port, Add={"port": ["80"]}, Remove=EXEC))[1]["TrustRule"]
    assert await grants(port, context) == {"port": ["80"]}
    stored = trust_rules.login_changes(state, pending, port.swarm.clock.now())[1].object
    assert stored.rights.grants == {"port": ("80",)}
    one = await port.swarm.call("POST", f"/swarmd/access/grants/{issued['ID']}", json={"Add": EXEC})
    assert one[0] == 409


async def test_it_waits_for_managers_that_would_keep_streams_open(port):
    await port.create(Rights=RIGHTS)
    await port.change_cluster(features=tuple(one for one in SUPPORTED if one != PROTECTION))
    status, message = await update(port, Remove=EXEC)
    assert (status >= 400, message.startswith("a change of grants")) == (True, True), message


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (GrantChange(), "no grant to add"),
        (GrantChange(remove={"port": ("80",)}), "no such grant"),
        (GrantChange(add={"port": ("1-100",)}, remove={"port": ("1-100",)}), "both"),
        (GrantChange(remove_stacks=("shop",)), "needs a stack"),
        (GrantChange(remove_stacks=("other",)), "cannot remove the stack"),
        (GrantChange(add_stacks=("a b",)), "invalid stack name"),
        (GrantChange(add={"role": ("admin",)}), "unknown grant"),
        (GrantChange(add={"port": tuple(map(str, range(1, 257)))}), "at most"),
    ],
)
def test_invalid_changes_are_refused(change, text):
    rights = Rights(role=AccessRole.DEPLOY, stacks=("shop",), grants={"port": ("1-100",)})
    with pytest.raises(InvalidInputError, match=text):
        changed_rights(rights, change)
    with pytest.raises(InvalidInputError):
        changed_rights(replace(rights, role=AccessRole.VIEW), change)
