"""Slots: the numbered backends that nftables distributes new connections over."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from common.network.data_path import stand_in_text

_STICKY_SEED = "0x7377726d"
"""Any; the same on all nodes and after a restart."""


class Nearby(NamedTuple):
    """The tasks that this node prefers, until so many requests or connections are open."""

    addresses: frozenset[str] = frozenset()
    requests_max: int = 0
    connections_max: int = 0

    def stand_ins(self) -> set[str]:
        """Where the host reaches them on the ingress network."""
        return {stand_in_text(address) for address in self.addresses if ":" not in address}


class Slots:
    """One slot for each backend, numbered from 0. Adding or removing a backend moves at most one other backend."""

    def __init__(self) -> None:
        self._backends: list[str] = []
        self._slots: dict[str, int] = {}

    def __len__(self) -> int:
        return len(self._backends)

    def __iter__(self) -> Iterator[str]:
        return iter(self._backends)

    def get(self, slot: int) -> str | None:
        """The backend of a slot; None if there is no such slot."""
        return self._backends[slot] if slot < len(self._backends) else None

    def add(self, backend: str) -> int:
        """Appends a backend and returns its slot."""
        self._slots[backend] = len(self._backends)
        self._backends.append(backend)
        return self._slots[backend]

    def remove(self, backend: str) -> int:
        """Removes a backend and returns its slot, which the last backend takes over."""
        slot, last = self._slots.pop(backend), self._backends.pop()
        if last != backend:
            self._backends[slot], self._slots[last] = last, slot
        return slot


def chosen_slot(ip: str, count: int, *, is_sticky: bool) -> str:
    """The expression: slots in turns, or by the client's address; ``ip`` is "ip" or "ip6"."""
    if is_sticky and count > 1:  # A hash by one slot alone is refused by the kernel.
        return f"jhash {ip} saddr mod {count} seed {_STICKY_SEED}"
    return f"numgen inc mod {count}"


def dnat_to(ip: str, targets: Sequence[str], *, is_sticky: bool = False) -> str:
    """The statement that distributes connections over these targets."""
    slots = ", ".join(f"{slot} : {target}" for slot, target in enumerate(targets))
    return f"dnat {ip} to {chosen_slot(ip, len(targets), is_sticky=is_sticky)} map {{ {slots} }}"
