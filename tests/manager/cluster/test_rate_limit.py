from hypothesis import given
from hypothesis import strategies as st

from manager.cluster.rate_limit import (
    NODES_REMEMBERED_MIN,
    REGISTRATIONS_SECONDS,
    RENEWAL_SECONDS,
    RENEWALS_BURST,
    RegistrationLimits,
    RenewalLimits,
    TokenBucket,
)


@given(st.lists(st.floats(0, 100), max_size=200))
def test_never_more_than_a_burst_and_what_came_since(waits: list[float]) -> None:
    bucket, now, taken = TokenBucket(5, 0.1), 1.0, 0
    for wait in waits:
        now += wait
        taken += bucket.take(now)
    assert taken <= 5 + (now - 1.0) * 0.1 + 1e-6


def test_tokens_that_are_reserved_ahead_of_time_are_waited_for() -> None:
    bucket = TokenBucket(10, 2)
    assert bucket.reserve(10, 0.0) == 0.0
    assert bucket.reserve(4, 0.0) == 2.0
    assert bucket.reserve(0, 1.0) == 1.0
    assert bucket.reserve(10, 100.0) == 0.0
    assert bucket.reserve(1, 100.0) == 0.5


def test_each_node_has_a_bucket_of_its_own() -> None:
    limits, nodes = RenewalLimits(), {"a", "b"}
    assert [limits.take("a", 1.0, nodes) for _ in range(RENEWALS_BURST + 1)][-2:] == [True, False]
    assert limits.take("b", 1.0, nodes)
    assert limits.take("a", 1.0 + RENEWAL_SECONDS, nodes)


def test_buckets_of_removed_nodes_are_dropped() -> None:
    limits = RenewalLimits()
    for number in range(10 * NODES_REMEMBERED_MIN):
        limits.take(f"n{number}", 1.0, {f"n{number}"})
    assert len(limits._buckets) <= 2 * NODES_REMEMBERED_MIN


def test_three_registrations_of_a_node_within_eight_seconds() -> None:
    seen = RegistrationLimits()
    assert [seen.admit("a", at) for at in (0.0, 1.0, 2.0, 3.0)] == [True, True, True, False]
    assert seen.admit("b", 3.0)
    assert not seen.admit("a", 7.9)
    assert seen.admit("a", 8.0)
    assert not seen.admit("a", 8.5)
    assert seen.admit("a", 9.0)


def test_a_node_that_broke_the_protocol_waits_for_the_whole_window() -> None:
    seen = RegistrationLimits()
    seen.exhaust("a", 10.0)
    assert not seen.admit("a", 10.0 + REGISTRATIONS_SECONDS - 0.1)
    assert seen.admit("a", 10.0 + REGISTRATIONS_SECONDS)
    seen.exhaust("a", 20.0)
    seen.forget("a")
    assert seen.admit("a", 20.0)
