"""Optimistic locking of updates: the client names the version that it has read (``version``).

An object's version moves with every write: a node's when it reports itself or becomes ready, a service's with each step
of an update. None of these is what a client overwrites, which is the spec alone. So its update is in sequence as long
as the spec was not written since the version that it read; Docker and SwarmKit refuse it after any write at all.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from common.errors import StaleVersionError
from common.model.node import Node
from common.model.service import Service
from manager.api.client_store import ClientStore
from manager.store.changes import Change

UPDATE_ATTEMPTS_MAX: Final = 4
"""Retries of an update after writes to other parts of the object."""


async def update_in_sequence(store: ClientStore, decide: Callable[[], Sequence[Change]]) -> None:
    """Proposes the changes that ``decide`` computes from the present state; retries after conflicting writes.

    Args:
        store: what to change.
        decide: finds the object, checks its version by ``check_in_sequence``, and gives the changes.

    Raises:
        StaleVersionError: something is written all the time.
        SwarmdError: what ``decide`` and the store refuse.
    """
    for _ in range(UPDATE_ATTEMPTS_MAX):
        with suppress(StaleVersionError):
            if changes := decide():
                await store.propose(changes)
            return
    raise out_of_sequence()


def check_in_sequence(item: Node | Service, version: int) -> None:
    """Refuses an update if the spec has changed since ``version``.

    Raises:
        StaleVersionError: the spec was written since; or nothing of that version was ever there.
    """
    oldest = item.spec_version or item.version
    if not oldest <= version <= item.version:
        raise out_of_sequence()


def out_of_sequence() -> StaleVersionError:
    """Docker's error for an outdated version."""
    return StaleVersionError("rpc error: code = Unknown desc = update out of sequence")
