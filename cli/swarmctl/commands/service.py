"""swarmctl service ls, ps, logs, inspect, diff and rm."""

import re
from typing import Any

from cli.swarmctl.client import ApiError, current_client
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.flags.declaration import argument, command, option, switch
from cli.swarmctl.flags.list_flags import (
    FILTER,
    FORMAT,
    INSPECT_FORMAT,
    NO_TRUNC,
    PRETTY,
    QUIET,
    TASKS,
    query,
)
from cli.swarmctl.flags.log_flags import LOGS, log_query
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.job_text import completions, job_kind, last_run, list_note
from cli.swarmctl.output.table import each, exit_on_failure, inspect_each, show_list, show_warnings
from cli.swarmctl.output.tasks import show_tasks
from common.system.stopwatch import now

SERVICE_COLUMNS = {
    "ID": "ID",
    "Name": "NAME",
    "Mode": "MODE",
    "_Replicas": "REPLICAS",
    "Image": "IMAGE",
    "Ports": "PORTS",
}
_NOT_FOUND = 404


@command(FILTER, FORMAT, QUIET)
def ls(filters: tuple[str, ...], format_: str | None, *, quiet: bool) -> None:
    """List services."""
    services = current_client().get("/services", status="true", **query(filters))
    services.sort(key=lambda item: formatting.natural(str(item["Spec"].get("Name", ""))))
    rows = [service_row(item) for item in services]
    if format_ in (None, "table") and not quiet:
        for row, service in zip(rows, services, strict=True):
            row["_Replicas"] += _update_note(service)
    show_list(rows, SERVICE_COLUMNS, format_=format_, quiet=quiet)


_HALFWAY = {
    "updating": "updating",
    "paused": "update paused",
    "rollback_started": "rolling back",
    "rollback_paused": "rollback paused",
}
"""States of an update in which tasks of both specifications run, and their names in lists."""


def _update_note(service: dict[str, Any]) -> str:
    """How many tasks run as specified, where an update is halfway."""
    state = _HALFWAY.get((service.get("UpdateStatus") or {}).get("State", ""))
    if state is None or job_kind(service):
        return ""
    if state == "updating" and (service.get("SwarmdRollout") or {}).get("CanariesReady"):
        state = "awaiting promotion"
    asked = {"service": [service["ID"]], "_up-to-date": ["true"], "desired-state": ["running"]}
    tasks = current_client().get("/tasks", **query((), **asked))
    running = sum(task["Status"]["State"] == "running" for task in tasks)
    return f" ({state}: {running} new)"


def _scaling_note(service: dict[str, Any]) -> str:
    scaling = service.get("SwarmdScaling") or {}
    if scaling.get("Sleeping"):
        return " (sleeping)"
    return f" (autoscale {scaling['Min']}:{scaling['Max']})" if "Max" in scaling else ""


def service_row(service: dict[str, Any]) -> dict[str, str]:
    """What lists of services show of one."""
    spec, status = service["Spec"], service.get("ServiceStatus") or {}
    mode = next(iter(spec["Mode"]))
    most = spec["TaskTemplate"].get("Placement", {}).get("MaxReplicas", 0)
    replicas = f"{status.get('RunningTasks', 0)}/{status.get('DesiredTasks', 0)}"
    replicas = f"{replicas} (max {most} per node)" if most else replicas
    if mode in ("ReplicatedJob", "GlobalJob"):
        replicas += " ({}/{} completed)".format(*completions(service))
    return {
        "ID": formatting.short(service["ID"]),
        "Name": spec.get("Name", ""),
        "Mode": {"ReplicatedJob": "replicated job", "GlobalJob": "global job"}.get(
            mode, mode.lower()
        ),
        "Replicas": replicas,
        "_Replicas": replicas + list_note(service, now()) + _scaling_note(service),
        "Image": formatting.image(spec["TaskTemplate"].get("ContainerSpec", {}).get("Image", "")),
        "Ports": formatting.ports(service.get("Endpoint", {}).get("Ports") or []),
    }


@command(argument("services", "[SERVICE...]"), *TASKS)
def ps(
    services: tuple[str, ...],
    filters: tuple[str, ...],
    format_: str | None,
    **more: Any,  # noqa: ANN401 - the other options of lists of tasks
) -> None:
    """List the tasks of one or more services (default: all)."""
    from cli.swarmctl.output import sleeping  # noqa: PLC0415 - not for service ls

    found, failed = each(services, lambda name: current_client().get(f"/services/{name}"))
    if found or not services:
        show_tasks(query(filters, service=[one["ID"] for one in found]), format_=format_, **more)
        shown = found or current_client().get(
            "/services", **query((), label=[sleeping.SLEEP_LABEL])
        )
        sleeping.note_sleeping(shown, "tasks")
    exit_on_failure(failed)


@command(
    argument("name", "SERVICE|TASK"),
    *LOGS,
    switch("--raw", "Do not neatly format logs"),
    switch("--no-task-ids", "Do not include task IDs in output"),
    switch("--no-resolve", "Do not map IDs to Names in output"),
    switch("--details", "Show extra details provided to logs", overridden_by="raw"),
    option("--run N|last", 'Show only this run of a job or a migration; see "service runs"'),
    NO_TRUNC,
)
def logs(name: str, **given: Any) -> None:  # noqa: ANN401 - the options above
    """Fetch the logs of a service, a slot or a task.

    The logs of a slot, such as web.1, include those of its earlier tasks. With --since, the logs of tasks that were
    removed in the last seven days are included, and all lines are in time order.
    """
    from cli.swarmctl.output import sleeping  # noqa: PLC0415 - not for service ls
    from cli.swarmctl.output.log_output import NamedLines, NameStyle, write_log  # noqa: PLC0415 - slow to load

    kind, found = _log_source(name, with_removed=bool(given["since"]))
    reference = name if "." in name else found["ID"]
    spec = found["Spec"].get("TaskTemplate", found["Spec"])
    tty = bool(spec.get("ContainerSpec", {}).get("TTY"))
    is_plain = given["raw"] or tty
    asked = log_query(
        {key: given[key] for key in ("tail", "since", "until", "follow", "timestamps")}
        | {"details": not is_plain}
    ) | {"history": "1"}
    if given["since"] and found["ID"].startswith(name) and name != found["Spec"].get("Name"):
        asked["exact"] = "1"
    if given["run"] is not None:
        asked["run"] = _run_number(given["run"], name, found)
    replicas = found["Spec"].get("Mode", {}).get("Replicated", {}).get("Replicas", 1)
    flags = ("timestamps", "details", "no_resolve", "no_task_ids", "no_trunc")
    style = NameStyle(**{key: given[key] for key in flags}, slot_width=len(str(replicas)))
    if not given["since"]:
        sleeping.note_sleeping((found,), "tasks", sleeping.EARLIER_LOGS)
    line = None if is_plain else NamedLines(current_client(), style).line
    write_log(current_client().stream(f"/{kind}/{reference}/logs", **asked), tty=tty, line=line)


def _run_number(text: str, name: str, service: dict[str, Any]) -> str:
    """The value of ``--run``. It is checked here, because a manager without jobs would ignore it."""
    if text != "last" and not (text.isascii() and text.isdecimal()):
        raise wrong_usage(f"invalid run {text!r}: use a number or 'last'", "--run")
    if not job_kind(service):
        raise failure(f"--run can only be used with a job or a migration, and {name} is neither")
    if not last_run(service):
        raise failure(f"{name} has not run yet")
    return str(last_run(service)["Run"]) if text == "last" else text


def _log_source(name: str, *, with_removed: bool) -> tuple[str, dict[str, Any]]:
    """The service of this name, or else the task of this id; of a slot with only removed tasks, its service."""
    from cli.swarmctl.output import sleeping  # noqa: PLC0415 - not for service ls

    for kind in ("services", "tasks"):
        try:
            return kind, current_client().get(f"/{kind}/{name}", history="1")
        except ApiError as error:
            if error.status != _NOT_FOUND:
                raise
    service, _, slot = name.rpartition(".")
    wanted = query((), name=[service])
    for one in current_client().get("/services", **wanted) if service and slot.isdecimal() else ():
        if one["Spec"]["Name"] == service and with_removed:
            return "tasks", one
        if one["Spec"]["Name"] == service and sleeping.is_sleeping(one):
            how = sleeping.how_to_wake(one)
            raise failure(
                f"service {service} is sleeping and has no tasks; {how}. {sleeping.EARLIER_LOGS}"
            )
    is_id = re.fullmatch(r"[0-9a-z]{12}|[0-9a-z]{25}", name)
    if is_id and _has_retained_log(name):
        return "tasks", {"ID": name, "Spec": {}}
    may_be_task = is_id or slot.isdecimal()
    hint = ". `swarmctl service logs --since 168h SERVICE` includes removed tasks"
    raise failure(f"no such task or service: {name}{hint if may_be_task else ''}")


def _has_retained_log(task_id: str) -> bool:
    """Only a request for its log makes the manager search the nodes for a task that it has forgotten."""
    try:
        list(current_client().stream(f"/tasks/{task_id}/logs", stdout="1", tail="0", history="1"))
    except ApiError as error:
        if error.status != _NOT_FOUND:
            raise
        return False
    return True


@command(argument("services", "SERVICE..."), INSPECT_FORMAT, PRETTY)
def inspect(services: tuple[str, ...], format_: str | None, *, pretty: bool) -> None:
    """Display detailed information on one or more services."""
    inspect_each(
        services,
        lambda name: current_client().get(f"/services/{name}", insertDefaults="true"),
        format_=format_,
        pretty=_pretty if pretty else None,
    )


def _pretty(service: dict[str, Any]) -> str:
    from cli.swarmctl.output.service_text import pretty_service  # noqa: PLC0415 - slow to load

    is_joined = bool(service["Spec"]["TaskTemplate"].get("Networks"))
    networks = current_client().get("/networks") if is_joined else []
    return pretty_service(service, now(), {one["Id"]: one["Name"] for one in networks})


@command(argument("service"))
def diff(service: str) -> None:
    """Show the last change to a service's specification, and its time."""
    from cli.swarmctl.service_diff import diff_text  # noqa: PLC0415 - rarely needed

    found = current_client().get(f"/services/{service}")
    if not found.get("PreviousSpec"):
        raise failure(f"service {service} does not have a previous spec")
    networks = {one["Id"]: one["Name"] for one in current_client().get("/networks")}
    echo(diff_text(found, networks, now()))


@command(argument("services", "SERVICE..."))
def rm(services: tuple[str, ...]) -> None:
    """Remove one or more services."""
    awaited, failed = each(services, _remove)
    failed += each(filter(None, awaited), _await_last_sync)[1]
    exit_on_failure(failed)


def _remove(name: str) -> str:
    """Returns the service's name if a standby may await its last sync."""
    answer = current_client().delete(f"/services/{name}") or {}
    show_warnings(answer)
    echo(name)
    return str(answer.get("SwarmdRemoval", ""))


def _await_last_sync(name: str) -> None:
    from cli.swarmctl.follow import Operation, follow  # noqa: PLC0415 - only with standbys
    from cli.swarmctl.output.status_screen import StatusScreen  # noqa: PLC0415 - likewise
    from common.operation import OperationState  # noqa: PLC0415 - likewise

    background = f"Service {name} is removed, and its last sync continues in the background."
    operation = Operation("service-removal", name, background=background)
    status = follow(current_client(), operation, StatusScreen(err=True))
    if status.state is not OperationState.SUCCEEDED:
        raise failure(f"service {name} is removed, but its last sync has failed: {status.reason}")
