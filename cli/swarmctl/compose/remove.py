"""Stops or removes a stack: its services, then what they used, when their tasks are gone."""

from collections.abc import Collection, Sequence
from functools import partial
from http import HTTPStatus
from typing import Final

from cli.swarmctl import legacy_status
from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.compose.cluster import WITHOUT_ARCHIVE_DATA, in_stack
from cli.swarmctl.compose.generated import generated_secrets
from cli.swarmctl.compose.labels import SERVICE_NAME
from cli.swarmctl.compose.project import full_name
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.shared_volumes import constraints
from cli.swarmctl.compose.stack import NAMESPACE_LABEL, Json
from cli.swarmctl.errors import FailureError, failure
from cli.swarmctl.failover import Failover
from cli.swarmctl.follow import Operation, follow
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.job_text import job_kind
from cli.swarmctl.output.status_screen import StatusScreen
from cli.swarmctl.output.table import show_warnings
from common.operation import OperationState
from common.system.stopwatch import Stopwatch

_NOUNS: Final = ("service", "secret", "config", "network")
_NO_NODE: Final = "node.id==stopped"


def remove_stack(
    client: Client, name: str, screen: Screen, *, waits: bool, removes_volumes: bool = False
) -> bool:
    """Removes a stack, except its volumes and generated secrets; False: there was nothing.

    Args:
        client: Of the cluster.
        name: The stack's.
        screen: Where it tells what it does.
        waits: Whether to return when the containers are gone.
        removes_volumes: Whether the caller removes the volumes next, so that no standby will stay.

    Raises:
        FailureError: something could not be removed, or containers are still there after a long time.
    """
    return remove_stacks(client, [name], screen, waits=waits, removes_volumes=removes_volumes)


def remove_stacks(
    client: Client,
    names: Sequence[str],
    screen: Screen,
    *,
    waits: bool,
    reports_empty: bool = False,
    removes_volumes: bool = False,
) -> bool:
    """As ``remove_stack``, but waits only after the services of all stacks are removed.

    ``reports_empty`` names each empty stack at once, so that the failure of another does not hide it.
    """
    failed: list[str] = []
    networks: dict[str, list[Json]] = {}
    for name in dict.fromkeys(names):
        _forget_releases(client, name)
        asked = dict.fromkeys(_NOUNS, in_stack(name))
        asked["config"] = in_stack(name) | WITHOUT_ARCHIVE_DATA
        found = {noun: client.get(f"/{noun}s", **asked[noun]) for noun in _NOUNS}
        if not any(found.values()):
            if reports_empty:
                echo(f"Nothing found in stack: {name}", err=True)
            continue
        networks[name] = found.pop("network")
        for noun, items in found.items():
            query = {"removesVolumes": "1"} if removes_volumes and noun == "service" else {}
            failed += _remove_all(client, noun, items, screen, **query)
    for name, items in networks.items():
        try:
            if waits:
                _wait_for_tasks(client, name)
            failed += _remove_all(client, "network", items, screen)
        except FailureError as error:
            failed.append(error.message)
    if failed:
        raise failure("\n".join(failed))
    return bool(networks)


def note_kept_secrets(client: Client, name: str) -> None:
    """Names the generated secrets of a removed stack."""
    failover = Failover(Stopwatch(), has_reached_manager=True)
    for secret in sorted(map(_name, failover.call(lambda: generated_secrets(client, name)))):
        echo(
            f"Keeping generated secret {secret} for the next deploy; `swarmctl secret rm {secret}` removes it",
            err=True,
        )


def _remove_all(
    client: Client, noun: str, items: Sequence[Json], screen: Screen, **query: str
) -> list[str]:
    """Returns the errors."""
    failed = []
    for item in items:
        screen.say(f"Removing {noun} {_name(item)}")
        try:
            show_warnings(client.delete(f"/{noun}s/{item.get('ID') or item['Id']}", **query))
        except ApiError as error:
            failed.append(f"failed to remove {noun} {_name(item)}: {error}")
    return failed


def _forget_releases(client: Client, name: str) -> None:
    """Comes first: it stops a running deploy, and a rollback that would bring services back."""
    try:
        show_warnings(client.delete(f"/swarmd/stacks/{name}"))
    except ApiError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise


def stop_stack(client: Client, name: str, screen: Screen, only: Collection[str] = ()) -> None:
    """Stops the containers of a stack on this node, or ``only`` those of some services, without losing data.

    Anonymous volumes belong to a service's id, so a service that has one stays, without tasks and published ports.
    A stack without such a service is removed. So are jobs and migrations, which an update would not stop.
    """
    volumes = client.get("/volumes", **in_stack(name))["Volumes"] or ()
    owners = {(volume["Labels"] or {}).get(SERVICE_NAME) for volume in volumes}
    everything = client.get("/services", **in_stack(name))
    named = {full_name(name, one) for one in only}
    services = [one for one in everything if not only or _name(one) in named]
    kept = [one for one in services if _name(one) in owners and not job_kind(one)]
    if not kept and len(services) == len(everything):
        remove_stack(client, name, screen, waits=True)
        return
    for service in services:
        path = f"/services/{service['ID']}"
        if service in kept:
            screen.say(f"Stopping service {_name(service)}")
            spec = _stopped(service["Spec"])
            version = str(service["Version"]["Index"])
            client.post(f"{path}/update", spec, version=version, registryAuthFrom="spec")
        else:
            screen.say(f"Removing service {_name(service)}")
            show_warnings(client.delete(path))
    if services:
        _wait_for_tasks(client, name, [one["ID"] for one in services] if only else ())


def _stopped(spec: Json) -> Json:
    """A global service has no number of replicas: it gets a constraint that no node satisfies."""
    spec = {**spec, "EndpointSpec": {**(spec.get("EndpointSpec") or {}), "Ports": []}}
    if "Replicated" in spec["Mode"]:
        return {**spec, "Mode": {"Replicated": {"Replicas": 0}}}
    task = spec["TaskTemplate"]
    placement = {**(task.get("Placement") or {}), "Constraints": [*constraints(spec), _NO_NODE]}
    return {**spec, "TaskTemplate": {**task, "Placement": placement}}


def _name(item: Json) -> str:
    return str(item.get("Name") or item["Spec"]["Name"])


def _wait_for_tasks(client: Client, name: str, only: Collection[str] = ()) -> None:
    """Returns when no container of the stack runs on a live node, or ``only`` none of the services with these ids."""
    read = partial(legacy_status.stack_removal, client, f"{NAMESPACE_LABEL}={name}", only)
    fallback = legacy_status.patient(read, legacy_status.STALLED_SECONDS)
    operation = Operation("stack-removal", name, {"services": ",".join(only)}, fallback=fallback)
    status = follow(client, operation, StatusScreen(is_quiet=True))
    if status.state is not OperationState.SUCCEEDED:
        raise failure(status.reason)
