"""The meaning of log lines, and the bounds on what a router keeps of them."""

from random import Random

import pytest

from common.metrics.requests import LatencyQuery, LoggedRequest, Outcome, RequestQuery
from common.model.endpoint import PortConfig
from common.protocol.network_records import EndpointRecord
from tests.support.haproxy_log import datagram
from tests.support.stepped_clock import YEAR, SteppedClock
from worker.router import recent_requests, response_times
from worker.router.log_format import parse
from worker.router.log_socket import LINES_PER_SECOND_MAX, Throttle
from worker.router.recent_requests import PER_KIND_MAX, Entry, RecentRequests
from worker.router.request_log import Owners, RequestLogger
from worker.router.response_times import KEPT_SECONDS, ResponseTimes
from worker.router.rules.hosts import HEALTH_PATH

LINES = {
    "a quiet service's request stands for itself": ({"source": "3"}, "answered", 1),
    "a busy one's stands for many": ({"source": "2000"}, "answered", 400),
    "slow ones are all logged": ({"source": "2000", "ms": "1000 0"}, "answered", 1),
    "so are failed ones": ({"source": "errors", "kind": "b0/-/500/--"}, "failed", 1),
    "one that broke off is not timed twice": ({"source": "errors", "kind": "b0/-/200/SD"}, "failed", 0),
    "a websocket may end in any way": ({"kind": "b0/-/101/SD"}, "answered", 1),
    "a timeout": ({"source": "errors", "ms": "9 -1", "kind": "b0/-/504/sH"}, "failed", 1),
    "a refusal is no response time": ({"ms": "0 -1", "kind": "public/1/429/LR"}, "answered", 0),
    "a drain's probe": ({"ms": "0 -1", "kind": "public/-/503/LR", "path": HEALTH_PATH.encode()}, "answered", 0),
}  # fmt: skip


def request(service="shop", outcome=Outcome.FAILED, seconds=0.01, **fields):
    return LoggedRequest(
        age_seconds=0, outcome=outcome, seconds=seconds, service_id=service, **fields
    )


@pytest.mark.parametrize("case", LINES)
def test_the_outcome_and_the_weight_of_a_line(case):
    fields, *expected = LINES[case]
    line = parse(datagram(**fields))
    assert [line.outcome, line.weight] == expected


def test_a_stream_that_its_client_ends_is_neither_an_error_nor_slow():
    assert parse(datagram(kind="b0/-/200/CD", ms="60000 59998", source="errors")) is None
    assert parse(datagram(kind="b0/-/200/CD", ms="60000 59998")).response_ms == 2


def test_an_address_keeps_its_task_until_another_one_serves_there():
    owners, line = Owners(), parse(datagram(server="250.0.0.1"))

    def put(name, *, is_serving):
        task = EndpointRecord(
            task_id=f"{name}.1",
            network_id="ingress",
            node_id="n1",
            service_id=name,
            addresses=("10.0.0.1/24",),
            is_serving=is_serving,
            ports=(PortConfig(name="shop.test", target_port=80),),
        )
        owners.update({f"endpoint/{name}": task}, ["endpoint/old", "endpoint/new"])
        return owners.of(line)

    assert put("old", is_serving=True) == put("new", is_serving=False) == ("old", "old.1")
    assert put("new", is_serving=True) == ("new", "new.1")


def test_a_flood_is_thinned_to_weights_that_add_up_and_spares_rare_lines():
    throttle, noisy, rare = Throttle(Random(1)), b"b0/-/503/SC x", b"b1/-/500/-- x"
    for second in range(3):
        handshakes = [b"192.0.2.1:%d [date] failure" % port for port in range(2000)]
        chosen, has_lost = throttle.choose([*[noisy] * 20_000, *handshakes, rare], second)
        assert not has_lost
        assert chosen[-1] == (rare, 1, True)
        assert len(chosen) < 1.4 * LINES_PER_SECOND_MAX
        total = sum(one.weight for one in chosen if one.datagram == noisy)
        assert total == pytest.approx(20_000, rel=0.5)


def test_a_flood_of_many_kinds_is_cut_off():
    chosen, has_lost = Throttle(Random(1)).choose([b"b%d/ x" % n for n in range(2000)], 0)
    assert (len(chosen), has_lost) == (1.5 * LINES_PER_SECOND_MAX, True)


def test_noise_displaces_only_its_own_kind_and_the_loss_is_reported(monkeypatch):
    monkeypatch.setattr(recent_requests, "TOTAL_MAX", 3 * PER_KIND_MAX)
    recent, ids = RecentRequests(), range(10_000)
    recent.add(first := Entry(1, request()))
    recent.add(quiet := Entry(2, request("quiet")))
    for number in range(3, 3000):
        noise = request(["shop", "", "a", "b", "c"][number % 5], Outcome.ABANDONED)
        recent.add(Entry(number, noise))
    assert len(recent.select(RequestQuery(), ids)[0]) <= 3 * PER_KIND_MAX
    assert first in recent.failures("shop")
    assert recent.select(RequestQuery(services=("quiet",)), ids) == ([quiet], False)
    assert recent.select(RequestQuery(services=("a",)), ids)[1]
    assert not recent.select(RequestQuery(services=("a",)), ids[2990:])[1]


def test_response_times_cover_the_period_that_is_asked_for():
    times = ResponseTimes(0)
    for minute in range(180):
        times.add(request(), 2, minute * 60 + 1)

    def report(seconds, now=180 * 60, service="shop"):
        found = times.report(LatencyQuery(services=(service,), seconds=seconds), now)
        return sum(found.buckets), found.seconds

    assert [report(one) for one in (60, 300, 3600)] == [(2, 60), (10, 300), (120, 3600)]
    assert report(10**6) == (240, KEPT_SECONDS)
    assert report(60, now=10**6) == report(60, service="other") == (0, 60)
    assert len(times._services["shop"]) < 40


def test_invented_paths_are_bounded_and_hide_no_slow_one():
    times = ResponseTimes(0)
    times.add(request(seconds=2, path="/report"), 1, 0)
    times.add(request(seconds=4, path="/report"), 3, 0)
    for number in range(2000):
        times.add(request(path=f"/{number}"), 1, 0)
        times.add(request(path=f"/missing/{number}", seconds=9, status=404), 1, 0)
    slowest = times.report(LatencyQuery(services=("shop",), seconds=60), 1).slowest[0]
    assert (slowest.path, slowest.count, slowest.seconds_sum) == ("/report", 4, 14)
    assert len(times._services["shop"][60].paths) <= 4 * response_times.PERIOD_PATHS_MAX


async def test_requests_keep_aging_after_the_clock_was_set_back(tmp_path):
    logger = RequestLogger(tmp_path, clock := SteppedClock(2 * YEAR))
    for clock.error in (0, -YEAR):
        logger._take([(datagram(source="errors", kind="b0/-/500/--"), 1, False)], has_lost=False)
        clock.skip(10)
    found = await logger.requests(RequestQuery())
    assert [round(entry.age_seconds) for entry in found.requests] == [20, 10]
