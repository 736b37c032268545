"""Computes the overview as tables of encoded records, and the difference between two of them. Pure."""

import heapq
import json
from collections.abc import Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, partial
from itertools import chain
from json.encoder import encode_basestring_ascii as _quote
from typing import Final

from common.model.engine_json import shown_time
from common.model.node import is_down
from common.model.task import Task, is_serving, shown_slot
from common.services.jobs import stack_of
from manager.api.overview import records
from manager.api.overview.node_events import node_events
from manager.api.render.problems import render_incident, render_problems
from manager.orchestrator.dependencies import waits_for
from manager.orchestrator.slots import age
from manager.services.stacks import summary
from manager.status.problems.nodes import Managers
from manager.status.problems.problem import ObjectType
from manager.status.problems.survey import DRILL_STEPS_PER_REFRESH, Survey
from manager.store.state import State

TASKS_MAX: Final = 20_000
"""Current tasks that are listed. The counts and problems of services include all."""
ENDED_PER_SERVICE_MAX: Final = 10
ENDED_TASKS_MAX: Final = 5_000
RELEASES_MAX: Final = 8
_encode: Final = json.JSONEncoder(separators=(",", ":")).encode

Tables = Mapping[str, Mapping[str, str]]
"""The JSON of each record, by table and id."""


@dataclass(frozen=True, slots=True)
class _Rendered:
    """A service with its tasks. It is reused for as long as its inputs are the same."""

    inputs: tuple[object, ...]
    service: str
    current: dict[str, str]
    ended: dict[str, str]
    omitted: int


class Summarizer:
    """Computes one overview after another; only services that have changed are rendered again."""

    def __init__(self) -> None:
        self.tables: Tables = {}
        """The latest complete result."""
        self._rendered: dict[str, _Rendered] = {}

    def steps(
        self, state: State, managers: Managers, now: float, *, has_quorum: bool
    ) -> Iterator[None]:
        """Computes ``tables``, and yields after each small step; the state may change in between."""
        survey = Survey(
            state, managers, now, has_quorum=has_quorum, drill_steps_max=DRILL_STEPS_PER_REFRESH
        )
        yield from survey.steps()
        problems = survey.problems()
        kinds: dict[str, list[str]] = {}
        for problem in problems:
            if problem.type is ObjectType.SERVICE:
                kinds.setdefault(problem.id, []).append(problem.kind)
        nodes = {}
        for node in list(state.nodes.values()):
            nodes[node.id] = _encode(records.node_record(node, managers.get(node.id)))
            yield
        yield from self._render_services(state, kinds, now)
        swarm = {
            "HasQuorum": has_quorum,
            "Managers": len(managers),
            "Problems": render_problems(problems, survey.incidents),
            "Incidents": [render_incident(one) for one in survey.incidents if not one.is_note],
            "ProblemCount": survey.counts.total(),
            "RunningTasks": survey.running_tasks,
            "OmittedTasks": sum(one.omitted for one in self._rendered.values()),
            "Releases": _recent_releases(state),
            "NodeEvents": node_events(state),
            "ProtectedStacks": [
                {
                    "Name": name,
                    "MaxLossSeconds": stack.protection.max_loss_seconds,
                    "Survival": survey.survival.get(name),
                    "Rewind": records.rewind_record(state, name),
                }
                for name, stack in state.stacks.items()
                if stack.protection is not None
            ],
            "Clones": [
                records.clone_record(one) for one in state.clones.values() if one.stack_names
            ],
        }
        tasks: dict[str, str] = {}
        for one in self._rendered.values():
            tasks |= one.current
            tasks |= one.ended
        self.tables = {
            "Swarm": {"Status": _encode(swarm)},
            "Nodes": nodes,
            "Services": {key: one.service for key, one in self._rendered.items()},
            "Tasks": tasks,
        }

    def _render_services(
        self, state: State, kinds: Mapping[str, list[str]], now: float
    ) -> Iterator[None]:
        down = [(node.id, node.spec) for node in state.nodes.values() if is_down(node)]
        room, room_for_ended = TASKS_MAX, ENDED_TASKS_MAX
        rendered: dict[str, _Rendered] = {}
        released = cache(partial(summary.released_revisions, state))
        # Those with problems come first, in case there is no room for all tasks.
        for service_id in dict.fromkeys(chain(kinds, list(state.services))):
            if (service := state.services.get(service_id)) is None:
                continue
            tasks = list(state.tasks_of_service(service_id))
            waits = waits_for(service, state, now=now)
            limits = min(room, len(tasks)), min(room_for_ended, ENDED_PER_SERVICE_MAX)
            inputs = service, tasks, waits, limits, down, kinds.get(service_id)
            one = self._rendered.get(service_id)
            if one is None or one.inputs != inputs:
                own_kinds, stack = kinds.get(service_id, ()), stack_of(service)
                text = _encode(records.service_record(state, service, own_kinds, released(stack)))
                current, ended = yield from _split(state, tasks)
                listed = yield from _task_texts(state, current[: limits[0]], waits)
                past = yield from _task_texts(state, heapq.nlargest(limits[1], ended, age), waits)
                one = _Rendered(inputs, text, listed, past, len(current) - len(listed))
            rendered[service_id] = one
            room -= len(one.current)
            room_for_ended -= len(one.ended)
            yield
        self._rendered = rendered


def _recent_releases(state: State) -> list[records.Json]:
    real = (one for one in state.releases.values() if not state.is_rehearsal(one.stack))
    deployed = filter(summary.is_deployed, real)
    recent = heapq.nlargest(RELEASES_MAX, deployed, lambda one: one.created_at)
    return [records.release_record(summary.of_release(state, one)) for one in recent]


def _split(
    state: State, tasks: Sequence[Task]
) -> Generator[None, None, tuple[list[Task], list[Task]]]:
    """The current tasks, with the healthy ones last, and those that are history."""
    troubled: list[Task] = []
    serving: list[Task] = []
    ended: list[Task] = []
    for task in tasks:
        if is_serving(task, state.nodes):
            serving.append(task)
        else:
            is_gone = records.is_gone(task, state.nodes.get(task.node_id))
            (ended if is_gone else troubled).append(task)
        yield
    return troubled + serving, ended


def _task_texts(
    state: State, tasks: Sequence[Task], waits: str
) -> Generator[None, None, dict[str, str]]:
    texts = {}
    for task in tasks:
        if task.slot and not task.why_stopped and is_serving(task, state.nodes):
            texts[task.id] = _serving_text(task)
        else:
            node = state.nodes.get(task.node_id)
            texts[task.id] = _encode(records.task_record(task, node, waits))
        yield
    return texts


def _serving_text(task: Task) -> str:
    """The encoded ``task_record`` of a healthy replica. Most tasks are one, and this is several times faster."""
    return (
        f'{{"ID":{_quote(task.id)},"Service":{_quote(task.service_id)},"Node":{_quote(task.node_id)},'
        f'"Revision":{task.revision},"Condition":"running",'
        f'"Since":{int(shown_time(task.status.applied_at or task.created_at))},"Slot":{shown_slot(task)}}}'
    )


def difference(old: Tables, new: Tables) -> list[str]:
    """The members of a JSON object that turns ``old`` into ``new``; a removed record is null."""
    members = []
    for name, table in new.items() if new is not old else ():
        before = old.get(name, {})
        changed = [
            f"{_quote(key)}:{text}" for key, text in table.items() if before.get(key) != text
        ]
        changed += [f"{_quote(key)}:null" for key in before.keys() - table.keys()]
        if changed or name not in old:
            members.append(f'"{name}":{{{",".join(changed)}}}')
    return members
