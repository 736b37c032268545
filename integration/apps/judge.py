"""Compares what an application has acknowledged with what it has now."""

import time
from collections.abc import Iterable
from typing import NamedTuple

from integration.apps.application import Application
from integration.apps.writes import Write, span, survivors_after

LOSS_SECONDS_MAX = 300.0
"""The default of ``stack protect --max-loss``."""
REREAD_SECONDS = 60.0
"""Files that are this much older than the previous check are read again only by the last one."""


class PowerCut(NamedTuple):
    """The host went off between these times."""

    after: float
    before: float


class Verdict(NamedTuple):
    lost: list[Write]
    faults: list[str]
    notes: list[str]


class Judge:
    """Reports each lost or damaged write once."""

    def __init__(self, application: Application) -> None:
        self._application = application
        self._reported: set[str] = set()
        self._checked_at = 0.0
        self.given_up: set[str] = set()

    def excuse(self, given_up: Iterable[str]) -> None:
        """A rewind has removed these writes on purpose."""
        self.given_up.update(given_up)
        self._reported |= self.given_up

    def check(self, cut: PowerCut | None = None, *, everything: bool = False) -> Verdict:
        """Only a power cut may lose writes, and only the last ones before it."""
        since = 0.0 if everything else self._checked_at - REREAD_SECONDS
        self._checked_at = time.monotonic()
        # Before the inventory, because the writers keep running.
        writes = [
            one for one in self._application.ledger.writes() if one.name not in self._reported
        ]
        inventory = self._application.inventory()
        lost = [one for one in writes if one.is_acknowledged and one.name not in inventory]
        kept = [one for one in writes if one.name in inventory]
        damaged = [
            one
            for one in kept
            if one.ended >= since and (verify := inventory[one.name]) and not verify()
        ]
        self._reported |= {one.name for one in (*lost, *damaged)}
        return verdict(lost, kept, damaged, cut)


def verdict(
    lost: list[Write], kept: list[Write], damaged: list[Write], cut: PowerCut | None
) -> Verdict:
    """The broken invariants. ``damaged`` are kept writes whose files are missing or wrong."""
    faults, notes = [], []
    if unexcused := [one for one in lost if cut is None or one.began > cut.before]:
        faults.append(f"lost without a power cut: {names(unexcused)}")
    elif cut and lost:
        first = min(lost, key=lambda one: one.ended)
        if later := survivors_after(first, kept, cut.after):
            faults.append(f"not from one instant: {first.name} is lost, but not {names(later)}")
        if span(lost) > LOSS_SECONDS_MAX:
            faults.append(f"lost {span(lost):.0f} s of writes, more than the accepted loss")
    for one in damaged:
        if one.kind == "repository" and _was_in_progress(one, kept, cut):
            # Gitea stores the row before the files, so a crash of a single host has the same result.
            notes.append(f"{one.name} cannot be cloned: the data is from during its creation")
        else:
            faults.append(f"{one.name} is listed, but its files are missing or wrong")
    return Verdict(lost, faults, notes)


def _was_in_progress(write: Write, kept: list[Write], cut: PowerCut | None) -> bool:
    if not write.is_acknowledged:
        return True
    return (
        cut is not None and write.began < cut.before and not survivors_after(write, kept, cut.after)
    )


def names(writes: list[Write]) -> str:
    shown = ", ".join(one.name for one in writes[:5])
    return shown if len(writes) <= 5 else f"{shown} and {len(writes) - 5} more"
