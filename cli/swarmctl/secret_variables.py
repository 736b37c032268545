"""Checks ``{{secret …}}`` before a write: only variables expand it, and an older swarm fails every task."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from cli.swarmctl.errors import FailureError
from cli.swarmctl.swarm_info import SwarmInfo

NOT_EXPANDED: Final = "{{secret …}} is not expanded here, so the program gets that literal text"
COMPOSE_FIX: Final = (
    """set PASSWORD: '{{secret "NAME"}}' in environment, and use "$$PASSWORD" in `sh -c`"""
)
_FLAG_FIX: Final = (
    """add --secret NAME --env 'PASSWORD={{secret "NAME"}}', and use "$PASSWORD" in `sh -c`"""
)


def unexpanded_fields(spec: Mapping[str, Any]) -> Iterator[str]:
    """The commands of a service's spec that contain the placeholder of a secret, by their keys in a compose file."""
    container = spec.get("TaskTemplate", {}).get("ContainerSpec") or {}
    commands = {
        "entrypoint": container.get("Command"),
        "command": container.get("Args"),
        "healthcheck": (container.get("Healthcheck") or {}).get("Test"),
    }
    for key, words in commands.items():
        if "{{" in (text := " ".join(words or ())):
            from common.services.template import SECRET_CALL  # noqa: PLC0415 - slow to load

            if SECRET_CALL.search(text):
                yield key


def unexpanded_warnings(spec: Mapping[str, Any]) -> list[str]:
    """The warnings of ``service create`` and ``service update`` about those commands."""
    return [f"{key}: {NOT_EXPANDED} ({_FLAG_FIX})" for key in unexpanded_fields(spec)]


def check_specs(swarm: SwarmInfo, specs: Iterable[Mapping[str, Any]]) -> None:
    """Raises ``FailureError`` if one of the services' specs needs a feature that the swarm lacks."""
    containers = (spec.get("TaskTemplate", {}).get("ContainerSpec", {}) for spec in specs)
    check_variables(swarm, (one for container in containers for one in container.get("Env") or ()))


def check_variables(swarm: SwarmInfo, variables: Iterable[str]) -> None:
    """The same for ``NAME=VALUE`` entries."""
    templates = [one for one in variables if "{{" in one]
    if not templates:
        return
    from common.features import PROTECTION  # noqa: PLC0415 - slow to load
    from common.services.template import SECRET_CALL  # noqa: PLC0415 - slow to load

    variable = next(filter(SECRET_CALL.search, templates), "")
    if variable and swarm.fields.get("Cluster") and PROTECTION not in swarm.features():
        raise FailureError(
            f"the secret in environment variable {variable.partition('=')[0]} needs the feature {PROTECTION}, "
            "which is not enabled yet: upgrade swarmd on all managers"
        )
