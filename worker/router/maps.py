"""The entries of the maps that HAProxy's rules consult, for one host name. Pure.

This is the only way from a record to HAProxy's files and socket, so it checks again what the managers have checked.
"""

import base64
import hashlib
import ipaddress
import re
from collections.abc import Callable, Iterator, Mapping
from itertools import accumulate
from typing import Final, NamedTuple

from common.protocol.network_records import ForwardAuth, HostRecord, ServedRoute
from common.routes.challenges import CHECK_PREFIX
from common.routes.forward_auth import is_uri
from common.routes.headers import check_headers
from common.routes.hosts import is_host_name, is_route_host, is_wildcard
from common.routes.labels import Route, is_path
from common.routes.rate_limits import check_rate

HOSTS: Final = "hosts.map"
"""A host name to the value of its only route, or to ``BY_PATH``."""
WILDCARDS: Final = "wildcards.map"
"""Likewise for ``*.NAME``. In ``HOSTS``, a request with that very text as its host would match."""
PATHS: Final = "paths.map"
"""``HOST/PATH/`` to the value of a route: the name of its backend, or its ``Options`` as a ``_record``."""
GUARDED: Final = "guarded.map"
"""The names and wildcards with paths of which one can refuse a request."""
NEARBY: Final = "nearby.map"
"""``BACKEND`` to the limit of its nearby tasks, ``BACKEND/`` to their number, ``BACKEND/N`` to a slot."""
SUBNETS: Final = "subnets.map"
USERS: Final = "users.map"
HEADERS: Final = "headers.map"
"""A route's ``id`` to a ``_record`` with the ``HEADER_FIELDS``, each in Base64."""
COMMONLY_SET: Final = (
    "strict-transport-security",
    "x-content-type-options",
    "x-frame-options",
    "referrer-policy",
    "x-robots-tag",
    "permissions-policy",
    "content-security-policy",
)
COMMONLY_REMOVED: Final = ("server", "x-powered-by")
HEADER_FIELDS: Final = (*COMMONLY_REMOVED, *COMMONLY_SET, "lines")
"""Common headers have rules of their own, because Lua is slow. ``lines`` has all others, as ``Name:value``."""
CHALLENGES: Final = "challenges.map"
"""A prefix of ``HOST/TOKEN/`` to the thumbprint with which that challenge is answered."""
RESUMED: Final = "resumed.map"
"""``SERVICE/HOST/PATH`` to the ``backend``, ``sticky`` and ``held`` of ``Options``, for the queue and forward auth."""
NODE: Final = "node.map"
"""Has ``drained`` while the node is. HAProxy adds the time at which each unverified subnet last named a client."""
TRUSTED, BALANCERS = "trusted.map", "balancers.map"
"""Written by ``peers.py``."""
ALL: Final = (
    NEARBY,
    GUARDED,
    SUBNETS,
    USERS,
    HEADERS,
    CHALLENGES,
    RESUMED,
    PATHS,
    HOSTS,
    WILDCARDS,
    NODE,
    TRUSTED,
    BALANCERS,
)
"""Entries are added in this order and deleted in reverse, so that none refers to a missing one."""
BY_PATH: Final = "paths"
PRESENT: Final = "1"
_WORD: Final = re.compile(r"[A-Za-z0-9|/+=.*_~-]{1,8100}")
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
    canary: str = ""
    """The backend that gets ``weight`` percent of the requests."""
    weight: str = ""
    uptime: str = ""
    """A path that is answered with 200."""
    held: str = ""
    """The route's key in ``RESUMED``, while its requests wait for a task. HAProxy's variable has this name."""
    id: str = ""
    """Identifies a route with headers or a rate limit."""
    limit: str = ""
    """The requests that a client may send in ``period`` milliseconds."""
    period: str = ""
    private: str = ""
    """Set if not every client may see the responses."""
    hashed: str = ""
    """Set if swarmd may know a login that ``USERS`` lacks."""
    identity: str = ""
    """Set if identity headers are removed."""
    auth: str = ""
    """In Base64: the auth service's key in ``RESUMED``, ``|``, and the URI."""
    key: str = ""
    """The route's own key in ``RESUMED``, if its requests can wait for an answer about them."""
    names: str = ""
    """Of further identity headers, separated by dots."""


HARMLESS: Final = ("backend", "prefix", "sticky", "canary", "weight", "uptime", "held", "id")
"""The fields of ``Options`` that refuse no request. Any other is taken for a protection."""


class Destination(NamedTuple):
    """Where the requests of a route go now."""

    backend: str
    canary_backend: str = ""
    """Set while it has a task."""
    is_queued: bool = False
    former_owners: tuple[str, ...] = ()
    """The ids of the services whose waiting requests go there too."""


def entries_of(record: HostRecord, destination_of: Callable[[ServedRoute], Destination]) -> Entries:
    """All entries of a host name.

    Raises:
        ValueError: the record has a text that must not reach HAProxy.
    """
    found: dict[tuple[str, str], str] = {}
    has_paths = any(served.route.path for served in record.routes)
    names = WILDCARDS if is_wildcard(record.host) else HOSTS
    for served in record.routes:
        destination = destination_of(served)
        route, options = served.route, _options(served, destination)
        value = _record(*options) if any(options[1:]) else options.backend
        if not (is_path(route.path) and (not route.redirect or is_host_name(route.redirect))):
            raise ValueError("invalid path or redirect")
        found[names, record.host] = BY_PATH if has_paths else value
        if has_paths:
            found[PATHS, f"{record.host}{route.path}/"] = value
            if any(text for name, text in options._asdict().items() if name not in HARMLESS):
                found[GUARDED, record.host] = PRESENT
        for owner in (served.service_id, *destination.former_owners):
            found[RESUMED, f"{owner}/{route.name}"] = _resumed(served, options)
        users = served.users if served.auth is None else served.auth.users
        found.update({(USERS, user): PRESENT for user in users})
        if route.headers:
            found[HEADERS, options.id] = _header_record(route)
        prefixes = (prefix for subnet in route.allowed for prefix in address_prefixes(subnet))
        found.update({(SUBNETS, f"{_list_id(served)}/{one}"): PRESENT for one in prefixes})
    for stripped, guarded in _aliases(record):
        own, added = (_options(one, destination_of(one)) for one in (stripped, guarded))
        fields = (new or old for new, old in zip(added._replace(sticky=""), own, strict=True))
        found[PATHS, f"{stripped.route.name}{guarded.route.path}/"] = _record(*fields)
    found.update({(CHALLENGES, key): record.acme_thumbprint for key in _challenge_keys(record)})
    words = (word for (_, key), value in found.items() for word in (key, value))
    if not (is_route_host(record.host) and all(map(_WORD.fullmatch, words))):
        raise ValueError("invalid characters")
    return found


def unrouted_entries(host: str) -> Entries:
    """For a name whose record cannot be used: its requests get 404, and do not reach a wildcard."""
    return {(HOSTS, host): BY_PATH} if is_host_name(host) else {}


def _challenge_keys(record: HostRecord) -> list[str]:
    if not record.acme_thumbprint or is_wildcard(record.host):
        return []
    if record.acme_tokens is None:
        return [f"{record.host}/"]
    own = (f"{record.host}/{token}/" for token in record.acme_tokens)
    return [f"{record.host}/{CHECK_PREFIX}", *own]


def _aliases(record: HostRecord) -> Iterator[tuple[ServedRoute, ServedRoute]]:
    """Without its prefix, ``/app/admin`` is ``/admin`` to a task. So it gains the options of that route."""
    paths = {served.route.path for served in record.routes}
    guarded: dict[tuple[str, int], list[ServedRoute]] = {}
    for served in record.routes:
        route = served.route
        is_closed = not route.port
        if route.path and not route.strips_prefix and (is_closed or _is_protected(served)):
            guarded.setdefault((served.service_id, route.port), []).append(served)
    for served in (one for one in record.routes if one.route.strips_prefix and one.route.path):
        ports = served.route.port, 0
        for other in (one for port in ports for one in guarded.get((served.service_id, port), ())):
            longer = accumulate(f"/{one}" for one in other.route.path.split("/")[1:])
            if paths.isdisjoint(served.route.path + one for one in longer):
                yield served, other


def _salt_of(served: ServedRoute) -> str:
    """All routes of a service with ``auth`` have one, so that release 0.3.0 refuses them."""
    return served.salt if served.route.secret or served.auth is None else ""


def _is_protected(served: ServedRoute) -> bool:
    return bool(served.route.allowed or _salt_of(served) or served.route.auth)


def _options(served: ServedRoute, to: Destination) -> Options:
    route, sleep = served.route, served.sleep
    if route.requests_max:
        check_rate(route.requests_max, route.period_seconds)
    return Options(
        backend=to.backend,
        allow=_list_id(served) if route.allowed else "",
        redirect=route.redirect,
        maintenance=_page(served),
        salt=_salt_of(served),
        prefix=route.path if route.strips_prefix else "",
        sticky=(route.path or "/") if route.is_sticky else "",
        canary=to.canary_backend,
        weight=f"{served.canaries.percent:d}" if served.canaries and to.canary_backend else "",
        # A service that is awake and has no task is not up.
        uptime=sleep.uptime_path if sleep and (sleep.is_asleep or not to.is_queued) else "",
        held=_queued_key(served) if to.is_queued else "",
        id=_route_id(route) if route.headers or route.requests_max else "",
        limit=f"{route.requests_max:d}" if route.requests_max else "",
        period=f"{route.period_seconds:d}000" if route.requests_max else "",
        private=PRESENT if _is_protected(served) else "",
        hashed=PRESENT if served.hashes else "",
        key=_queued_key(served) if served.hashes or route.auth else "",
        identity=PRESENT if route.auth or served.auth else "",
        auth=_question(route.auth.uri, served.auth or ForwardAuth()) if route.auth else "",
        names=".".join(route.identity_headers) if served.auth else "",
    )


def _page(served: ServedRoute) -> str:
    """The maintenance text in Base64, on one line: HAProxy would percent-encode a line break."""
    own = served.auth.maintenance if served.auth else None
    text = served.route.maintenance if own is None else own
    return base64.b64encode(re.sub(r"[\t-\r]+", " ", text).encode(errors="replace")).decode()


def _question(uri: str, auth: ForwardAuth) -> str:
    """Without an auth service, the key is not in ``RESUMED``, and the answer is 503."""
    key = f"{auth.service_id}/{auth.route_name}"
    if not (is_uri(uri) and _WORD.fullmatch(key)):
        raise ValueError("invalid auth service")
    return base64.b64encode(_joined(key, uri)[1:].encode()).decode()


def _header_record(route: Route) -> str:
    check_headers(route.headers)
    texts = dict.fromkeys(HEADER_FIELDS, "")
    names = [line.partition(":")[0].lower() for line in route.headers]
    for name, line in zip(names, route.headers, strict=True):
        value = line.partition(":")[2]
        if name in (COMMONLY_SET if value else COMMONLY_REMOVED) and names.count(name) == 1:
            texts[name] = value or PRESENT
        else:
            texts["lines"] += f"{line}\n"
    return _record(*(base64.b64encode(text.encode()).decode() for text in texts.values()))


def _route_id(route: Route) -> str:
    return hashlib.sha256(route.name.encode()).hexdigest()[:24]


def _record(*fields: str) -> str:
    """It starts with a bit mask of the fields that are not empty, which is faster to test than a field."""
    return f"{sum(1 << place for place, field in enumerate(fields) if field)}{_joined(*fields)}"


def _joined(*fields: str) -> str:
    if any("|" in field for field in fields):
        raise ValueError("invalid characters")
    return "".join(f"|{field or _NONE}" for field in fields)


def _resumed(served: ServedRoute, options: Options) -> str:
    """While its requests wait, the queue also reads whose share they take, and whether to wake the service."""
    fields = options.backend, options.sticky, options.held
    if not options.held:
        return _joined(*fields)
    stack = hashlib.sha256((served.stack or served.service_id).encode()).hexdigest()[:24]
    return _joined(*fields, stack, PRESENT if served.sleep else "")


def _queued_key(served: ServedRoute) -> str:
    """With the service, because the route may go to another one while a request waits."""
    return f"{served.service_id}/{served.route.name}"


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
    """The commands of HAProxy's socket that change the entries.

    Longer paths are written first and deleted last, so that no request falls through to a shorter one in between.
    """

    def order(at: tuple[str, str]) -> tuple[int, int]:
        return ALL.index(at[0]), -len(at[1])

    changed = sorted(after.items() - before.items(), key=lambda one: order(one[0]))
    removed = sorted(before.keys() - after.keys(), key=order, reverse=True)
    return [
        *(
            f"{'set' if at in before else 'add'} map {at[0]} {at[1]} {value}"
            for at, value in changed
        ),
        *(f"del map {name} {key}" for name, key in removed),
    ]
