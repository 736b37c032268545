"""Which certificate a host serves, which names are ordered, and when."""

from dataclasses import replace

import pytest

from common.model.dns import DnsSettings
from common.model.routes import (
    ROUTING_ID,
    AcmeOrder,
    AcmeSettings,
    Backoff,
    OrderOutcome,
    RouteHost,
    Routing,
    Source,
)
from manager.routes import acme_steps as steps
from manager.routes.acme_limits import wait_for
from manager.routes.acme_names import is_orderable, registered_domain
from manager.routes.acme_steps import Reach, RenewalInfo
from manager.routes.certificates import Job, plan
from tests.support.acme_world import DAY, HOUR, PRIVATE, PUBLIC, certificate, own
from tests.support.builders import state_of

NOW = 10 * DAY
LOCAL, ACME = certificate(Source.LOCAL, origin=""), certificate()
EXACT, WILD = own("exact", "a.shop.test", days=30), own("wild", "*.shop.test", days=300)
NEW = RouteHost(id="a.shop.test", certificate=LOCAL, acme_thumbprint="print")
ISSUED = replace(NEW, acme_certificate=ACME, renew_at=60 * DAY, renewal_info_at=200 * DAY)
OFF = AcmeSettings()


def planned(host, settings=PRIVATE, *certificates, now=NOW):
    routing = Routing(id=ROUTING_ID, acme=settings, local_ca=LOCAL)
    return plan(state_of([routing, *certificates]), host, now)


@pytest.mark.parametrize(
    ("host", "certificates", "day", "served"),
    [
        (RouteHost(id="a.shop.test"), [], 10, None),
        (NEW, [], 10, LOCAL),
        (NEW, [], 60, None),
        (replace(NEW, certificate=replace(LOCAL, issuer="an earlier CA")), [], 10, None),
        (replace(NEW, certificate=EXACT.certificate), [], 10, None),
        (ISSUED, [], 89, ACME),
        (replace(ISSUED, certificate=ACME), [], 90, None),
        (ISSUED, [WILD], 10, WILD.certificate),
        (ISSUED, [WILD, EXACT], 10, EXACT.certificate),
        (ISSUED, [WILD, EXACT], 30, WILD.certificate),
        (ISSUED, [EXACT], 30, ACME),
        (ISSUED, [own("short", "*.shop.test", days=20), WILD], 10, WILD.certificate),
        (replace(NEW, id="shop.test"), [WILD], 10, LOCAL),
        (replace(NEW, id="b.a.shop.test"), [WILD], 10, LOCAL),
    ],
)
@pytest.mark.parametrize("settings", [PRIVATE, OFF])
def test_the_best_valid_certificate_is_served(host, certificates, day, served, settings):
    assert planned(host, settings, *certificates, now=day * DAY).certificate == served


@pytest.mark.parametrize(
    ("host", "settings", "certificates", "day", "thumbprint", "job"),
    [
        (NEW, OFF, [], 10, "", None),
        (NEW, PUBLIC, [], 10, "", None),
        (NEW, PRIVATE, [], 10, "print", Job.ORDER),
        (replace(NEW, acme_thumbprint=""), PRIVATE, [], 10, "print", None),
        (replace(NEW, released_at=1.0), PRIVATE, [], 10, "print", None),
        (NEW, PRIVATE, [EXACT], 26, "", None),
        (NEW, PRIVATE, [EXACT], 27, "print", Job.ORDER),
        (NEW, PRIVATE, [EXACT, WILD], 27, "", None),
        (ISSUED, PRIVATE, [], 59, "print", None),
        (ISSUED, PRIVATE, [], 60, "print", Job.ORDER),
        (replace(ISSUED, released_at=1.0), PRIVATE, [], 60, "print", None),
        (replace(ISSUED, renewal_info_at=0.0), PRIVATE, [], 10, "print", Job.RENEWAL_INFO),
        (ISSUED, replace(PRIVATE, directory="https://other.test"), [], 10, "print", Job.ORDER),
    ],
)
def test_acme_works_only_for_hosts_that_need_it(host, settings, certificates, day, thumbprint, job):
    wanted = planned(host, settings, *certificates, now=day * DAY)
    assert (wanted.thumbprint, wanted.job) == (thumbprint, job)


SHARED, STAGING = certificate(start=DAY), certificate(start=2 * DAY, origin="https://staging.test")
WILDCARD = replace(ISSUED, id="*.shop.test", acme_certificate=SHARED)
STUCK = Backoff(directory=PRIVATE.directory, orders=3)
LIMITED = Backoff(directory=PRIVATE.directory, error="rate limit", retry_at=NOW + HOUR)
UNISSUED = replace(WILDCARD, acme_certificate=None)


@pytest.mark.parametrize(
    ("host", "wildcard", "day", "served", "is_ordered"),
    [
        (NEW, WILDCARD, 10, SHARED, False),
        (ISSUED, WILDCARD, 70, SHARED, False),
        (NEW, replace(WILDCARD, stack="other"), 10, LOCAL, True),
        (NEW, replace(WILDCARD, released_at=1.0), 10, LOCAL, True),
        (replace(NEW, id="b.a.shop.test"), WILDCARD, 10, LOCAL, True),
        (NEW, UNISSUED, 10, LOCAL, False),
        (ISSUED, UNISSUED, 10, ACME, False),
        (NEW, replace(UNISSUED, backoff=STUCK), 10, LOCAL, True),
        (NEW, replace(UNISSUED, backoff=LIMITED), 10, LOCAL, True),
        (NEW, replace(WILDCARD, backoff=STUCK), 75, SHARED, False),
        (NEW, replace(WILDCARD, backoff=STUCK), 76, SHARED, True),
        (ISSUED, replace(WILDCARD, backoff=STUCK), 76, SHARED, True),
        (ISSUED, replace(WILDCARD, acme_certificate=STAGING), 10, ACME, False),
        (NEW, replace(WILDCARD, acme_certificate=STAGING, backoff=STUCK), 10, STAGING, True),
    ],
)
def test_a_name_orders_only_if_its_wildcard_fails_it(host, wildcard, day, served, is_ordered):
    routing = Routing(id=ROUTING_ID, acme=PRIVATE, local_ca=LOCAL, dns=DnsSettings(provider="ddns"))
    wanted = plan(state_of([routing, wildcard]), host, day * DAY)
    assert (wanted.certificate, wanted.job is Job.ORDER) == (served, is_ordered)
    assert wanted.is_shared == (served in (SHARED, STAGING))


@pytest.mark.parametrize(
    ("outcome", "waits"), [(OrderOutcome.FAILED, True), (OrderOutcome.ISSUED, False)]
)
def test_a_name_and_its_wildcard_share_only_the_limit_of_failures(outcome, waits):
    new = AcmeOrder(
        id="new", host="*.shop.org", domain="shop.org", directory=PUBLIC.directory, started_at=NOW
    )
    old = [replace(new, id=str(n), host="shop.org", outcome=outcome) for n in range(4)]
    assert (wait_for(state_of(old), new) is not None) == waits


@pytest.mark.parametrize(
    ("name", "public", "private"),
    [
        ("shop.swarmd.org", True, True),
        ("test.swarmd.org", True, True),
        ("myexample.com", True, True),
        ("shop.example.com", False, True),
        ("shop.test", False, True),
        ("db.internal", False, True),
        ("printer.local", False, True),
        ("nas.home.arpa", False, True),
        ("shop", False, True),
        ("shop.localhost", False, False),
        ("localhost", False, False),
        ("*.swarmd.org", True, True),
        ("*.example.com", False, True),
        ("*.shop.localhost", False, False),
    ],
)
def test_names_that_a_ca_cannot_issue_for_stay_local(name, public, private):
    assert (is_orderable(PUBLIC, name), is_orderable(PRIVATE, name)) == (public, private)


@pytest.mark.parametrize(
    ("name", "domain"),
    [
        ("a.b.shop.org", "shop.org"),
        ("a.shop.co.uk", "shop.co.uk"),
        ("a.shop.de", "shop.de"),
        ("*.shop.co.uk", "shop.co.uk"),
        ("uk", "uk"),
    ],
)
def test_registered_domain(name, domain):
    assert registered_domain(name) == domain


@pytest.mark.parametrize(
    ("host", "reach", "first"),
    [
        (NEW, Reach.SWARM, 0),
        (NEW, Reach.PARTLY, 2),
        (NEW, Reach.NO_RESPONSE, 5),
        (NEW, Reach.ELSEWHERE, None),
        (ISSUED, Reach.ELSEWHERE, 5),
        (ISSUED, Reach.NO_ROUTER, None),
    ],
)
def test_a_failed_check_holds_an_order_back(host, reach, first):
    hosts = (
        replace(host, backoff=Backoff(directory=PRIVATE.directory, checks=n)) for n in range(99)
    )
    allowed = (one.backoff.checks for one in hosts if steps.may_order(one, PRIVATE, reach))
    assert next(allowed, None) == first


def test_only_another_directory_ends_a_retry_after():
    host = steps.failed(steps.started(NEW, PRIVATE, NOW), PRIVATE, "no", 60.0, NOW)
    assert steps.order_at(host, PRIVATE) == NOW + 300
    assert steps.order_at(host, replace(PRIVATE, revision=1)) == NOW + 60
    assert steps.order_at(steps.retried(host, PRIVATE), PRIVATE) == NOW + 60
    assert steps.order_at(host, PUBLIC) == 0


@pytest.mark.parametrize(
    ("info", "earliest", "latest", "asks_in"),
    [
        (RenewalInfo(), 60, 60, 6 * HOUR),
        (RenewalInfo((20 * DAY, 22 * DAY), 1.0), 20, 22, 60),
        (RenewalInfo((100 * DAY, 102 * DAY), 9 * DAY), 81, 81, DAY),
    ],
)
def test_the_renewal_is_in_the_window_of_the_ca(info, earliest, latest, asks_in):
    host = steps.informed(ISSUED, info, NOW)
    assert earliest * DAY <= host.renew_at <= latest * DAY
    assert host.renewal_info_at == NOW + asks_in
    assert steps.informed(host, info, NOW + HOUR).renew_at == host.renew_at
