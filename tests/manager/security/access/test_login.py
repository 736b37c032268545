"""``/swarmd/access/trust`` and ``/swarmd/access/login`` on the API port, against a mock issuer."""

import asyncio
import hmac
import json
import logging
import random
from dataclasses import replace

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from jwt.utils import base64url_encode

from common.errors import ForbiddenError, StaleVersionError
from common.model.access import Credential
from common.pki.authority import new_request
from manager.raft.log import Applied
from manager.security.access import identity_token, trust_rules
from manager.store.replica import Replica
from manager.store.store import Store
from tests.support.api_swarm import NOW, api_swarm
from tests.support.mock_issuer import GITLAB, mock_issuer, private_key

RULES, LOGIN, SELF = "/swarmd/access/trust", "/swarmd/access/login", "/swarmd/access/self"
KEY, CSR = new_request()


@pytest.fixture
def issuer(port):
    with mock_issuer(port.swarm.clock.now) as made:
        yield made


async def trust(port, issuer, **fields):
    spec = {
        "Name": "ci",
        "Provider": "github",
        "Issuer": issuer.url,
        "Audience": "swarm",
        "RepositoryID": "42",
        "Branch": "main",
        "Rights": {"Role": "deploy", "Stacks": ["shop"]},
    }
    return await port.swarm.call("POST", RULES, json=spec | fields)


async def login(port, token, **more):
    body = {"Token": token, "CSR": CSR.decode(), **more}
    return await port.call(port.context(), "POST", LOGIN, json=body)


def forged(issuer, algorithm):
    """Signed with the issuer's public key as the secret of an HMAC, or not at all."""
    parts = ({"alg": algorithm, "kid": "one"}, issuer.claims("swarm"))
    text = b".".join(base64url_encode(json.dumps(part).encode()) for part in parts)
    public = private_key("one").public_key()
    secret = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    signature = b"" if algorithm == "none" else hmac.digest(secret, text, "sha256")
    return (text + b"." + base64url_encode(signature)).decode()


async def test_a_login_has_the_rights_and_lifetime_of_its_rule(port, issuer):
    _, rule = await trust(port, issuer, Provider="gitlab", Lifetime=600 * 10**9)
    status, issued = await login(port, issuer.token("swarm", GITLAB))
    assert status == 201, issued
    context = port.context(issued["Certificate"].encode(), KEY)
    _, own = await port.call(context, "GET", SELF)
    assert (own["Name"], own["CreatedBy"]) == ("ci", "gitlab:acme/shop")
    assert (own["TrustRuleID"], own["Rights"]) == (rule["ID"], rule["Spec"]["Rights"])
    assert own["Claims"]["actor"] == "anna"
    assert (await port.call(context, "GET", RULES))[0] == 403
    assert (await port.call(port.context(), "GET", RULES))[0] == 401
    port.swarm.clock.skip(600)
    status, message = await port.call(context, "GET", SELF)
    assert (status, "log in again" in message) == (401, True)


async def test_refused_tokens_change_nothing_and_are_never_quoted(port, issuer, caplog):
    caplog.set_level(logging.DEBUG)
    await trust(port, issuer)
    token, index = issuer.token, port.swarm.store.state.index
    cases = [
        (token("other"), 403, "wrong audience"),
        (token("swarm", aud=None), 403, "wrong audience"),
        (token("swarm", iss=issuer.url + "/other"), 401, "no trust rule names the issuer"),
        (forged(issuer, "none"), 401, "must be signed with RS256"),
        (forged(issuer, "HS256"), 401, "must be signed with RS256"),
        (forged(issuer, "RS256"), 401, "invalid signature"),
        (token("swarm", key="two"), 401, "not signed with a key of"),
        (token("swarm", key="two", kid="one"), 401, "invalid signature"),
        (token("other", key="two", kid="one"), 401, "invalid signature"),
        (token("swarm", key="two", kid="one", repository_id="43"), 401, "invalid signature"),
        (token("swarm", repository_id="43"), 403, "no trust rule for repository id '43'"),
        (token("swarm", ref="refs/heads/dev"), 403, "ci requires branch main"),
        (token("swarm", event_name="pull_request_target"), 403, "pull or merge requests"),
        (token("swarm", exp=NOW - 30), 401, "expired at"),
        (token("swarm", iat=NOW - 7 * 3600), 401, "expired at"),
        (token("swarm", nbf=NOW + 31), 401, "not valid before"),
        (token("swarm", iat=NOW + 31), 401, "not valid before"),
        (token("swarm", exp=float("nan")), 401, "claim exp"),
        (token("swarm", exp=None), 401, "claim exp"),
        (token("swarm", iat="1"), 401, "claim iat"),
        (token("swarm", jti=None), 401, "claim jti"),
        (token("swarm", iss=[issuer.url]), 401, "claim iss"),
        (token("swarm", padding="x" * 40_000), 413, "at most 32768"),
        ("\u00e9" * 30, 401, "not a valid JWT"),
    ]
    for text, expected, reason in cases:
        status, message = await login(port, text)
        assert (status, reason in message) == (expected, True), message
        assert text[-20:] not in message + caplog.text
    assert port.swarm.store.state.index == index
    assert len(issuer.requests) == 2


async def test_a_token_is_accepted_once(port, issuer):
    await trust(port, issuer)
    await trust(port, issuer, Name="other")
    token = issuer.token("swarm", exp=NOW + 7200)
    assert (await login(port, token, Rule="ci", CSR="damaged"))[0] == 400
    results = await asyncio.gather(*(login(port, token, Rule=one) for one in ("ci", "other", "ci")))
    assert sorted(status for status, _ in results) == [201, 409, 409]

    for name in ("ci", "other"):
        await port.swarm.call("DELETE", f"{RULES}/{name}")
    await trust(port, issuer)
    port.swarm.clock.skip(7000)
    assert (await login(port, issuer.token("swarm")))[0] == 201
    status, message = await login(port, token)
    assert (status, "already been used" in message) == (409, True)

    port.swarm.clock.skip(600)
    assert (await login(port, issuer.token("swarm")))[0] == 201
    assert identity_token.parse_token(token).credential_id not in port.swarm.store.state.credentials


class LaggingLog:
    """A manager's copy of a shared log. It receives the entries of others only when it proposes one."""

    def __init__(self, entries, replica):
        self._entries, self._replica, self._applied = entries, replica, 0

    async def propose(self, entry, request_id):
        self._entries.append((request_id, entry))
        for one in self._entries[self._applied :]:
            self._applied += 1
            answer = self._replica.apply(self._applied, *one)
        return Applied(self._applied, answer)

    async def up_to_date(self):
        pass


@pytest.mark.parametrize("has_caught_up", [True, False])
async def test_a_token_is_refused_by_another_manager_after_a_leader_change(
    port, issuer, has_caught_up
):
    await trust(port, issuer)
    state, entries = port.swarm.store.state, []
    body = {"Token": issuer.token("swarm"), "CSR": CSR.decode()}
    async with api_swarm() as first, api_swarm() as second:
        for seed, one in enumerate((first, second)):
            replica = Replica()
            one.manager.store = Store(
                replica, LaggingLog(entries, replica), one.clock, random.Random(seed)
            )
        await first.add(state.cluster())
        await first.add(*state.trust_rules.values())
        await second.store.begin_epoch()
        await first.store.begin_epoch()
        assert (await first.call("POST", LOGIN, json=body))[0] == 201
        if has_caught_up:
            await second.store.begin_epoch()
        assert len(second.store.state.credentials) == has_caught_up

        status, message = await second.call("POST", LOGIN, json=body)

        assert (status, "already been used" in message) == (409, True)
        assert second.store.state.credentials == first.store.state.credentials


async def test_a_login_works_after_the_issuer_rotates_its_keys(port, issuer):
    await trust(port, issuer)
    assert (await login(port, issuer.token("swarm")))[0] == 201
    issuer.publish("two")
    port.swarm.clock.skip(60)
    assert (await login(port, issuer.token("swarm", key="two")))[0] == 201
    assert (await login(port, issuer.token("swarm")))[0] == 401


async def test_removing_a_rule_revokes_only_its_logins(port, issuer):
    contexts = []
    for name in ("ci", "other"):
        await trust(port, issuer, Name=name)
        _, issued = await login(port, issuer.token("swarm"), Rule=name)
        contexts.append(port.context(issued["Certificate"].encode(), KEY))
    assert (await port.swarm.call("DELETE", f"{RULES}/ci"))[0] == 204
    assert await port.call(contexts[0], "GET", SELF) == (401, "credential ci was revoked")
    assert (await port.call(contexts[1], "GET", SELF))[0] == 200
    listed = await port.swarm.get(RULES)
    assert [(one["Spec"]["Name"], one["ActiveLogins"]) for one in listed] == [("other", 1)]


async def test_a_login_and_a_removal_on_different_managers_conflict(port, issuer):
    await trust(port, issuer)
    store, state = port.swarm.store, port.swarm.store.state
    rule = trust_rules.find_rule(state, "ci")
    removal = trust_rules.removal_changes(state, rule, NOW)
    credential = Credential(id="a", name="ci", trust_rule_id=rule.id, expires_at=NOW + 1)
    await store.propose(trust_rules.login_changes(state, credential, NOW))
    with pytest.raises(StaleVersionError):
        await store.propose(removal)
    await port.swarm.call("DELETE", f"{RULES}/ci")
    with pytest.raises(ForbiddenError, match="was removed"):
        trust_rules.login_changes(state, replace(credential, id="b"), NOW)


@pytest.mark.parametrize(
    ("count", "field"),
    [
        (trust_rules.ACTIVE_LOGINS_MAX, "expires_at"),
        (trust_rules.REMEMBERED_LOGINS_MAX, "keep_until"),
    ],
)
async def test_logins_are_bounded(port, issuer, count, field):
    _, rule = await trust(port, issuer)
    earlier = Credential(id="", name="ci", trust_rule_id=rule["ID"], **{field: NOW + 1})
    for number in range(count):
        await port.swarm.add(replace(earlier, id=str(number)))
    assert (await login(port, issuer.token("swarm")))[0] == 429
    port.swarm.clock.skip(1)
    assert (await login(port, issuer.token("swarm")))[0] == 201


async def test_creating_a_rule_is_refused(port, issuer):
    async def refusal(**fields):
        status, body = await trust(port, issuer, **fields)
        return f"{status} {body}"

    await port.create("anna")
    await trust(port, issuer)
    assert "trust rule CI already exists" in await refusal(Name="CI")
    assert "credential anna already exists" in await refusal(Name="anna")
    assert "not a PEM certificate" in await refusal(Issuer="https://localhost", IssuerCA="text")
    rule = trust_rules.find_rule(port.swarm.store.state, "ci")
    await port.swarm.add(*(replace(rule, id=str(n)) for n in range(trust_rules.RULES_MAX - 1)))
    assert "already has 200 trust rules" in await refusal(Name="more")
    await port.change_cluster(features=())
    assert "needs the feature access" in await refusal(Name="more")
    assert issuer.requests == []
