"""Which problems of clones are reported. A rehearsal may fail, so its only one is data that cannot be removed."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from common.model.clone import Clone, ClonePhase
from common.services.jobs import stack_of
from manager.cluster.reasons import swarmctl
from manager.data.clones.volumes import kept_text
from manager.status.problems.problem import ObjectType, Problem, Severity, listed
from manager.store.filtered import unfiltered
from manager.store.state import State
from manager.volumes.claims import host_of

NOT_REMOVED: Final = "rehearsal-not-removed"
REMOVAL_SECONDS_MAX: Final = 300.0
"""After this long, a rehearsal that still has volumes is a problem."""


def reported(state: State, problems: Iterable[Problem], *, is_asked: bool) -> Iterator[Problem]:
    """Marks the problems of clones, and drops those of rehearsals unless a request has named their services."""
    for problem in problems:
        clone = _clone_of(state, problem)
        if clone is None or problem.kind == NOT_REMOVED:
            yield problem
        elif is_asked or clone.rehearsal is None:
            kind = "rehearsal" if clone.rehearsal else "clone"
            mark = f"stack {clone.name} is a {kind} of {clone.source}"
            yield replace(problem, reasons=(*problem.reasons, mark))


def leftover_problems(state: State, now: float) -> Iterator[Problem]:
    """Rehearsals whose copy of the source's data stays on a node."""
    for clone in state.clones.values():
        is_removing = clone.rehearsal is not None and clone.phase is ClonePhase.REMOVING
        if not is_removing or now - clone.updated_at < REMOVAL_SECONDS_MAX:
            continue
        left = sorted(
            f"{one.name} on {host_of(state, one)}"
            for one in state.copies.values()
            if one.facts is not None and one.facts.clone_id == clone.id
        )
        if left:
            reason = f"a copy of the data of {clone.source} remains in {listed(left, len(left))}"
            usual = "it is deleted once its node is up and no container uses it"
            yield Problem(
                type=ObjectType.STACK,
                id=clone.name,
                name=clone.name,
                kind=NOT_REMOVED,
                state="not removed",
                severity=Severity.WARNING,
                command=swarmctl("volume ls --all-nodes"),
                reasons=(reason, kept_text(unfiltered(state), clone) or usual),
            )


def _clone_of(state: State, problem: Problem) -> Clone | None:
    match problem.type:
        case ObjectType.STACK:
            return state.clone_named(problem.id)
        case ObjectType.SERVICE:
            service = state.services.get(problem.id)
            return state.clone_named(stack_of(service)) if service else None
        case ObjectType.VOLUME:
            return _clone_of_volume(state, problem.name)
        case _:
            return None


def _clone_of_volume(state: State, name: str) -> Clone | None:
    """By its stack label, or by its name while no node has reported one."""
    labels = {one.facts.stack for one in state.volumes.named(name) if one.facts} - {""}
    stacks = labels or {name[:end] for end, letter in enumerate(name) if letter == "_"}
    clones = [*filter(None, map(state.clone_named, sorted(stacks)))]
    return clones[-1] if clones and len(labels) <= 1 else None
