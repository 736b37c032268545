"""Lets only known users pass: basic authentication, and forward auth. Pure."""

from collections.abc import Iterator
from typing import Final

from worker.router import maps
from worker.router.rules.auth_script import BUSY, IDENTITY_NAMES, IDENTITY_PREFIXES, RIGHT, WRONG
from worker.router.rules.clients import NETWORK
from worker.router.rules.paths import single_path_rules
from worker.router.rules.terms import has, page

COOKIES_RULES: Final = (
    f"http-response lua.auth_cookies if {has('cookies')}",
    f"http-response return {page(502, 'Bad Gateway: the refreshed cookies are too large')} if {has('cookies')}",
)
"""Pass on all cookies that the auth service has refreshed, or none: a session may be split among them."""
HEADER_FIELDS_MAX: Final = 200
"""Of a request to a service with forward auth: Lua copies each, under the lock of all its actions."""
_UNAVAILABLE: Final = page(503, "Service Unavailable")


def auth_rules() -> Iterator[str]:
    """They follow ``basic_auth_rules``: a request must pass both, if its route has both."""
    yield from _identity_rules()
    yield from _forward_auth_rules()
    yield from _refresh_rules()


def basic_auth_rules() -> Iterator[str]:
    """HAProxy knows fast digests only. It asks swarmd about any other login, if the route's users have hashes."""
    login = "http_auth_user,concat(:,txn.password)"
    yield f"set-var(txn.password) http_auth_pass if {has('salt')}"
    user = f"{login},concat(:,txn.salt),sha2(256),hex,map_str({maps.USERS})"
    yield f"set-var(txn.login_result) str({RIGHT}) if {has('salt')} {{ {user} -m found }}"
    yield f"set-var(txn.login) {login},base64 if {has('hashed')} !{has('login_result')}"
    yield f"{NETWORK} if {has('login')}"
    yield f"lua.password if {has('login')}"
    yield f"return {page(429, 'Too Many Requests')} hdr retry-after 1 if {has('login')} {_result(BUSY)}"
    yield f"return {_UNAVAILABLE} if {has('login')} !{_result(RIGHT, WRONG)}"
    challenge = """'Basic realm="%[var(txn.host)]", charset="UTF-8"'"""
    yield (
        f"return {page(401, 'Unauthorized')} hdr www-authenticate {challenge} "
        f"if {has('salt')} !{_result(RIGHT)}"
    )


def _result(*words: str) -> str:
    return f"{{ var(txn.login_result) -m str {' '.join(words)} }}"


def _identity_rules() -> Iterator[str]:
    """A client can neither state its identity, nor have it removed."""
    names = "|".join((*(f"{one}$" for one in IDENTITY_NAMES), *IDENTITY_PREFIXES))
    # CGI and WSGI servers read an underscore as a hyphen, and PHP also a dot.
    yield f"del-header '^({names.replace('-', '[^a-z0-9]')})' -m reg if {has('identity')}"
    too_many = f"{{ req.fhdr_cnt gt {HEADER_FIELDS_MAX} }}"
    yield (
        f"return {page(431, 'Request Header Fields Too Large')} "
        f"if {has('auth')} {too_many} || {has('names')} {too_many}"
    )
    yield f"lua.remove_identity if {has('names')}"
    yield f"return {_UNAVAILABLE} if {has('names')} !{has('anonymous')}"
    # A task that is a proxy would drop the headers that this one lists.
    upgrades = "{ req.hdr(connection) -i -m str upgrade }"
    yield f"del-header connection if {has('auth')} !{upgrades}"
    yield f"set-header connection upgrade if {has('auth')} {upgrades}"


def _forward_auth_rules() -> Iterator[str]:
    yield from single_path_rules(has("auth"))
    for number, name in enumerate(("auth_route", "auth_uri"), 1):
        yield f"set-var(txn.{name}) var(txn.auth),b64dec,field({number},|) if {has('auth')}"
    held = f"var(txn.auth_route),map_str({maps.RESUMED}),field(4,|)"
    yield f"set-var(txn.auth_waits) bool(1) if {has('auth')} {{ {held} -m sub / }}"
    yield f"lua.forward_auth if {has('auth')}"
    yield f"return {_UNAVAILABLE} if {has('auth')} !{has('admitted')}"


def _refresh_rules() -> Iterator[str]:
    """While a request waited for an answer, its service may have lost its last task, or its backend."""
    yield f"set-var(txn.latest) var(txn.key),map_str({maps.RESUMED}) if {has('key')}"
    yield f"return {_UNAVAILABLE} if {has('key')} !{has('latest')}"
    yield f"set-var(txn.backend) var(txn.latest),field(2,|) if {has('key')}"
    held = "var(txn.latest),field(4,|)"
    yield f"set-var(txn.held) {held} if {has('key')} {{ {held} -m sub / }}"
    # Only this wait can outlast the pool's quarantine, after which a backend may serve another service.
    yield f"unset-var(txn.canary) if {has('auth_waits')}"
    # A replaced worker has outdated tasks. The queue leads to the current one, which does not ask again.
    yield f"set-var(txn.held) var(txn.key) if {has('key')} {{ stopping }}"
