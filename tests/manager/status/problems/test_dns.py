"""The problems of the DNS provider."""

from dataclasses import replace

import pytest

from common.model.dns import DnsChallenge, DnsSettings, DnsZone, WildcardCopy
from common.model.routes import ROUTING_ID, Backoff, Routing
from manager.status.problems.dns import dns_problems
from manager.status.problems.problem import Severity
from manager.status.problems.survey import Survey
from tests.support.dns_world import SETTINGS
from tests.support.routes import host, routed, swarm_of

ON = Routing(id=ROUTING_ID, dns=SETTINGS)
REVOKED = DnsZone(
    id="shop.test", provider="cloudflare", revision=1, failures=1, error="HTTP 403", cause="refused",
    failing_since=590.0, retry_at=660.0,
)  # fmt: skip
FOREIGN, DOWN = replace(REVOKED, provider=""), replace(REVOKED, cause="unavailable")
WILDCARD = host("*.a.shop.test", backoff=Backoff(error="it has failed"))
LEFT = DnsChallenge(id="c", host="h", zone="z", name="_acme.shop.test", value="v", written_at=1.0)
COPIES = (WildcardCopy(type="A", name="a.shop.test", value="192.0.2.1"),)


@pytest.mark.parametrize(
    ("objects", "expected"),
    [
        ([ON, host(), REVOKED], "at cloudflare: HTTP 403; next attempt at 1970-01-01 00:11 UTC|check that"),
        ([ON, host(), replace(REVOKED, retry_at=1.0)], "next attempt now"),
        ([ON, host(), replace(DOWN, failing_since=500.0)], "check the provider's status"),
        ([ON, WILDCARD, FOREIGN], "zone shop.test"),
        ([replace(ON, dns=replace(SETTINGS, probe_revision=1)), WILDCARD, FOREIGN, host("b.test"),
          replace(FOREIGN, id="b.test")], "zone b.test"),
        ([ON, replace(LEFT, error="HTTP 502")], '_acme.shop.test TXT "v": HTTP 502'),
        ([ON, replace(LEFT, error="no", is_removed=True, copies=COPIES)], "records of a.shop.test: no"),
    ],
)  # fmt: skip
def test_a_problem_says_what_fails_and_what_to_do(objects, expected):
    (problem,) = dns_problems(swarm_of(*objects), 600.0)
    assert expected in "|".join(problem.reasons)
    assert problem.severity is Severity.WARNING


@pytest.mark.parametrize(
    "objects",
    [
        [ON, host(), FOREIGN],
        [ON, host(), DOWN],
        [ON, REVOKED],
        [ON, host(), replace(REVOKED, revision=0)],
        [replace(ON, dns=DnsSettings(revision=1)), WILDCARD, REVOKED],
        [ON, host("*.shop.test"), FOREIGN],
        [ON, WILDCARD, FOREIGN, DnsZone(id="a.shop.test", provider="cloudflare", revision=1)],
        [ON, LEFT],
    ],
)
def test_what_needs_no_attention_is_no_problem(objects):
    assert [*dns_problems(swarm_of(*objects), 600.0)] == []


def test_many_zones_are_one_problem():
    names = [f"z{n}.test" for n in range(50)]
    state = swarm_of(ON, *map(host, names), *(replace(REVOKED, id=name) for name in names))
    (problem,) = dns_problems(state, 600.0)
    assert (len(problem.reasons), problem.reasons[7]) == (9, "and 43 more")


def test_the_check_of_some_services_as_after_a_deploy_leaves_it_out():
    state = swarm_of(ON, host(), REVOKED, web := routed("web", "shop.test:80"))
    for only, is_listed in ((None, True), ([web], False)):
        survey = Survey(state, {}, 600.0, has_quorum=True)
        list(survey.steps(only))
        assert any(one.kind == "dns-provider" for one in survey.problems()) is is_listed
