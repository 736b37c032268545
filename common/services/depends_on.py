"""The label ``swarmd.depends-on``: which services a service waits for before its tasks start. Pure.

It has an item for each of them, separated by commas: ``db:healthy:restart,cache,metrics:started:optional``. An item is
the service's whole name, then what is waited for ("started" where nothing is said), then ``restart`` (its tasks are
replaced when that service is updated) and ``optional`` (it starts without that service where there is none).
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from common.labels import table

LABEL: Final = table.DEPENDS_ON.name
DEPENDENCIES_MAX: Final = 64
"""Of one service."""
_RESTART, _OPTIONAL = "restart", "optional"


class Condition(StrEnum):
    """What is waited for, as compose files say it (``service_healthy`` and so on)."""

    STARTED = "started"
    """It has a running task."""
    HEALTHY = "healthy"
    """It has a running task whose healthcheck succeeds."""
    COMPLETED = "completed"
    """Its tasks have ended with exit code 0."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Dependency:
    """One service that another one waits for."""

    service: str
    condition: Condition = Condition.STARTED
    restart: bool = False
    required: bool = True


def dependencies(labels: Mapping[str, str]) -> tuple[Dependency, ...]:
    """What the labels of a service say that it depends on.

    Raises:
        ValueError: with a sentence that names the item that is malformed.
    """
    text = labels.get(LABEL, "")
    found = tuple(_parsed(item.strip()) for item in text.split(",")) if text.strip() else ()
    if len(found) > DEPENDENCIES_MAX:
        raise ValueError(f"a service can depend on at most {DEPENDENCIES_MAX} others")
    if len({one.service for one in found}) < len(found):
        raise ValueError(f"{text!r} lists a service twice")
    return found


def known_dependencies(labels: Mapping[str, str]) -> tuple[Dependency, ...]:
    """The same for what is stored: a label that an older release did not check says nothing."""
    if LABEL not in labels:
        return ()
    try:
        return dependencies(labels)
    except ValueError:
        return ()


def _parsed(item: str) -> Dependency:
    service, *words = item.split(":")
    conditions = [word for word in words if word in tuple(Condition)]
    others = [word for word in words if word not in conditions]
    if not service or len(conditions) > 1 or not set(others) <= {_RESTART, _OPTIONAL}:
        known = ", ".join((*Condition, _RESTART, _OPTIONAL))
        raise ValueError(
            f"invalid dependency {item!r}: use SERVICE:OPTION:… with the options {known}"
        )
    return Dependency(
        service=service,
        condition=Condition(conditions[0]) if conditions else Condition.STARTED,
        restart=_RESTART in others,
        required=_OPTIONAL not in others,
    )


def label_value(found: Iterable[Dependency]) -> str:
    """The label's value for these dependencies; equal ones give equal texts."""
    return ",".join(_rendered(one) for one in sorted(found, key=lambda one: one.service))


def _rendered(one: Dependency) -> str:
    words = [one.service, one.condition.value]
    words += [_RESTART] * one.restart + [_OPTIONAL] * (not one.required)
    return ":".join(words)
