"""``x-swarmd: {protect: …}``: the protection that the files of a stack ask for."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cli.swarmctl.client import ApiError, CannotConnectError, Client
from cli.swarmctl.compose.faults import Fault
from cli.swarmctl.compose.kinds import OWN_EXTENSION, own_settings
from cli.swarmctl.compose.plan import Action, Difference, Step
from cli.swarmctl.compose.project import Project
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.errors import failure
from cli.swarmctl.failover import Failover
from cli.swarmctl.protection import (
    FIELDS,
    OFF,
    OLDER_MANAGER,
    Json,
    check_understood,
    plan_lines,
    protected_stacks,
    request_protection,
)
from cli.swarmctl.survival import show_survival


def wanted_loss(extensions: Mapping[str, Any]) -> str | None:
    """The ``max_loss`` of ``request_protection``; None if the files do not say."""
    wanted = own_settings(extensions).get("protect")
    if isinstance(wanted, dict):
        return str(wanted.get("max-loss", ""))
    return None if wanted is None else ("" if wanted else OFF)


def wanted_options(extensions: Mapping[str, Any]) -> dict[str, str]:
    """The other parameters that the files have."""
    wanted = own_settings(extensions).get("protect")
    given = wanted if isinstance(wanted, dict) else {}
    return {name: given[name] for name in FIELDS if given.get(name)}


def ignored(project: Project) -> Project:
    """The project for ``compose up`` and ``compose run``, which neither set nor end a protection."""
    warnings = project.warnings
    if wanted_loss(project.extensions) not in (None, OFF):
        place = project.place((OWN_EXTENSION, "protect"))
        warnings += (
            Fault(place, f"{OWN_EXTENSION}.protect", "applies only to `swarmctl stack deploy`"),
        )
    others = {key: value for key, value in project.extensions.items() if key != OWN_EXTENSION}
    return replace(project, extensions=others, warnings=warnings)


def change_of(project: Project, plan: Json | None) -> Json:
    """The manager's plan if it changes the protection, else nothing.

    Raises:
        FailureError: the files ask for a protection, and the manager has ignored that.
    """
    if plan is None and wanted_loss(project.extensions) not in (None, OFF):
        raise failure(OLDER_MANAGER)
    check_understood(wanted_options(project.extensions), plan or {})
    return plan if plan and _differences(plan) else {}


def _differences(plan: Json) -> tuple[Difference, ...]:
    keys = {"MaxLoss": "Previous"} | {field: f"Previous{field}" for field in FIELDS.values()}
    return tuple(
        Difference(f"Protection.{key}", plan[previous] or None, plan[key] or None)
        for key, previous in keys.items()
        if plan.get(previous) != plan.get(key)
    )


def step_of(stack: str, plan: Json) -> Step:
    """The change for ``stack plan``."""
    return Step(action=Action.UPDATE, noun="stack", name=stack, differences=_differences(plan))


def apply(client: Client, failover: Failover, stack: str, plan: Json, screen: Screen) -> None:
    """Stores the change. It belongs to no release, so it stays if the deploy fails."""
    flags = {"deploy": "1"}
    for name, field in FIELDS.items():
        if plan["MaxLoss"] and plan.get(field) != plan.get(f"Previous{field}"):
            flags[name] = plan[field] or "0s"
    request_protection(client, failover, stack, plan["MaxLoss"] or OFF, **flags)
    screen.say(f"{'Protecting' if plan['MaxLoss'] else 'Ending the protection of'} stack {stack}")
    for line in plan_lines(plan):
        screen.say(line)


def report(client: Client, stack: str, screen: Screen, *, is_quiet: bool) -> None:
    """Says whether the stack would survive now. The deploy has succeeded, whatever the answer."""
    try:
        answer = protected_stacks(client).get(stack, {}).get("Survival")
    except (ApiError, CannotConnectError) as error:
        screen.warn([f"cannot check the protection of stack {stack}: {error}"])
        return
    if answer and (answer["Reasons"] or not is_quiet):
        show_survival([answer], with_notes=False)
