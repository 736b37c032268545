"""Reads several volumes at one instant, in rounds: a round is one pass over each of them."""

from collections.abc import Iterator, Mapping

from worker.volumes.change_times import next_tick
from worker.volumes.transfer.freeze_sender import FreezeSender


class Rounds:
    """What the helpers of a sync and of a clone have in common. Each step raises as ``Sender.run_pass`` does."""

    def __init__(self, paths: Mapping[str, str], senders: Mapping[str, FreezeSender]) -> None:
        self._paths, self._senders = paths, senders
        self._with_rings: list[str] = []
        self._digests: dict[str, bytes] = {}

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

    def _round(self) -> Iterator[tuple[str, FreezeSender]]:
        """Yields each volume when its pass is to begin."""
        yield from self._senders.items()

    def _run_round(self, *, is_final: bool) -> None:
        self._digests = {name: one.run_pass(is_final=is_final) for name, one in self._round()}

    def _run_frozen_round(self) -> None:
        if not self._with_rings:
            self._capture(next_tick())
            return
        from worker.volumes import linked_requests  # noqa: PLC0415 - few containers may use io_uring

        drained_ns = linked_requests.drain(self._with_rings)
        self._capture(drained_ns)
        linked_requests.check_none_started(self._with_rings, drained_ns)

    def _capture(self, frozen_ns: int) -> None:
        for _, sender in self._round():
            sender.run_frozen_pass(frozen_ns)

    def _run_thawed_round(self) -> None:
        self._digests = {name: one.run_thawed_pass() for name, one in self._round()}
