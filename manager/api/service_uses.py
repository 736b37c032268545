"""The filters of ``GET /services`` by what a service uses: which ones need this secret, volume or port?"""

from collections.abc import Callable, Mapping

from common.engine_api.filters import Filters
from common.errors import InvalidInputError
from common.model.container_spec import MountType
from common.model.network import NODE_NETWORKS
from common.model.service import Service
from common.text.numbers import digits
from manager.store.indexes import configs_of, networks_of, secrets_of
from manager.store.state import State

USE_FILTERS = ("config", "image", "network", "publish", "secret", "volume")
"""Additions to Docker's filters, with the names that its other commands have for them."""


def resolved_uses(state: State, wanted: Filters) -> Filters:
    """Resolves names of secrets, configs and networks to ids, and checks ports.

    Raises:
        NotFoundError: there is no such secret, config or network.
        InvalidInputError: a port is not one, or an id prefix is ambiguous.
    """
    find: Mapping[str, Callable[[str], str]] = {
        "config": lambda reference: state.find_config(reference).id,
        "network": lambda reference: _network_id(state, reference),
        "publish": _port,
        "secret": lambda reference: state.find_secret(reference).id,
    }
    values = dict(wanted.values)
    for name in find.keys() & values.keys():
        values[name] = frozenset(map(find[name], values[name]))
    return Filters(values)


def _network_id(state: State, reference: str) -> str:
    return reference if reference in NODE_NETWORKS else state.find_network(reference).id


def _port(text: str) -> str:
    number, _, protocol = text.partition("/")
    if digits(number) is None or protocol not in ("", "tcp", "udp", "sctp"):
        raise InvalidInputError(f"invalid publish filter: '{text}'", hint="use PORT or PORT/udp")
    return text


def uses(filters: Filters, service: Service) -> bool:
    """Whether a service uses one of the values of each filter; references are resolved."""
    container = service.spec.task_template.container_spec
    mounts = container.mounts if container else ()
    volumes = {mount.source for mount in mounts if mount.type is MountType.VOLUME}
    image = container.image if container else ""
    ports = {
        text
        for port in service.endpoint.ports
        for text in (str(port.published_port), f"{port.published_port}/{port.protocol.value}")
    }
    return (
        filters.accepts("config", lambda config_id: config_id in configs_of(service))
        and filters.accepts("secret", lambda secret_id: secret_id in secrets_of(service))
        and filters.accepts("network", lambda network_id: network_id in networks_of(service))
        and filters.accepts("volume", volumes.__contains__)
        and filters.accepts("publish", ports.__contains__)
        and filters.accepts("image", lambda wanted: is_image(wanted, image))
    )


def is_image(wanted: str, image: str) -> bool:
    """Whether this is the image's name, with or without its digest and tag."""
    tagged = image.partition("@")[0]
    name, _, tag = tagged.rpartition(":")
    return wanted in (image, tagged, tagged if "/" in tag else name or tagged)
