"""Warns of valid labels of routes that do not do what they seem to. Pure; loaded with the first route."""

import ipaddress
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from common.labels import table
from common.routes.headers import merged_header_faults
from common.routes.labels import (
    HTTPS_WORDS,
    LABEL,
    NO_REDIRECT_WORDS,
    Route,
    known_routes,
    option_of,
    protection_of,
    serving,
)

_QUOTED_MAX: Final = 100
_AFTER_REDIRECT: Final = {
    table.ROUTE_STRIP_PREFIX.name: "strips_prefix",
    table.ROUTE_STICKY.name: "is_sticky",
    table.ROUTE_BASIC_AUTH.name: "secret",
    table.ROUTE_AUTH.name: "auth",
    table.ROUTE_MAINTENANCE.name: "maintenance",
}
"""The options that no redirected request reaches, each with its field of ``Route``."""
_TRAEFIK_GUARD: Final = re.compile(
    r"traefik\.(?:http\.middlewares\.[^.]+\.(?:(?:basic|digest|forward)auth|ip(?:allow|white)list)"
    r"|(?:[^.]+\.)?frontend\.(?:auth|whitelist))",
    re.IGNORECASE,
)
_TRAEFIK_USE: Final = re.compile(r"traefik\.http\.routers\.[^.]+\.middlewares", re.IGNORECASE)
_LIKE_GUARD: Final = re.compile(
    r"auth|allow|white|sso|oidc|login|secure|private|internal|local|vpn|admin", re.IGNORECASE
)
"""A middleware may be defined elsewhere, so only its name tells what it does."""


def mistake_warnings(
    labels: Mapping[str, str], container_labels: Mapping[str, str]
) -> Iterator[str]:
    """For the labels of a service, and those of its containers."""
    routes = known_routes(labels)
    if not routes:
        return
    # In the order of ``routes_of``, where the last one counts.
    names = sorted((one for one in labels if one.startswith(f"{LABEL}.")), key=len)
    applying = {option_of(name): name for name in names}
    for name in names:
        option, route_name = option_of(name)
        text, other = labels[name].strip(), applying[option, route_name]
        if other != name:
            if labels[other].strip() != text:
                yield f"label {name} has no effect: {other} is another spelling of it, and applies"
            continue
        own = [
            one
            for one in routes
            if one.name == route_name or not (route_name or (option, one.name) in applying)
        ]
        yield from (f"label {name} {fault}" for fault in _faults(option, text, own, routes))
    if not any(map(protection_of, routes)):
        yield from _of_traefik({**container_labels, **labels})


def _faults(option: str, text: str, own: Sequence[Route], routes: Sequence[Route]) -> Iterator[str]:
    """``own`` are the routes that get the option's value."""
    if not own:
        return
    is_on = option in _AFTER_REDIRECT and getattr(own[0], _AFTER_REDIRECT[option])
    if is_on and all(one.redirect for one in own):
        yield f"has no effect: {own[0].name} redirects to {own[0].redirect} first"
    elif is_on and option == table.ROUTE_STRIP_PREFIX.name and not any(one.path for one in own):
        yield f"has no effect: the route {own[0].name} has no path"
    elif option == table.ROUTE_REDIRECT.name:
        yield from _of_redirect(text.lower(), own, routes)
    elif option == table.ROUTE_ALLOW.name and own[0].allowed:
        yield from _of_subnets(text.replace(",", " ").split())
    elif option == table.ROUTE_HEADERS.name:
        yield from merged_header_faults(own[0].headers)
    elif (
        option == table.ROUTE_IDENTITY_HEADERS.name
        and own[0].identity_headers
        and not any(route.auth for route in routes)
    ):
        yield f"has no effect: no route of the service has {table.ROUTE_AUTH.name}"


def _of_redirect(text: str, own: Sequence[Route], routes: Sequence[Route]) -> Iterator[str]:
    target = next((one.redirect for one in own if one.redirect), "")
    if text in HTTPS_WORDS:
        yield "has no effect: it takes a host name, and HTTP is always redirected to HTTPS"
    elif not target and text not in ("", *NO_REDIRECT_WORDS):
        yield f"has no effect: it redirects other names to {own[0].host}, and applies to no route of another name"
    elif target and any(serving(routes, target, one.path) is one for one in own if one.redirect):
        yield f"redirects {target} to itself, unless another service has a route for that name"
    elif target and "." not in target and all(one.host != target for one in routes):
        yield f"redirects permanently to https://{target}/, which is no public name"


def _of_subnets(words: Sequence[str]) -> Iterator[str]:
    for word in words:
        given = ipaddress.ip_interface(word)
        if not given.network.prefixlen:
            yield f"admits every IPv{given.version} client: {word} is the whole address space"
        elif given.ip != given.network.network_address:
            yield f"admits all of {given.network}: for one address, write {given.ip} instead of {word}"


def _of_traefik(labels: Mapping[str, str]) -> Iterator[str]:
    guards = (
        name
        for name, text in sorted(labels.items())
        if _TRAEFIK_GUARD.match(name) or (_TRAEFIK_USE.fullmatch(name) and _LIKE_GUARD.search(text))
    )
    if name := next(guards, ""):
        yield (
            f"label {name[:_QUOTED_MAX]!r} does not protect its routes, which are open to everyone: use "
            f"{table.ROUTE_ALLOW.name}, {table.ROUTE_BASIC_AUTH.name} or {table.ROUTE_AUTH.name}"
        )
