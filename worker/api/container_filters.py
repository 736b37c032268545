"""The filters of ``GET /containers/json`` (``docker ps --filter``)."""

import re
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from posixpath import normpath
from typing import Final

from common.engine_api.filters import Filters, name_filter
from common.errors import InvalidInputError, NotFoundError
from worker.containers.record import Container, ContainerState, Health
from worker.containers.resources import endpoints_of, joins_of
from worker.images.store import Image

FILTERS: Final = (
    "ancestor",
    "before",
    "exited",
    "expose",
    "health",
    "id",
    "is-task",
    "label",
    "name",
    "network",
    "publish",
    "since",
    "status",
    "volume",
)
_STATES: Final = (*(state.value for state in ContainerState), "removing")
_HEALTH_STATES: Final = tuple(state.value for state in Health)
_BOOLEANS: Final = {"1": True, "true": True, "0": False, "false": False}
_EXIT_CODE: Final = re.compile(r"[+-]?[0-9]{1,18}")
_PORTS: Final = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp|sctp))?")
_PORT_MAX: Final = 65535

PortRange = tuple[range, str]
"""Port numbers and their protocol."""


class ContainerFilter:
    """The parsed filters of one request."""

    def __init__(
        self,
        wanted: Filters,
        find_container: Callable[[str], Container],
        find_image: Callable[[str], Image],
    ) -> None:
        """Validates all values, whether or not there is a container to compare them with.

        Raises:
            InvalidInputError: a value is invalid.
            NotFoundError: ``before`` or ``since`` names an unknown container.
        """
        _check_values("status", wanted.get("status"), _STATES)
        _check_values("health", wanted.get("health"), _HEALTH_STATES)
        kinds = {value.lower() for value in wanted.get("is-task")}
        _check_values("is-task", kinds, _BOOLEANS)
        self._wanted, self._find_image = wanted, find_image
        self._is_named = name_filter(wanted)
        self._is_task = {_BOOLEANS[value] for value in kinds}
        self._exit_codes = {_exit_code(value) for value in wanted.get("exited")}
        self._published = [_port_range("publish", value) for value in wanted.get("publish")]
        self._exposed = [_port_range("expose", value) for value in wanted.get("expose")]
        self._before = [find_container(name).created_at for name in wanted.get("before")]
        self._since = [find_container(name).created_at for name in wanted.get("since")]
        self._ancestors: list[Image] = []
        for name in wanted.get("ancestor"):
            with suppress(NotFoundError):  # an unknown image matches nothing, as in Docker
                self._ancestors.append(find_image(name))
        self._descendants: dict[str, bool] = {}

    def accepts(self, container: Container) -> bool:
        """Whether a container matches all filters."""
        wanted, config = self._wanted, container.config
        return (
            (self._is_named(config.name) or self._is_named(f"/{config.name}"))
            and wanted.accepts_prefix("id", [container.id])
            and wanted.accepts_labels(config.labels)
            and wanted.accepts("status", lambda state: state == container.state.value)
            and wanted.accepts("health", lambda state: state == container.health.state.value)
            and wanted.accepts("network", lambda network: _is_on(container, network))
            and wanted.accepts("volume", lambda volume: _has_mount(container, volume))
            and (not self._is_task or bool(config.task_id) in self._is_task)
            and (not self._exit_codes or _has_exited(container, self._exit_codes))
            and (not (self._published or self._exposed) or self._has_port(container))
            and (not wanted.get("ancestor") or self._has_ancestor(container.image_id))
            and all(container.created_at < moment for moment in self._before)
            and all(container.created_at > moment for moment in self._since)
        )

    def _has_port(self, container: Container) -> bool:
        """``publish`` matches ports of the host, ``expose`` those of the container; one of them is enough."""
        published = ((item.host_port, item.protocol) for item in container.host_ports)
        keys = (key.partition("/") for key in container.config.host.exposed_ports)
        exposed = ((int(port), protocol) for port, _, protocol in keys)
        return _has_any(self._published, published) or _has_any(self._exposed, exposed)

    def _has_ancestor(self, image_id: str) -> bool:
        if image_id not in self._descendants:
            try:
                image = self._find_image(image_id)
            except NotFoundError:
                return False
            self._descendants[image_id] = any(_descends(image, one) for one in self._ancestors)
        return self._descendants[image_id]


def _check_values(name: str, values: Iterable[str], known: Collection[str]) -> None:
    for value in values:
        if value not in known:
            raise InvalidInputError(
                f"invalid filter '{name}={value}'", hint=f"use one of {', '.join(known)}"
            )


def _exit_code(value: str) -> int:
    if not _EXIT_CODE.fullmatch(value):
        raise InvalidInputError(f"invalid filter 'exited={value}'", hint="use an exit code")
    return int(value)


def _port_range(name: str, value: str) -> PortRange:
    if found := _PORTS.fullmatch(value.lower()):
        first, last = int(found[1]), int(found[2] or found[1])
        if 0 < first <= last <= _PORT_MAX:
            return range(first, last + 1), found[3] or "tcp"
    raise InvalidInputError(
        f"invalid filter '{name}={value}'", hint="use a port or a range, such as 80 or 53-54/udp"
    )


def _has_any(ranges: Sequence[PortRange], ports: Iterable[tuple[int, str]]) -> bool:
    return any(
        port in numbers and protocol == wanted
        for port, protocol in ports
        for numbers, wanted in ranges
    )


def _has_exited(container: Container, codes: Collection[int]) -> bool:
    return container.finished_at > 0 and not container.is_active and container.exit_code in codes


def _is_on(container: Container, network: str) -> bool:
    """Whether the container is, or will be, connected to the network of that name or id prefix."""
    known = [
        (container.config.network, ""),
        *((one.network, one.network_id) for one in endpoints_of(container)),
        *((one.network_name, one.network_id) for one in joins_of(container.config)),
    ]
    return network != "" and any(name == network or key.startswith(network) for name, key in known)


def _has_mount(container: Container, value: str) -> bool:
    """Whether ``value`` is the name of a volume, the source of a bind, or the target of a mount."""
    return any(
        text and normpath(text) == normpath(value)
        for point in container.mounts
        for text in (point.name or point.source, point.destination)
    )


def _descends(image: Image, ancestor: Image) -> bool:
    """Whether an image is the ancestor or was built on it: then it continues its layers and its history."""
    if ancestor.id in (image.id, image.stored.parent):
        return True
    layers, history = ancestor.stored.layers, _history(ancestor)
    own_layers, own_history = image.stored.layers, _history(image)
    return (
        bool(layers or history)
        and own_layers[: len(layers)] == layers
        and own_history[: len(history)] == history
        and (own_layers, own_history) != (layers, history)
    )


def _history(image: Image) -> list[object]:
    history = image.config.raw.get("history")
    return history if isinstance(history, list) else []
