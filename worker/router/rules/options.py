"""Applies the options of a request's route, in the order of the manual. Pure.

HAProxy cannot skip a rule, but it can skip all further ones. So the rules come in stages, and a request leaves after
the last stage that its route needs.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from worker.router import maps
from worker.router.peers import UNKNOWN
from worker.router.rules import compression
from worker.router.rules.auth import auth_rules, basic_auth_rules
from worker.router.rules.canaries import canary_rules
from worker.router.rules.queue import queue_rules
from worker.router.rules.rate_limits import rate_limit_rules
from worker.router.rules.records import Record
from worker.router.rules.responses import header_lookup
from worker.router.rules.terms import has, page

_OPTIONS: Final = Record("options", maps.Options._fields)


def option_rules(*, compresses: bool) -> Iterator[str]:
    """``txn.to`` has the value of the route before, and the name of a backend after."""
    stages = list(_stages(compresses=compresses))
    yield from _OPTIONS.load("var(txn.to)")
    packed = set(_OPTIONS.fields)
    for number, (fields, rules) in enumerate(stages):
        if number:
            later = (name for names, _ in stages[number:] for name in names)
            yield f"allow if {_OPTIONS.has_none((*packed, *later))}"
        yield from (_OPTIONS.unpack(name) for name in fields if name in packed)
        packed.difference_update(fields)
        yield from rules


def _stages(*, compresses: bool) -> Iterator[tuple[tuple[str, ...], Iterable[str]]]:
    """The fields of ``maps.Options`` that each stage reads or changes, and its rules."""
    to_backend = "set-var(txn.to) var(txn.backend)"
    for_response = (*header_lookup(), *[compression.ROUTE_RULE] * compresses)
    yield ("backend", "sticky", "id", "private"), (to_backend, *for_response)
    yield ("allow",), _allow_rules()
    yield ("limit", "period"), rate_limit_rules()
    yield ("redirect", "maintenance", "uptime"), _page_rules()
    yield ("salt", "hashed"), basic_auth_rules()
    yield ("identity", "names", "auth", "key", "canary", "held"), auth_rules()
    yield ("prefix",), _prefix_rules()
    # With a key, the rules of authentication have looked the destination up again.
    yield ("key", "canary", "weight", "held"), (to_backend, *canary_rules(), *queue_rules())


def _allow_rules() -> Iterator[str]:
    subnet = f"var(txn.allow),concat(/,txn.digits),concat(/,txn.hex),map_beg({maps.SUBNETS})"
    for address, applies in (
        ("var(txn.client)", has("allow")),
        ("var(txn.claimed)", f"{has('claimed')} {has('allow')}"),
    ):
        yield f"set-var(txn.digits) {address},hex,set-var(txn.hex),length if {applies}"
        yield (
            f"return {page(403, 'Forbidden')} "
            f"if {applies} !{{ {subnet} -m found }} || {applies} {{ {address} -m ip {UNKNOWN} }}"
        )


def _page_rules() -> Iterator[str]:
    yield f"redirect code 308 location https://%[var(txn.redirect)]%[pathq] if {has('redirect')}"
    yield (
        'return status 503 content-type "text/plain; charset=utf-8" lf-string "%[var(txn.maintenance),b64dec]\\n" '
        f"hdr cache-control no-store hdr retry-after 60 if {has('maintenance')}"
    )
    yield f"return {page(200, 'OK')} if {has('uptime')} {{ path,strcmp(txn.uptime) eq 0 }}"


def _prefix_rules() -> Iterator[str]:
    rest = r"""'str(|),concat(,txn.prefix),concat(|,txn.raw),regsub("^\|([^|]*)\|\1(/|$)",/,i)'"""
    yield f"set-var(txn.raw) path if {has('prefix')}"
    yield f"set-var(txn.rest) {rest} if {has('prefix')}"
    yield f"return {page(404, 'Not Found')} if {has('prefix')} !{{ var(txn.rest) -m beg / }}"
    yield f"add-header x-forwarded-prefix %[var(txn.prefix)] if {has('prefix')}"
    yield f"set-path %[var(txn.rest)] if {has('prefix')}"
