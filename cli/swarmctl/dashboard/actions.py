"""The changes that a page can request. The requests are built here, so a page can never send a spec of its own."""

import os
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from cli.swarmctl.client import ApiError, CannotConnectError, Client
from cli.swarmctl.failover import UNAVAILABLE
from cli.swarmctl.service_writes import post_update
from common.engine_client.client import is_not_attempted

BAD_REQUEST, CONFLICT = 400, 409
Json = Mapping[str, Any]
Action = Callable[[Client, str, Json], Any]
"""Takes the id of the object and the page's parameters; returns the API's response."""


def _number(parameters: Json, name: str, minimum: int = 0) -> int:
    value = parameters.get(name)
    if type(value) is not int or value < minimum:
        raise ApiError(BAD_REQUEST, f"{name} must be a whole number of at least {minimum}")
    return value


def _write(send: Callable[[], Any]) -> Any:  # noqa: ANN401 - JSON
    """An interrupted write is not repeated, and is not reported as failed either."""
    try:
        return send()
    except (ApiError, CannotConnectError) as error:
        is_refused = isinstance(error, ApiError) and error.status != UNAVAILABLE
        if is_refused or is_not_attempted(error):
            raise
        raise CannotConnectError(
            f"the request was interrupted and may or may not have been applied ({error})"
        ) from None


def _scale(client: Client, service_id: str, parameters: Json) -> Any:  # noqa: ANN401 - JSON
    mode = {"Replicated": {"Replicas": _number(parameters, "Replicas")}}
    service = client.get(f"/services/{service_id}")
    if "Replicated" not in service["Spec"]["Mode"]:
        raise ApiError(BAD_REQUEST, "only a replicated service can be scaled")
    return _write(lambda: post_update(client, service, {**service["Spec"], "Mode": mode}, {}))


def _control_rollout(name: str, client: Client, service_id: str, parameters: Json) -> Any:  # noqa: ANN401 - JSON
    """The user has confirmed the action for one revision; it is refused if another one was deployed since."""
    confirmed = _number(parameters, "Revision")
    query = {"to": str(_number(parameters, "To", 1))} if name == "rollback" else {}
    current = client.get(f"/services/{service_id}")["SwarmdRollout"]["Revision"]
    if current != confirmed:
        raise ApiError(
            CONFLICT,
            f"the service now has revision {current}, so nothing was changed: review it first",
        )
    return _write(lambda: client.post(f"/swarmd/services/{service_id}/{name}", **query))


def _trigger(client: Client, service_id: str, parameters: Json) -> Any:  # noqa: ANN401 - JSON
    after = str(_number(parameters, "After", -1))
    return _write(lambda: client.post(f"/swarmd/services/{service_id}/trigger", after=after))


def _roll_back_stack(client: Client, name: str, parameters: Json) -> Any:  # noqa: ANN401 - JSON
    query = {"to": str(_number(parameters, "To", 1)), "id": os.urandom(16).hex()}
    return _write(lambda: client.post(f"/swarmd/stacks/{name}/rollback", **query))


def _set_availability(availability: str, client: Client, node_id: str, _parameters: Json) -> Any:  # noqa: ANN401 - JSON
    """As ``node update --availability``. Unlike ``node drain``, it never abandons the volumes of a lost node."""
    node = client.get(f"/nodes/{node_id}")
    spec, version = {**node["Spec"], "Availability": availability}, str(node["Version"]["Index"])
    return _write(lambda: client.post(f"/nodes/{node['ID']}/update", spec, version=version))


def _plan_recovery(client: Client, node_id: str, _parameters: Json) -> Any:  # noqa: ANN401 - JSON
    return client.post(f"/swarmd/nodes/{node_id}/recover", {"DryRun": True})


def _recover(client: Client, node_id: str, parameters: Json) -> Any:  # noqa: ANN401 - JSON
    """Starts only the plan that the user has seen. The page cannot choose an older backup or an empty volume."""
    if not (confirmed := parameters.get("Confirm")):
        raise ApiError(BAD_REQUEST, "Confirm must be the value from the plan")
    return _write(lambda: client.post(f"/swarmd/nodes/{node_id}/recover", {"Confirm": confirmed}))


ACTIONS: Final[Mapping[tuple[str, str], Action]] = {
    ("services", "scale"): _scale,
    **{
        ("services", name): partial(_control_rollout, name)
        for name in ("restart", "pause", "resume", "promote", "rollback")
    },
    ("services", "trigger"): _trigger,
    ("stacks", "rollback"): _roll_back_stack,
    ("nodes", "drain"): partial(_set_availability, "drain"),
    ("nodes", "activate"): partial(_set_availability, "active"),
    ("nodes", "plan-recovery"): _plan_recovery,
    ("nodes", "recover"): _recover,
}
"""By the kind of object and the name of the action."""


def for_page(action: Action, answer: Json | None) -> Json:
    """The part of a response that the page gets: the plan of a recovery, and otherwise only the warnings."""
    if answer and action in (_plan_recovery, _recover):
        return answer
    return {"Warnings": (answer or {}).get("Warnings") or []}
