"""The first rules of the public frontend, which let the most common requests skip the others. Pure.

HAProxy has no jump, and a condition costs as much as a simple action. So without trusted proxies, every request gets
its headers first, and the few that may have brought forged ones get them again. Every rule that a request by HTTPS
needs, for a host without paths or options, must precede the ``allow`` that it reaches.
"""

from collections.abc import Iterator
from typing import Final

from worker.router import unanswered
from worker.router.rules.backends import NEXT
from worker.router.rules.clients import UNTRUSTED_PROXY, added_headers, forwarded_rules
from worker.router.rules.hosts import HOST_LOOKUP, plain_condition
from worker.router.rules.terms import has

_EXAMINED: Final = "forwarded real expect"
"""A part of each header name that ``forwarded_rules`` or ``unanswered.FRONTEND_RULE`` looks for."""
_IS_UNUSUAL: Final = has("unusual")
_HAND_OVER: Final = (f"set-var(txn.to) str({NEXT}) if {{ stopping }}", "allow if { stopping }")
"""A replaced worker has outdated maps and tasks."""


def first_rules(version: tuple[int, int], *, has_trusted: bool) -> Iterator[str]:
    """All that precede ``host_rules``."""
    if has_trusted:
        yield from (*_HAND_OVER, unanswered.FRONTEND_RULE, *forwarded_rules(has_trusted=True))
        yield from (*unanswered.upload_rules(version), HOST_LOOKUP)
        return
    yield (
        f"set-var(txn.unusual) bool(1) if {{ req.hdr_names -m sub {_EXAMINED} }} "
        "|| { req.hdr(upgrade) -m found }"
    )
    yield from (*added_headers(has_trusted=False), HOST_LOOKUP)
    is_plain = f"{plain_condition(has_trusted=False)} !{_IS_UNUSUAL}"
    yield f"allow if {{ method GET HEAD }} {is_plain} !{{ stopping }}"
    yield from (*_HAND_OVER, *unanswered.upload_rules(version))
    yield f"allow if {is_plain} !METH_CONNECT"
    yield unanswered.FRONTEND_RULE
    yield f"{UNTRUSTED_PROXY} if {_IS_UNUSUAL} {{ req.fhdr_cnt(x-forwarded-for) gt 1 }}"
    yield from (f"{rule} if {_IS_UNUSUAL}" for rule in forwarded_rules(has_trusted=False))
