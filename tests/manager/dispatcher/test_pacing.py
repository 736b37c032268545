"""Which overdue nodes are marked as down, with a heartbeat period of five seconds."""

import random
from dataclasses import replace

import pytest

from manager.dispatcher.pacing import DELAY_PERIODS_MAX, Silence, nodes_to_mark_down

PERIOD, NOW = 5.0, 1000.0


def silence(overdue: int, of: int, *, seconds: float = 0.0, **fields: object) -> Silence:
    since = {f"n{number:03d}": NOW - seconds for number in range(overdue)}
    return replace(
        Silence(overdue=since, silent=overdue, nodes=of, period_seconds=PERIOD), **fields
    )  # type: ignore[arg-type]


CASES = {
    "none": (silence(0, 3), 0),
    "one of two at once": (silence(1, 2), 1),
    "one of three at once": (silence(1, 3), 1),
    "two of three at once": (silence(2, 3), 2),
    "one right after another at once": (silence(1, 3, marked_at=NOW - 0.1), 1),
    "a tenth of a large swarm at once": (silence(100, 1000), 100),
    "of many, the first at once": (silence(3, 10), 1),
    "the next not within two periods": (silence(3, 10, marked_at=NOW - 9.9), 0),
    "the next after two periods": (silence(3, 10, marked_at=NOW - 10.0), 1),
    "the last two of many wait, too": (silence(2, 6, marked_at=NOW - 2, paced_at=NOW - 2), 0),
    "and go one by one": (silence(2, 6, marked_at=NOW - 10, paced_at=NOW - 10), 1),
    "two later ones at once": (silence(2, 6, marked_at=NOW - 15, paced_at=NOW - 15), 2),
    "a large swarm takes larger steps": (silence(300, 1000), 50),
    "of most, none at first": (silence(3, 4, seconds=99.0), 0),
    "of most, one after twenty periods": (silence(3, 4, seconds=100.0), 1),
    "and the next twenty periods later": (silence(9, 10, seconds=199.0, marked_at=NOW - 99.0), 0),
    "those that are about to be overdue count": (silence(1, 10, silent=9), 0),
    "the last ones get time to return, too": (silence(2, 10, returned_at=NOW - 14.0), 0),
    "but only three periods": (silence(2, 10, returned_at=NOW - 15.0), 2),
    "a drained node at once": (silence(9, 10, drained={"n005"}), 1),
    "all after sixty periods": (silence(9, 10, seconds=300.0, returned_at=NOW), 9),
}


@pytest.mark.parametrize("case", CASES)
def test_how_many_are_down(case: str) -> None:
    given, expected = CASES[case]
    assert len(nodes_to_mark_down(given, NOW)) == expected


def test_the_longest_silent_is_first() -> None:
    given = silence(3, 10)
    given = replace(given, overdue={**given.overdue, "n002": NOW - 1})
    assert nodes_to_mark_down(given, NOW) == ["n002"]


@pytest.mark.parametrize("seed", range(20))
def test_every_lost_node_is_down_in_bounded_time_and_no_other(seed: int) -> None:
    rng = random.Random(seed)
    nodes = rng.randint(2, 200)
    given = silence(rng.randrange(1, nodes), nodes)
    for second in range(int(DELAY_PERIODS_MAX * PERIOD) + 1):
        now = NOW + second
        if rng.random() < 0.02:
            given = replace(given, returned_at=now)
        if down := set(nodes_to_mark_down(given, now)):
            assert down <= given.overdue.keys()
            left = {one: since for one, since in given.overdue.items() if one not in down}
            given = replace(
                given, overdue=left, silent=len(left), nodes=given.nodes - len(down), marked_at=now
            )
    assert not given.overdue
