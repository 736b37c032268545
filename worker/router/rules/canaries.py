"""Gives canaries their share of requests. Pure."""

from collections.abc import Iterator
from typing import Final

from worker.router.rules.backends import HAS_SESSION
from worker.router.rules.terms import has

_CANARY: Final = "swarmd-canary"
"""The header and the cookie with which a tester asks for the canaries."""


def canary_rules() -> Iterator[str]:
    """May change ``txn.to`` to the backend of the canaries."""
    yield f"set-var(txn.lot) rand(100) if {has('canary')}"
    # A session draws no lot: the service's own backend knows the cookies of the canaries too.
    yield f"unset-var(txn.lot) if {has('canary')} {HAS_SESSION}"
    for is_chosen in (
        "var(txn.lot),sub(txn.weight) -m int lt 0",
        f"req.hdr({_CANARY}) -m str always",
        f"req.cook({_CANARY}) -m str always",
    ):
        yield f"set-var(txn.to) var(txn.canary) if {has('canary')} {{ {is_chosen} }}"
