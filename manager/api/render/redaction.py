"""Removes from responses what the role ``view`` may not read: environment values, config data, volume options."""

from collections.abc import Callable
from typing import Any, Final, TypeVar

from aiohttp import web

from common.access.permissions import caller_of
from common.access.redaction import redacted_env, redacted_mount
from common.model.access import AccessRole

Json = dict[str, Any]
T = TypeVar("T")
_SPECS: Final = ("Spec", "PreviousSpec", "TaskTemplate", "ContainerSpec")


def hides_values(request: web.Request) -> bool:
    """Whether the client has the role ``view``."""
    return caller_of(request).rights.role is AccessRole.VIEW


def for_client(request: web.Request, render: Callable[[T], Json]) -> Callable[[T], Json]:
    """The renderer of a service, task, revision or config, for the client's role."""
    return (lambda item: _redacted(render(item))) if hides_values(request) else render


def _redacted(shown: Json) -> Json:
    """Returns a copy, since tasks share their rendered spec."""
    result = {key: value for key, value in shown.items() if key != "Data"}
    result.update((key, _redacted(shown[key])) for key in _SPECS if shown.get(key))
    if env := shown.get("Env"):
        result["Env"] = redacted_env(env)
    if mounts := shown.get("Mounts"):
        result["Mounts"] = [redacted_mount(mount) for mount in mounts]
    return result
