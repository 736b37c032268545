"""The verdict on a path, from its round trips."""

from dataclasses import replace

import pytest

from common.model.node import Distances
from common.protocol.network_records import NodeRecord
from worker.network.overlay.distances import UNDECIDED_ROUNDS, Distance, SiteSurvey
from worker.network.overlay.reachability import Prober

NODES = [NodeRecord(node_id=f"n{at}", number=at, address="", finds_sites=True) for at in (1, 2)]


@pytest.mark.parametrize(
    ("phases", "is_near"),
    [
        ([(1, 1)], True),
        ([(80, 2)], False),
        ([(15, 2)], None),
        ([(15, 5)], False),
        ([(1, 1), (80, 7), (8, 1), (80, 7)], True),
        ([(1, 1), (80, 9)], False),
        ([(1, 1), (8, 100)], True),
        ([(80, 2), (8, 100)], False),
        ([(80, 2), (1, 1), (80, 30)], True),
    ],
)
def test_hysteresis(phases, is_near):
    distance = Distance()
    samples = (millis for millis, seconds in phases for _ in range(5 * seconds))
    for step, millis in enumerate(samples):
        distance.add(millis / 1000, 0, step / 5, shares_site=False)
    assert distance.is_near is is_near


@pytest.mark.parametrize(("delay", "far"), [(0.001, ()), (0.08, ("n2",))])
def test_waiting_in_either_daemon_is_no_distance(delay, far):
    now, requests, answers = 0.0, [], []
    own = Prober(lambda _, payload: requests.append(payload), lambda: now, 1450)
    other = Prober(lambda _, payload: answers.append(payload), lambda: now, 1450)
    own.follow({"n2": 2}, ["n2"])
    other.follow({"n1": 1}, [])
    own.survey.follow(NODES[0], NODES, ["n2"])
    for _ in range(20):
        own.step()
        now += delay + 0.7
        while requests:
            other.receive(1, requests.pop(), 0.3)
            own.receive(2, answers.pop(), 0.4)
    assert own.survey.report() == Distances(far=far)


def test_an_anchor_that_claims_to_be_busy_is_not_near_and_blocks_no_new_site():
    survey, anchor = SiteSurvey(), replace(NODES[1], site=1, is_anchor=True)
    survey.follow(NODES[0], [NODES[0], anchor], [])
    for second in range(UNDECIDED_ROUNDS + 1):
        assert survey.report() == Distances()
        survey.round()
        survey.add("n2", 0.08, 0.08, second)
    assert survey.report() == Distances(far=("n2",))
