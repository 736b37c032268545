"""Service labels for settings that Docker's API has no field for. Pure."""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

from common.labels import table
from common.labels.values import boolean_or
from common.model.endpoint import ClientAddress, PortConfig
from common.text.numbers import seconds

PULL: Final = table.PULL.name
"""When a node pulls the image of a task: a ``PullPolicy``."""


class PullPolicy(StrEnum):
    """When an image is pulled, as ``docker run --pull`` says it."""

    ALWAYS = "always"
    """Before each task; the task is rejected when that fails."""
    MISSING = "missing"
    """Only when the node does not have it."""
    NEVER = "never"


def drain_seconds(labels: Mapping[str, str]) -> float | None:
    """How long connections under way may hold up a stop signal; None: not said.

    Raises:
        ValueError: it is no duration.
    """
    said = labels.get(table.DRAIN.name)
    return None if said is None else seconds(said)


def pull_policy(labels: Mapping[str, str]) -> PullPolicy | None:
    """When to pull the image; None: not said, and then as Docker does it.

    Raises:
        ValueError: it is none of the policies.
    """
    said = labels.get(PULL)
    return None if said is None else PullPolicy(table.PULL.type.parse(said))


def is_sticky(labels: Mapping[str, str]) -> bool:
    """Whether connections of one client are to go to one task."""
    return boolean_or(labels.get(table.STICKY.name, ""), default=False)


def client_address_of(port: PortConfig, labels: Mapping[str, str]) -> ClientAddress:
    """What tasks see of their clients at a port: as the port says, else as the label for it, else for all ports.

    Raises:
        ValueError: a label says something else than "preserve" or "proxy-protocol".
    """
    if port.client_address is not ClientAddress.HIDDEN:
        return port.client_address
    for number in (port.published_port, port.target_port):
        said = labels.get(table.CLIENT_ADDRESS_OF_PORT.name.replace(table.PORT, str(number)))
        if said is not None:
            return ClientAddress(said)
    return ClientAddress(labels.get(table.CLIENT_ADDRESS.name, ""))
