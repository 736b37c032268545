"""The entries of the maps that HAProxy's rules consult, for one host name. Pure.

This is the only way from a record to HAProxy's files and socket, so it checks again what the managers have checked.
"""

import base64
import hashlib
import ipaddress
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple

from common.protocol.network_records import HostRecord, ServedRoute
from common.routes.hosts import is_host_name
from common.routes.labels import is_path

HOSTS: Final = "hosts.map"
"""A host name to the value of its only route, or to ``BY_PATH``."""
PATHS: Final = "paths.map"
"""``HOST/PATH/`` to the value of a route: the name of its backend, or its ``Options``."""
SUBNETS: Final = "subnets.map"
USERS: Final = "users.map"
CHALLENGES: Final = "challenges.map"
NODE: Final = "node.map"
ALL: Final = (SUBNETS, USERS, CHALLENGES, PATHS, HOSTS, NODE)
"""Entries are added in this order and deleted in reverse, so that none refers to a missing one."""
BY_PATH: Final = "paths"
PRESENT: Final = "1"
_WORD: Final = re.compile(r"[A-Za-z0-9|/+=._~-]{1,4000}")
_NONE: Final = "-"
_BITS_PER_DIGIT: Final = 4

Entries = Mapping[tuple[str, str], str]
"""Values by map and key."""


class Options(NamedTuple):
    """The fields of a route's value. Each becomes a variable of that name, unless it is empty."""

    backend: str
    allow: str = ""
    redirect: str = ""
    maintenance: str = ""
    salt: str = ""
    prefix: str = ""
    sticky: str = ""
    """The path of its cookie."""


def entries_of(record: HostRecord, backend_of: Callable[[ServedRoute], str]) -> Entries:
    """All entries of a host name.

    Raises:
        ValueError: the record has a text that must not reach HAProxy.
    """
    found: dict[tuple[str, str], str] = {}
    has_paths = any(served.route.path for served in record.routes)
    for served in record.routes:
        route, value = served.route, _value(served, backend_of(served))
        if not (is_path(route.path) and is_host_name(route.redirect or record.host)):
            raise ValueError("invalid path or redirect")
        found[HOSTS, record.host] = BY_PATH if has_paths else value
        if has_paths:
            found[PATHS, f"{record.host}{route.path}/"] = value
        found.update({(USERS, user): PRESENT for user in served.users})
        prefixes = (prefix for subnet in route.allowed for prefix in address_prefixes(subnet))
        found.update({(SUBNETS, f"{_list_id(served)}/{one}"): PRESENT for one in prefixes})
    if record.acme_thumbprint:
        found[CHALLENGES, record.host] = record.acme_thumbprint
    words = (word for (_, key), value in found.items() for word in (key, value))
    if not (is_host_name(record.host) and all(map(_WORD.fullmatch, words))):
        raise ValueError("invalid characters")
    return found


def _value(served: ServedRoute, backend: str) -> str:
    route = served.route
    options = Options(
        backend=backend,
        allow=_list_id(served) if route.allowed else "",
        redirect=route.redirect,
        maintenance=base64.b64encode(route.maintenance.encode(errors="replace")).decode(),
        salt=served.salt,
        prefix=route.path if route.strips_prefix else "",
        sticky=(route.path or "/") if route.is_sticky else "",
    )
    return "".join(f"|{field or _NONE}" for field in options) if any(options[1:]) else backend


def _list_id(served: ServedRoute) -> str:
    """It changes with the list, so that a request sees either the old one or the new one."""
    return hashlib.sha256(repr((served.route.name, served.route.allowed)).encode()).hexdigest()[:24]


def address_prefixes(subnet: str) -> Iterator[str]:
    """How the subnet's addresses begin in hexadecimal: a map of addresses could not have the route in its keys."""
    network = ipaddress.ip_network(subnet)
    digits = -(-network.prefixlen // _BITS_PER_DIGIT)
    for part in network.subnets(new_prefix=digits * _BITS_PER_DIGIT):
        text = part.network_address.packed.hex().upper()
        yield f"{len(text)}/{text[:digits]}"


def commands(before: Entries, after: Entries) -> list[str]:
    """The commands of HAProxy's socket that change the entries."""
    changed = sorted(after.items() - before.items(), key=lambda one: ALL.index(one[0][0]))
    removed = sorted(before.keys() - after.keys(), key=lambda one: -ALL.index(one[0]))
    return [
        *(
            f"{'set' if at in before else 'add'} map {at[0]} {at[1]} {value}"
            for at, value in changed
        ),
        *(f"del map {name} {key}" for name, key in removed),
    ]
