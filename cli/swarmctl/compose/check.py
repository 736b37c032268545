"""Has the manager validate a plan and predict its effects, before a deploy has changed anything."""

import copy
import io
import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from http import HTTPStatus
from typing import Final, NamedTuple

from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.compose.bind_reports import grant_advice
from cli.swarmctl.compose.faults import Fault, FaultyFileError, key_text
from cli.swarmctl.compose.ordering import in_planned_order, is_updating, service_changes
from cli.swarmctl.compose.plan import Action, Plan, Present, Step, unchanged_spec, unsupported
from cli.swarmctl.compose.project import Project, full_name
from cli.swarmctl.compose.protection import wanted_loss, wanted_options
from cli.swarmctl.compose.shipping import BIND
from cli.swarmctl.compose.stack import Json, Stack
from cli.swarmctl.flags.service_files import with_ids
from common.error_codes import ErrorCode, received_code
from common.labels.table import ROUTE
from common.services.graph import CycleError

HINTS: Final = {
    ErrorCode.NAME_INVALID: "use letters, digits, - and _ in the names of the stack and the service; "
    "a network alias can keep the old name",
    ErrorCode.NAME_TOO_LONG: "that includes the name of the stack; a network alias can keep the long name",
    ErrorCode.PORT_IN_USE: "remove the port from that service, or use another port",
    ErrorCode.ROUTE_IN_USE: "remove the route from that service, or use another name; `stack deploy --prune` "
    "removes a service that has left this stack's files",
    ErrorCode.MODE_CHANGE: "remove the service first",
}
"""For errors that the manager sends without a hint."""
_CLONE_HINTS: Final = HINTS | {
    ErrorCode.PORT_IN_USE: "this stack is a copy: give it another port, or none",
    ErrorCode.ROUTE_IN_USE: "this stack is a copy: give it another host name, or no route",
}
"""The owner is usually production, which the usual advice would take offline."""


class Forecast(NamedTuple):
    """What the manager says about the steps of a plan. One of release 0.3.0 reports only errors."""

    errors: Sequence[Fault] = ()
    labels: Mapping[str, Mapping[str, str]] = {}
    """``Step.labels`` by service."""
    resumed: Collection[str] = ()
    """The services whose paused or failed update starts again."""
    warnings: Sequence[str] = ()
    protection: Json | None = None
    """What ``x-swarmd`` in the files changes, as ``stack protect --dry-run`` gets it."""
    grant_command: str = ""
    """It adds all grants that the credential lacks."""


def check_plan(
    client: Client, project: Project, stack: Stack, plan: Plan, present: Present, *, is_whole: bool
) -> Forecast | None:
    """As ``forecast``, for a plan that is valid.

    Raises:
        FaultyFileError: with each object that the manager would refuse.
    """
    steps = plan.of(Action.CREATE, Action.UPDATE, noun="service")
    if faults := list(_unknown_log_drivers(client, project, steps)):
        raise FaultyFileError(faults)
    found = forecast(client, project, stack, plan, present, is_whole=is_whole)
    if found is not None and found.errors:
        error = FaultyFileError(found.errors)
        # Not in a hint, which may be shortened or left out.
        error.message = "\n".join([error.message, *grant_advice(project, found.grant_command)])
        raise error
    if present.ungranted:
        raise present.ungranted[0]
    return found


def forecast(
    client: Client, project: Project, stack: Stack, plan: Plan, present: Present, *, is_whole: bool
) -> Forecast | None:
    """Has the manager run the steps without storing anything; None if it is of release 0.1.0, which cannot.

    A forecast that ``is_whole`` includes the unchanged services, and the warnings that the responses of a deploy have.
    """
    steps = list(_in_deploy_order(project, stack, plan, present, with_kept=is_whole))
    max_loss = wanted_loss(project.extensions)
    if not steps and max_loss is None:
        return Forecast()
    names = [step.name for step in steps if step.noun == "service"]
    lines = [f"release {json.dumps(names)}\n"] if present.can_apply else []
    by_line = dict(enumerate(steps, len(lines) + 1))
    body = io.BytesIO("".join([*lines, *(_line(step, present) for step in steps)]).encode())
    path, asked = f"/swarmd/stacks/{stack.name}/check", {"warnings": "1"} if is_whole else {}
    asked |= (
        {} if max_loss is None else {"max-loss": max_loss, **wanted_options(project.extensions)}
    )
    try:
        answer = json.loads(b"".join(client.upload(path, body, content="text/plain", **asked)))
    except ApiError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return None
    effects = [(by_line[one["Line"]], one) for one in answer.get("Effects", ())]
    return Forecast(
        errors=[
            _fault(project, by_line[one["Line"]], one["Message"], _hint(one, stack))
            for one in answer["Errors"]
        ],
        labels={step.name: one["Labels"] for step, one in effects if "Labels" in one},
        resumed={step.name for step, one in effects if one.get("Resumes")},
        warnings=[
            text
            for step, one in effects
            for text in one.get("Warnings", ())
            if not _is_printed(step, text)
        ],
        protection=answer.get("Protection"),
        grant_command=answer.get("GrantCommand", ""),
    )


def _is_printed(step: Step, warning: str) -> bool:
    """Whether it is among the warnings of the plan itself."""
    return "TaskTemplate" in step.spec and warning in unsupported(step.spec)


def _unknown_log_drivers(
    client: Client, project: Project, steps: Sequence[Step]
) -> Iterator[Fault]:
    """The manager accepts any name, but every node would reject the tasks. Only some nodes may have journald."""
    known: list[str] = []
    for step in steps:
        if step.spec.get("Mode", {}).get("Replicated", {}).get("Replicas") == 0:
            continue
        if name := step.spec.get("TaskTemplate", {}).get("LogDriver", {}).get("Name"):
            known = known or sorted({*client.get("/info")["Plugins"]["Log"], "journald"})
            if name not in known:
                yield _fault(project, step, f"unknown log driver {name}", f"use {', '.join(known)}")


def _in_deploy_order(
    project: Project, stack: Stack, plan: Plan, present: Present, *, with_kept: bool
) -> Iterator[Step]:
    yield from plan.of(Action.REMOVE, noun="service")
    yield from (step for step in plan.of(Action.CREATE, Action.REPLACE) if step.noun != "service")
    if not (with_kept or plan.steps):
        return
    try:
        steps = in_planned_order(stack, plan, is_leader=present.can_apply)
    except CycleError as error:
        raise FaultyFileError([_cycle_fault(project, stack, plan, error)]) from None
    for step in steps:
        is_needed = with_kept or step.action is not Action.KEEP or _may_be_in_the_way(step)
        if is_needed and step.action is not Action.REMOVE:
            yield step


def _may_be_in_the_way(kept: Step) -> bool:
    """Whether an unchanged service has ports or routes that its files lack, which another service may take."""
    routes = (spec["Labels"].get(ROUTE.name) for spec in (kept.spec, kept.found["Spec"]))
    return is_updating(kept.found) or len(set(routes)) > 1


def _cycle_fault(project: Project, stack: Stack, plan: Plan, cycle: CycleError) -> Fault:
    changes = [change for change in service_changes(stack, plan) if change.name in cycle.names]
    released = {port for change in changes for port in change.old.ports - change.new.ports}
    takers = [change for change in changes if released and change.new.ports - change.old.ports]
    nouns, noun = ("published ports", "port") if takers else ("routes", "route")
    takers += [change for change in changes if change.new.routes - change.old.routes] or changes
    step = Step(action=Action.UPDATE, noun="service", name=takers[0].name)
    hint = f"remove the {noun} in one deploy, and add it to the other service in the next"
    return _fault(project, step, f"services wait for each other to release {nouns}: {cycle}", hint)


def _line(step: Step, present: Present) -> str:
    if step.action is Action.REMOVE:
        return f"removal {json.dumps(step.name)}\n"
    spec = step.spec
    if step.action is Action.KEEP:
        spec = unchanged_spec(step)
    elif step.noun == "service":
        spec = with_ids(
            copy.deepcopy(spec),
            lambda nouns, names: [
                present.of(nouns.removesuffix("s")).get(name)
                or {"ID": name, "Spec": {"Name": name}}
                for name in names
            ],
        )
    return f"{step.noun} {json.dumps(spec)}\n"


def _hint(error: Json, stack: Stack) -> str:
    hints = _CLONE_HINTS if stack.is_clone else HINTS
    return error["Hint"] or hints.get(received_code(error.get("Code"), error["Message"]), "")


def _fault(project: Project, step: Step, message: str, hint: str) -> Fault:
    section = f"{step.noun}s"
    if step.noun == "service":
        keys = (key for key in project.services if full_name(project.name, key) == step.name)
        key = next(keys, step.name.removeprefix(f"{project.name}_"))
    else:
        keys = (key for key, one in getattr(project, section).items() if one["name"] == step.name)
        key = next(keys, step.name)  # a clone renames it
    way = getattr(project, section).get(key, {}).get(BIND, (section, key))
    return Fault(project.place(way), key_text(way), message, hint)
