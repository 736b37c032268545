"""What compose run and compose exec need of a project: a service's spec, its dependencies, its running task."""

import copy
import sys
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from contextlib import redirect_stdout
from dataclasses import replace

import click
from typing_extensions import override

from cli.swarmctl.client import Client
from cli.swarmctl.compose.cluster import in_stack
from cli.swarmctl.compose.plan import Action, Plan
from cli.swarmctl.compose.project import Project
from cli.swarmctl.compose.run import Options, Planner, Waiting, deploy
from cli.swarmctl.compose.stack import Json, Stack
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.flags.service_files import with_ids


class _Prerequisites(Planner):
    """Plans only the services that are missing, and networks, secrets and configs. It updates and removes nothing."""

    def __init__(
        self, client: Client, project: Project, options: Options, missing: AbstractSet[str]
    ) -> None:
        super().__init__(client, project, options)
        self._missing = {f"{project.name}_{name}" for name in missing}
        self.specs: Mapping[str, Json] = {}
        """Of all services, by the latest plan."""

    @override
    def plan(self) -> tuple[Stack, Plan]:
        stack, found = super().plan()
        self.specs = found.specs
        steps = tuple(
            step
            for step in found.of(Action.CREATE, Action.REPLACE)
            if step.noun != "service" or step.name in self._missing
        )
        specs = {step.name: found.specs[step.name] for step in steps if step.noun == "service"}
        dependencies = {
            name: tuple(one for one in stack.dependencies.get(name, ()) if one.service in specs)
            for name in specs
        }
        stack = replace(stack, dependencies=dependencies)
        return stack, replace(found, steps=steps, specs=specs, kept=())


def prepare_run(
    client: Client, project: Project, name: str, *, starts_dependencies: bool, builds: bool
) -> Json | None:
    """Creates what a one-off command of the service lacks; returns its spec, or None to use the deployed one.

    Raises:
        click.ClickException: a dependency failed.
    """
    services = client.get("/services", **in_stack(project.name))
    deployed = {one["Spec"]["Name"].removeprefix(f"{project.name}_") for one in services}
    needed = _with_dependencies(project, name) if starts_dependencies else {name}
    missing, uses_file = needed - deployed - {name}, builds or name not in deployed
    if not missing and not uses_file:
        return None
    part = replace(project, services={key: project.services[key] for key in sorted(needed)})
    options = Options(resolve="never", all_here=True, builds="always" if builds else "missing")
    with redirect_stdout(sys.stderr):  # stdout belongs to the command
        planner = _Prerequisites(client, part, options, missing)
        if missing:
            deploy(client, planner, Waiting())
        else:
            for step in planner.checked_plan()[1].steps:
                planner.cluster.apply(step)
    if not uses_file:
        return None
    return with_ids(
        copy.deepcopy(planner.specs[f"{project.name}_{name}"]),
        lambda nouns, names: client.get(f"/{nouns}", **query((), names=names)),
    )


def _with_dependencies(project: Project, name: str) -> set[str]:
    found, queue = {name}, [name]
    while queue:
        others = project.services[queue.pop()].get("depends_on", {}).keys()
        new = (others & project.services.keys()) - found
        found |= new
        queue += new
    return found


def running_task(client: Client, service_id: str, name: str, index: int | None) -> str:
    """The id of the service's running task in that slot, or in its first one.

    Raises:
        click.ClickException: there is none.
    """
    wanted = query((), service=[service_id])
    tasks = [
        task
        for task in client.get("/tasks", **wanted)
        if task["Status"]["State"] in ("starting", "running")
        and task["DesiredState"] in ("running", "complete")
        and index in (None, task.get("Slot", 0))
    ]
    if not tasks:
        which = "" if index is None else f" container #{index}"
        raise click.ClickException(f'service "{name}" is not running{which}')
    first = min(tasks, key=lambda task: (task["Status"]["State"] != "running", task.get("Slot", 0)))
    return str(first["ID"])
