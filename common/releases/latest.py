"""Finds the latest release of a stack. Pure."""

from collections.abc import Mapping
from typing import Protocol

from common.model.service import Outcome
from common.model.stack import Release, Stack


class Releases(Protocol):
    """The tables of stacks and releases."""

    @property
    def stacks(self) -> Mapping[str, Stack]:
        """By name."""
        ...

    @property
    def releases(self) -> Mapping[str, Release]:
        """By id."""
        ...


def latest_release(state: Releases, name: str) -> Release | None:
    """None for a stack that only Docker's clients have deployed, and outside of stacks."""
    stack = state.stacks.get(name) if name else None
    return state.releases.get(stack.release_ids[-1]) if stack and stack.release_ids else None


def pending_release(state: Releases, name: str) -> Release | None:
    """The release of a stack that has not ended."""
    release = latest_release(state, name)
    return release if release is not None and release.outcome is Outcome.PENDING else None
