"""Nodes whose wall clocks are wrong."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from common.model.node import NodeState
from common.text.spans import exact_span
from manager.status.problems.problem import Problem, node_problem
from manager.store.state import State

NOTE_SECONDS: Final = 10.0
WARNING_SECONDS: Final = 1800.0
"""Half of the skew that certificates tolerate."""


def clock_problems(state: State) -> Iterator[Problem]:
    """Compares each node with most others, so that a single manager with a wrong clock is the one that is named."""
    if not state.time.skews:
        return
    ready = (node for node in state.nodes.values() if node.status.state is NodeState.READY)
    if not (skews := {node.id: state.time.skews.get(node.id, 0.0) for node in ready}):
        return
    ordered = sorted(skews.values())
    usual = min(ordered[(len(ordered) - 1) // 2], ordered[len(ordered) // 2], key=abs)
    for node_id, skew in skews.items():
        if (seconds := abs(skew - usual)) > NOTE_SECONDS:
            problem = node_problem(
                state.nodes[node_id],
                "clock-skew",
                "wrong clock",
                f"its clock is {exact_span(seconds)} {'ahead of' if skew > usual else 'behind'} "
                "the other nodes: run `timedatectl set-ntp true` on it, or install chrony",
            )
            yield replace(problem, is_note=seconds < WARNING_SECONDS)
