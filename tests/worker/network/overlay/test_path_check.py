"""The check of all paths before traffic moves to another transport."""

from worker.network.overlay.path_check import PROBES_PER_STEP_MAX, PathCheck
from worker.network.overlay.reachability import ANSWER, REQUEST


def test_only_the_answer_to_a_probe_of_this_check_counts() -> None:
    earlier, check = PathCheck(), PathCheck()
    earlier.follow({"a": 1})
    check.follow({"a": 1, "b": 2})
    probes = dict(check.step())
    check.receive(dict(earlier.step())[1].replace(REQUEST, ANSWER))
    check.receive(probes[1])
    check.receive(probes[2].replace(REQUEST, ANSWER))
    check.follow({"a": 1, "b": 2})
    assert (check.answered, dict(check.step())) == ({"b"}, {1: probes[1]})


def test_silent_nodes_take_turns_in_bounded_steps() -> None:
    check, probed = PathCheck(), list[int]()
    nodes = {f"n{number}": number for number in range(3 * PROBES_PER_STEP_MAX)}
    for _ in range(3):
        check.follow(nodes)
        probed += dict(check.step())
    assert probed == list(nodes.values())
