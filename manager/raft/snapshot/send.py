"""Sends snapshots to followers in parts, with flow control; continues after a broken link."""

from collections.abc import Collection
from dataclasses import dataclass

from manager.raft.io_thread import IoThread
from manager.raft.state import Member, SafetyViolationError
from manager.raft.storage.snapshot_file import SnapshotMeta, SnapshotReader
from manager.raft.storage.snapshots import SnapshotGoneError, Snapshots
from manager.raft.transport.messages import SnapshotOffer, SnapshotPart, SnapshotWanted


@dataclass(slots=True)
class _Feed:
    """A snapshot being sent to one follower."""

    meta: SnapshotMeta
    reader: SnapshotReader | None = None
    wanted: int | None = None
    """The next part that the follower lacks; None: not known yet."""
    next: int = 0
    """The next part to send."""
    moved_at: float = 0.0
    """The time of the last progress or retransmission."""
    reads: bool = False


class SnapshotSender:
    """The snapshots being sent."""

    def __init__(self, member: Member, snapshots: Snapshots, io_thread: IoThread) -> None:
        self._member, self._deps = member, member.deps
        self._snapshots, self._io_thread = snapshots, io_thread
        self._feeds: dict[str, _Feed] = {}

    def feed(self, peer: str, reads_round: int, *, offers: bool) -> None:
        """Sends the next parts; ``offers`` repeats the offer, too."""
        feed = self._feeds.get(peer)
        if feed is None:
            meta = self._snapshots.latest
            if meta is None:
                raise SafetyViolationError("the log was compacted, and there is no snapshot")
            feed = self._feeds[peer] = _Feed(meta)
            offers = True
        if offers:
            self._offer(peer, feed, reads_round)
        self._send_next(peer, feed)

    def on_wanted(self, peer: str, wanted: SnapshotWanted) -> None:
        """Handles a request for the parts from one on."""
        feed = self._feeds.get(peer)
        if feed is None or wanted.index != feed.meta.index:
            return
        now = self._deps.clock.monotonic()
        stall_ends = feed.moved_at + self._deps.settings.snapshot_stall_seconds
        if feed.wanted is None or wanted.part > feed.wanted:
            feed.wanted, feed.moved_at = wanted.part, now
            feed.next = max(feed.next, wanted.part)
        elif now >= stall_ends:  # the parts in flight were lost, or the follower has begun anew
            feed.wanted = feed.next = wanted.part
            feed.moved_at = now
        self._send_next(peer, feed)

    def is_done(self, peer: str, match: int) -> bool:
        """Whether a follower with everything up to ``match`` no longer needs the snapshot."""
        feed = self._feeds.get(peer)
        if feed is not None and match < feed.meta.index:
            return False
        self._drop(peer)
        return True

    def link_changed(self, peer: str) -> None:
        """Parts in flight are lost; the follower will request them again."""
        feed = self._feeds.get(peer)
        if feed is not None:
            feed.wanted, feed.next = None, 0

    def keep_only_peers(self, peers: Collection[str]) -> None:
        """Drops all transfers to other peers."""
        for gone in [peer for peer in self._feeds if peer not in peers]:
            self._drop(gone)

    def _offer(self, peer: str, feed: _Feed, reads_round: int) -> None:
        meta = feed.meta
        self._deps.links.send(
            peer,
            SnapshotOffer(
                term=self._member.term,
                index=meta.index,
                index_term=meta.term,
                parts=meta.parts,
                size_bytes=meta.size_bytes,
                digest=meta.digest,
                configuration=meta.configuration,
                round=reads_round,
            ),
        )

    def _send_next(self, peer: str, feed: _Feed) -> None:
        if feed.reads or feed.wanted is None or feed.next >= feed.meta.parts:
            return
        if feed.next - feed.wanted >= self._deps.settings.snapshot_parts_in_flight:
            return
        feed.reads = True
        number = feed.next
        self._io_thread.do(
            "cannot read a snapshot",
            lambda: self._read(feed, number),
            lambda data: self._send(peer, feed, number, data),
            lambda error: self._cannot_read(peer, feed, error),
        )

    def _cannot_read(self, peer: str, feed: _Feed, error: BaseException) -> None:
        if not isinstance(error, SnapshotGoneError):
            self._io_thread.broke("cannot read a snapshot", error)
        elif self._feeds.get(peer) is feed:
            del self._feeds[peer]  # replaced by a newer snapshot before it was opened

    def _read(self, feed: _Feed, number: int) -> bytes:
        """Runs in the I/O thread."""
        if feed.reader is None:
            feed.reader = self._snapshots.open(feed.meta)
        return feed.reader.part(number)

    def _send(self, peer: str, feed: _Feed, number: int, data: bytes) -> None:
        feed.reads = False
        if self._feeds.get(peer) is not feed:
            self._close(feed)
            return
        if number != feed.next:  # the follower has requested another part meanwhile
            self._send_next(peer, feed)
            return
        part = SnapshotPart(term=self._member.term, index=feed.meta.index, number=number, data=data)
        if self._deps.links.send(peer, part):
            feed.next = number + 1
            self._send_next(peer, feed)

    def _drop(self, peer: str) -> None:
        feed = self._feeds.pop(peer, None)
        if feed is not None and not feed.reads:
            self._close(feed)

    def _close(self, feed: _Feed) -> None:
        if feed.reader is not None:
            reader, feed.reader = feed.reader, None
            self._io_thread.do("cannot close a snapshot", reader.close, lambda _none: None)
