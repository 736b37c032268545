"""The routes of a service, from the label ``swarmd.route`` and the labels of its options. Pure."""

import ipaddress
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any, Final

from common.labels import table
from common.labels.needs import NO_ROUTE_FOR_OPTION
from common.labels.values import BOOLEAN
from common.routes.forward_auth import AuthService, parse_auth
from common.routes.hosts import host_name, is_wildcard, route_host, wildcard_of

LABEL: Final = table.ROUTE.name
ROUTES_MAX: Final = 100
PORTS_MAX: Final = 8
IDENTITY_HEADERS_MAX: Final = 30
ADDRESSES_MAX: Final = 500
"""These four are per service. Each route counts the addresses that it allows."""
HEADER_CHARACTERS_MAX: Final = 100_000
"""Per service, likewise."""
PATH_CHARACTERS_MAX: Final = 200
MESSAGE_BYTES_MAX: Final = 1000
MAINTENANCE_MESSAGE: Final = "This site is down for maintenance. Please try again later."
RESERVED_PATH: Final = "/.well-known/swarmd"
NO_REDIRECT_WORDS: Final = ("false", "no", "off", "none", "null")
HTTPS_WORDS: Final = ("true", "yes", "on", "https")
"""With these values of ``redirect``, other proxies redirect HTTP to HTTPS. Routers always do."""
PROTECTING: Final = {
    table.ROUTE_ALLOW.name: "allowed",
    table.ROUTE_BASIC_AUTH.name: "secret",
    table.ROUTE_AUTH.name: "auth",
    table.ROUTE_MAINTENANCE.name: "maintenance",
}
"""The options that protect a route, each with its field of ``Route``."""
PROTECTED_NAMES_MAX: Final = 1000
"""How many protected routes a release announces."""
_PORT_MAX: Final = 65_535
_PATH: Final = r"(?:/(?!\.\.?(?:/|$))[a-z0-9._~-]+)*"
_SYNTAX: Final = "use HOST[/PATH]:PORT with the task's port, such as shop.example.com:8000"
_QUOTED_MAX: Final = 100
_CACHED_MAX: Final = 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    """Requests for a host and a path go to a port of a service's tasks. Nodes get it in their records."""

    host: str
    """A name, or ``*.NAME`` for the names one label below that have no route of their own."""
    path: str = ""
    """In lower case and without a final slash; "" for the whole host."""
    port: int
    strips_prefix: bool = False
    redirect: str = ""
    """The host that clients are sent to instead."""
    secret: str = ""
    """The service's secret with the users of basic authentication, by its name or its file name."""
    allowed: tuple[str, ...] = ()
    """The subnets of the only clients that are served; empty: all."""
    is_sticky: bool = False
    maintenance: str = ""
    """The text that is served instead of the service."""
    auth: AuthService | None = None
    """Forward auth: the service that decides about each request."""
    headers: tuple[str, ...] = ()
    """Response headers as ``Name:value``. They replace those of the task; one without a value only removes."""
    requests_max: int = 0
    """Of one client in ``period_seconds``; 0: no limit."""
    period_seconds: int = 0
    identity_headers: tuple[str, ...] = ()
    """Further ones of forward auth, in lower case and with hyphens. In a record: those of all routes of the service."""

    @property
    def name(self) -> str:
        """``HOST[/PATH]``, which identifies it in the swarm."""
        return self.host + self.path


def protection_of(route: Route) -> dict[str, object]:
    """The values of the options that keep clients out of a route, by label; empty if it is open."""
    values = ((label, getattr(route, field)) for label, field in PROTECTING.items())
    return {label: value for label, value in values if value}


def identity_headers_of(routes: Iterable[Route]) -> tuple[str, ...]:
    """Those that any route of a service lists. Its tasks trust them, whichever route a request has taken."""
    return tuple(sorted({name for route in routes for name in route.identity_headers}))


def protected_names(services: Iterable[Mapping[str, str]]) -> tuple[str, ...]:
    """``HOST/PATH`` of the protected routes with a path or below a wildcard, given the labels of some services."""
    routes = [route for labels in services for route in known_routes(labels)]
    wildcards = {route.host for route in routes if is_wildcard(route.host)}
    names = {
        route.name
        for route in routes
        if protection_of(route) and (route.path or wildcard_of(route.host) in wildcards)
    } - wildcards
    return tuple(sorted(names)[:PROTECTED_NAMES_MAX])


def serving(routes: Iterable[Route], host: str, path: str) -> Route | None:
    """The route that gets the requests for a path. A wildcard gets none of a name that has a route."""
    known = list(routes)
    own = [one for one in known if one.host == host]
    own = own or [one for one in known if one.host == wildcard_of(host)]
    found = (one for one in own if f"{path}/".startswith(f"{one.path}/"))
    return max(found, key=lambda one: len(one.path), default=None)


def routes_of(labels: Mapping[str, str]) -> tuple[Route, ...]:
    """The routes with their options.

    Raises:
        ValueError: names the label that is invalid.
    """
    routes = {route.name: route for route in listed_routes(labels.get(LABEL, ""))}
    # Labels for all routes are shorter than those for one, which override them.
    for label in sorted((one for one in labels if one.startswith(f"{LABEL}.")), key=len):
        option, _, name = label.removeprefix(f"{LABEL}.").partition(".")
        try:
            fields = _fields(f"{LABEL}.{option}", labels[label].strip())
            for key in _affected(routes, name):
                routes[key] = replace(routes[key], **fields)
        except ValueError as error:
            raise ValueError(f"{label[: 4 * _QUOTED_MAX]}: {error}") from None
    if sum(len(route.allowed) for route in routes.values()) > ADDRESSES_MAX:
        raise ValueError(
            f"{table.ROUTE_ALLOW.name}: the routes of a service can allow at most {ADDRESSES_MAX} subnets in total"
        )
    if sum(len(one) for route in routes.values() for one in route.headers) > HEADER_CHARACTERS_MAX:
        raise ValueError(
            f"{table.ROUTE_HEADERS.name}: the routes of a service can have at most {HEADER_CHARACTERS_MAX} "
            "characters of headers in total"
        )
    if len(identity_headers_of(routes.values())) > IDENTITY_HEADERS_MAX:
        raise ValueError(
            f"{table.ROUTE_IDENTITY_HEADERS.name}: a service can list at most {IDENTITY_HEADERS_MAX} headers"
        )
    found = tuple(
        replace(route, redirect="") if route.redirect == route.host else route
        for route in routes.values()
    )
    _check_redirects(found)
    return found


def _check_redirects(routes: tuple[Route, ...]) -> None:
    targets = {route.name: route.redirect + route.path for route in routes if route.redirect}
    for first in targets:
        name = first
        for _ in targets:
            if (name := targets.get(name, "")) == first:
                raise ValueError(f"{table.ROUTE_REDIRECT.name}: {first} redirects back to itself")


def known_routes(labels: Mapping[str, str]) -> tuple[Route, ...]:
    """The routes of a stored service; none if a label is invalid, which release 0.1.0 did not check."""
    try:
        return routes_of(labels) if LABEL in labels else ()
    except ValueError:
        return ()


def plain_routes(labels: Mapping[str, str]) -> tuple[Route, ...]:
    """As ``known_routes``, but fast, and without options."""
    try:
        return listed_routes(labels[LABEL]) if LABEL in labels else ()
    except ValueError:
        return ()


def routed_ports(labels: Mapping[str, str]) -> frozenset[int]:
    """The ports at which the tasks of a service get requests."""
    return frozenset(route.port for route in plain_routes(labels))


@lru_cache(maxsize=_CACHED_MAX)
def listed_routes(text: str) -> tuple[Route, ...]:
    """The routes in a value of ``swarmd.route``, separated by commas or white space.

    Raises:
        ValueError: one is invalid or repeated, or there are too many.
    """
    try:
        words = _items(text)
        if len(words) > ROUTES_MAX:
            raise ValueError(f"a service can have at most {ROUTES_MAX} routes")  # noqa: TRY301
        routes = tuple(map(parse_route, words))
        _check_together(routes)
    except ValueError as error:
        raise ValueError(f"{LABEL}: {error}") from None
    return routes


def _items(text: str) -> list[str]:
    words = text.replace(",", " ").split()
    if words and (words[0] == "-" or (words[0].startswith("[") and words[-1].endswith("]"))):
        raise ValueError(
            f"invalid list {text[:_QUOTED_MAX]!r}: separate the items with commas, without brackets or dashes"
        )
    return words


def _check_together(routes: tuple[Route, ...]) -> None:
    names = [route.name for route in routes]
    if repeated := next((name for name in names if names.count(name) > 1), ""):
        raise ValueError(f"the route {repeated} is listed twice")
    if len({route.port for route in routes}) > PORTS_MAX:
        raise ValueError(f"the routes of a service can use at most {PORTS_MAX} ports")


def parse_route(text: str) -> Route:
    """Parses ``HOST[/PATH]:PORT``; raises ``ValueError``."""
    if "://" in text:
        raise ValueError(
            f"invalid route {text[:_QUOTED_MAX]!r}: leave out the scheme, and {_SYNTAX}"
        )
    name, _, port = text.rpartition(":")
    if re.search(r":[0-9]+[\s,]", text):
        raise ValueError(f"invalid route {text[:_QUOTED_MAX]!r}: repeat the flag for each route")
    if re.search(r":[0-9]+$", name):
        raise ValueError(f"invalid route {text[:_QUOTED_MAX]!r}: give only one port, and {_SYNTAX}")
    if not (name and re.fullmatch(r"[0-9]{1,5}", port) and 0 < int(port) <= _PORT_MAX):
        raise ValueError(f"invalid route {text[:_QUOTED_MAX]!r}: {_SYNTAX}")
    host, path = parse_name(name)
    return Route(host=host, path=path, port=int(port))


def parse_name(text: str) -> tuple[str, str]:
    """The host and the path of ``HOST[/PATH]``; raises ``ValueError``."""
    host, slash, rest = text.partition("/")
    path = (slash + rest).removesuffix("/").lower()
    if not (text.isascii() or not path) or not is_path(path):
        raise ValueError(
            f"invalid path {(slash + rest)[:_QUOTED_MAX]!r}: use a prefix such as /api/v1, "
            f"of at most {PATH_CHARACTERS_MAX} letters, digits and ._~-"
        )
    if f"{path}/".startswith(f"{RESERVED_PATH}/"):
        raise ValueError(f"the path {RESERVED_PATH} is reserved")
    return route_host(host), path


def is_path(text: str) -> bool:
    """Whether the text is a path as ``parse_name`` returns it."""
    return len(text) <= PATH_CHARACTERS_MAX and re.fullmatch(_PATH, text) is not None


def subnets(text: str) -> tuple[str, ...]:
    """The subnets in a list of addresses and subnets, in canonical form; raises ``ValueError``."""
    found = []
    for word in _items(text):
        try:
            found.append(str(ipaddress.ip_network(word.replace("%", "?"), strict=False)))
        except ValueError:
            raise ValueError(
                f"invalid address {word[:_QUOTED_MAX]!r}: use 192.0.2.7, 10.0.0.0/8 or 2001:db8::/32"
            ) from None
    return tuple(dict.fromkeys(found))


def option_of(label: str) -> tuple[str, str]:
    """A label's name without its route, and the name of that route; "" if it is for all routes, or no option."""
    if not label.startswith(f"{LABEL}."):
        return label, ""
    option, _, name = label.removeprefix(f"{LABEL}.").partition(".")
    with suppress(ValueError):  # release 0.1.0 stored labels unchecked
        name = name and "".join(parse_name(name))
    return f"{LABEL}.{option}", name


def is_closing(label: str, text: str) -> bool:
    """Whether a value of an option that is a setting is valid and has an effect, such as to keep a client out."""
    try:
        return any(_fields(option_of(label)[0], text.strip()).values())
    except ValueError:
        return False


def _affected(routes: Mapping[str, Route], name: str) -> list[str]:
    """An option for a route that does not exist is refused: it may have been meant to protect it."""
    if not routes:
        raise ValueError(NO_ROUTE_FOR_OPTION)
    if not name:
        return list(routes)
    key = "".join(parse_name(name))
    if key not in routes:
        raise ValueError(f"the service has no route {key}")
    return [key]


def _fields(label: str, text: str) -> dict[str, Any]:  # noqa: C901, PLR0911 - a table
    match label:
        case table.ROUTE_STRIP_PREFIX.name:
            return {"strips_prefix": BOOLEAN.parse(text)}
        case table.ROUTE_STICKY.name:
            return {"is_sticky": BOOLEAN.parse(text)}
        case table.ROUTE_REDIRECT.name:
            return {"redirect": _redirect(text)}
        case table.ROUTE_BASIC_AUTH.name:
            return {"secret": _secret(text)}
        case table.ROUTE_AUTH.name:
            return {"auth": parse_auth(text)}
        case table.ROUTE_ALLOW.name:
            return {"allowed": _allowed(text)}
        case table.ROUTE_MAINTENANCE.name:
            return {"maintenance": _message(text)}
        case table.ROUTE_HEADERS.name:
            from common.routes.headers import parse_headers  # noqa: PLC0415 - only if it is used

            return {"headers": parse_headers(text)}
        case table.ROUTE_IDENTITY_HEADERS.name:
            from common.routes.headers import identity_names  # noqa: PLC0415 - likewise

            return {"identity_headers": identity_names(_items(text))}
        case table.ROUTE_RATE_LIMIT.name:
            from common.routes.rate_limits import parse_rate  # noqa: PLC0415 - likewise

            return dict(zip(("requests_max", "period_seconds"), parse_rate(text), strict=True))
        case _:
            raise ValueError("unknown label")


def _redirect(text: str) -> str:
    """A switch is no host name. Browsers would remember the redirect to it."""
    return "" if text.lower() in ("", *NO_REDIRECT_WORDS, *HTTPS_WORDS) else host_name(text)


def _secret(text: str) -> str:
    """An empty value, as from a variable that is not set, must not open a route."""
    if not text:
        raise ValueError("name one of the service's secrets, or use none")
    return "" if text == "none" else text


def _allowed(text: str) -> tuple[str, ...]:
    if text == "all":
        return ()
    if not (found := subnets(text)):
        raise ValueError("list addresses or subnets, or use all")
    return found


def _message(text: str) -> str:
    if len(text.encode(errors="replace")) > MESSAGE_BYTES_MAX:
        raise ValueError(f"the text is longer than {MESSAGE_BYTES_MAX} bytes")
    if text.lower() in ("yes", "no", "on", "off", "none"):
        raise ValueError(f'invalid value "{text}": use true, false, or the text of the page')
    try:
        return MAINTENANCE_MESSAGE if BOOLEAN.parse(text) else ""
    except ValueError:
        return text
