"""Finds a request's route by its host name. Pure."""

from collections.abc import Iterator
from typing import Final

from common.routes.hosts import DNS_LABEL
from common.routes.labels import RESERVED_PATH
from worker.router import maps
from worker.router.rules.challenges import CHALLENGE_RULE
from worker.router.rules.clients import client_samples
from worker.router.rules.terms import HOST, page

HEALTH_PATH: Final = f"{RESERVED_PATH}/health"
HOST_LOOKUP: Final = f"set-var(txn.to) {HOST},map_str({maps.HOSTS})"


def plain_condition(*, has_trusted: bool) -> str:
    """After ``HOST_LOOKUP``: an ordinary path by HTTPS, of a host without paths or options."""
    _, scheme = client_samples(has_trusted=has_trusted)
    return f"{{ var(txn.to) -m beg b }} {{ {scheme} -m str https }} !{{ path_beg /.well-known/ }}"


def host_rules(*, has_trusted: bool) -> Iterator[str]:
    """After ``HOST_LOOKUP``. A request whose route has neither paths nor options passes no further rule.

    ``txn.host`` becomes the name or the wildcard of the route, so that no client can choose it. With a wildcard,
    ``txn.requested`` has the name.
    """
    address, scheme = client_samples(has_trusted=has_trusted)
    host, is_https = f"{HOST},field(1,:),rtrim(.),lower", f"{{ {scheme} -m str https }}"
    # After this upgrade, a client would send the task requests with any path and any headers, which no rule sees.
    yield "del-header upgrade if { req.fhdr(upgrade) -m sub -i h2c }"
    yield f"allow if {plain_condition(has_trusted=has_trusted)} !METH_CONNECT"
    # Many servers answer any method with 200, which would open a tunnel. A websocket by HTTP/2 is a GET here.
    yield f"return {page(405, 'Method Not Allowed')} if METH_CONNECT"
    yield f"set-var(txn.to) {host},map_str({maps.HOSTS}) unless {{ var(txn.to) -m found }}"
    is_health, is_drained = (
        f"{{ path {HEALTH_PATH} }}",
        f"{{ str(drained),map_str({maps.NODE}) -m found }}",
    )
    yield f"return {page(503, 'Draining')} if {is_health} {is_drained}"
    yield f"return {page(200, 'OK')} if {is_health}"
    wildcard = f"""'{host},set-var(txn.requested),regsub("^[^.]*",*),set-var(txn.wildcard)"""
    yield (
        f"set-var(txn.to) {wildcard},map_str({maps.WILDCARDS})' "
        f"if !{{ var(txn.to) -m found }} {{ {HOST} -m reg -i '^{DNS_LABEL}[.]' }}"
    )
    yield f"return {page(404, 'Not Found')} unless {{ var(txn.to) -m found }}"
    # Tasks build links from this header.
    yield f"return {page(400, 'Bad Request')} if {{ {HOST} -m reg ':.*[^0-9]' }}"
    yield from (f"set-var(txn.host) {host}", f"set-var(txn.client) {address}")
    yield "set-var(txn.host) var(txn.wildcard)"
    yield CHALLENGE_RULE
    yield f"redirect code 308 location https://%[{host}]%[pathq] unless {is_https}"
    yield "allow if { var(txn.to) -m beg b }"
