"""Size limits of a service spec: processing a longer list would block the event loop of managers or nodes.

A stored service may exceed them, since release 0.1.0 had none. It can still be updated, but the list cannot grow.
"""

from collections.abc import Callable, Iterable
from typing import Final

from common.encoding.codec import encode
from common.errors import InvalidInputError
from common.model.container_spec import ContainerSpec, MountType
from common.model.engine_json import render
from common.model.placement import Placement
from common.model.service import ServiceSpec
from common.services.template import PLACEHOLDERS_MAX

PORTS_MAX: Final = 4096
"""Published ports of one service, as of one container."""
MOUNTS_MAX: Final = 1024
VOLUMES_MAX: Final = 256
CONSTRAINTS_MAX: Final = 1024
PREFERENCES_MAX: Final = 64
"""The scheduler recurses once per preference."""
PLATFORMS_MAX: Final = 256
LABELS_MAX: Final = 4096
"""A follower decodes the labels of all revisions with each write of the service."""
VARIABLES_MAX: Final = 10_000
ADDED_VALUES_MAX: Final = 1000
"""JSON values that an update may add to a spec that is over the limit of a request; clients also add empty fields."""


def _container(spec: ServiceSpec) -> ContainerSpec:
    return spec.task_template.container_spec or ContainerSpec()


def _placement(spec: ServiceSpec) -> Placement:
    return spec.task_template.placement or Placement()


_LISTS: Final[dict[str, tuple[int, Callable[[ServiceSpec], int]]]] = {
    "published ports": (
        PORTS_MAX,
        lambda spec: len(spec.endpoint_spec.ports) if spec.endpoint_spec else 0,
    ),
    "labels": (LABELS_MAX, lambda spec: len(spec.labels)),
    "container labels": (LABELS_MAX, lambda spec: len(_container(spec).labels)),
    "environment variables": (VARIABLES_MAX, lambda spec: len(_container(spec).env)),
    "mounts": (MOUNTS_MAX, lambda spec: len(_container(spec).mounts)),
    "volumes": (
        VOLUMES_MAX,
        lambda spec: sum(mount.type is MountType.VOLUME for mount in _container(spec).mounts),
    ),
    "placement constraints": (CONSTRAINTS_MAX, lambda spec: len(_placement(spec).constraints)),
    "placement preferences": (PREFERENCES_MAX, lambda spec: len(_placement(spec).preferences)),
    "platforms": (PLATFORMS_MAX, lambda spec: len(_placement(spec).platforms)),
}


def check_lists(spec: ServiceSpec, stored: ServiceSpec | None) -> None:
    """Refuses, with ``InvalidInputError``, a list that is over its limit and longer than in the stored spec."""
    for what, (limit, count_of) in _LISTS.items():
        if (count := count_of(spec)) > limit and (stored is None or count > count_of(stored)):
            raise _too_many(what, limit, count)


def check_placeholders(encoded: bytes, stored: ServiceSpec | None) -> None:
    """The same for the placeholders of an encoded spec."""
    count = encoded.count(b"{{")
    if count > PLACEHOLDERS_MAX and (stored is None or count > encode(stored).count(b"{{")):
        raise _too_many("placeholders", PLACEHOLDERS_MAX, count)


def values_of_update(stored: Iterable[ServiceSpec]) -> int:
    """How many JSON values a request needs to update any of these specs."""
    return max((_values_in(render(spec)) for spec in stored), default=0) + ADDED_VALUES_MAX


def _values_in(value: object) -> int:
    """As in a request, an empty list or object counts as if it held one value."""
    if not isinstance(value, dict | list):
        return 0
    items = value.values() if isinstance(value, dict) else value
    return max(len(items), 1) + sum(map(_values_in, items))


def _too_many(what: str, limit: int, count: int) -> InvalidInputError:
    return InvalidInputError(f"a service can have at most {limit} {what}, not {count}")
