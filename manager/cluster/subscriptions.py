"""Subscriptions of consumers to keys, indexed both ways. Pure."""

from collections.abc import Iterable, Iterator
from typing import Generic, TypeVar

Subscriber = TypeVar("Subscriber")


class Subscriptions(Generic[Subscriber]):
    """The keys that each subscriber wants to hear of."""

    def __init__(self) -> None:
        self._of: dict[Subscriber, frozenset[str]] = {}
        self._in: dict[str, dict[Subscriber, None]] = {}  # ordered sets

    def change(self, subscriber: Subscriber, keys: frozenset[str]) -> None:
        """Replaces the subscriptions of ``subscriber``."""
        before = self._of.pop(subscriber, frozenset())
        if keys:
            self._of[subscriber] = keys
        for key in before - keys:
            subscribers = self._in[key]
            del subscribers[subscriber]
            if not subscribers:
                del self._in[key]
        for key in keys - before:
            self._in.setdefault(key, {})[subscriber] = None

    def in_any(self, keys: Iterable[str]) -> Iterator[Subscriber]:
        """The subscribers of any of these keys, each once."""
        yield from dict.fromkeys(one for each in keys for one in self._in.get(each, ()))
