"""Reads several volumes at one instant, in rounds: a round is one pass over each of them."""

from abc import ABC, abstractmethod
from collections.abc import Mapping

from worker.volumes.transfer.sender import Sender


class Rounds(ABC):
    """What the helpers of a sync and of a clone have in common. Each step raises as ``Sender.run_pass`` does."""

    def __init__(self, paths: Mapping[str, str], senders: Mapping[str, Sender]) -> None:
        self._paths, self._senders = paths, senders
        self._with_rings: list[str] = []

    def copy(self) -> bool:
        """Sends a round while the writers run; returns whether that has read the state of one instant.

        It has if no file changed between its read and its check, because all reads precede all checks.
        """
        self._run_round(is_final=False)
        if all(sender.is_unchanged() for sender in self._senders.values()):
            return True
        self._with_rings = [  # the freeze has no time to find out
            self._paths[name]
            for name, sender in self._senders.items()
            if sender.writes.writers().has_rings
        ]
        return False

    def _run_frozen_round(self) -> None:
        if not self._with_rings:
            self._run_round(is_final=True, is_frozen=True)
            return
        from worker.volumes import linked_requests  # noqa: PLC0415 - few containers may use io_uring

        drained_ns = linked_requests.drain(self._with_rings)
        self._run_round(is_final=True, is_frozen=True)
        linked_requests.check_none_started(self._with_rings, drained_ns)

    @abstractmethod
    def _run_round(self, *, is_final: bool, is_frozen: bool = False) -> None: ...
