"""The interface of links between members."""

from collections.abc import Callable, Mapping
from typing import Protocol

from manager.raft.transport.messages import Message

LINK_BUFFER_BYTES_MAX = 16 * 1024 * 1024
"""The send buffer of one link. Beyond it messages are dropped, and Raft repeats them."""


class Links(Protocol):
    """Sends and receives messages. Every method is called in the event loop and never blocks. Links keep the order.

    Messages may be lost, delayed, repeated or reordered: that costs time, but never safety.
    """

    def start(
        self, receive: Callable[[str, Message], None], changed: Callable[[str], None]
    ) -> None:
        """Calls ``receive(member_id, message)`` for each message from now on.

        ``changed(member_id)`` is called when a link comes up or breaks (``is_connected`` tells which).
        Neither is called from within a method of this class.
        """
        ...

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        """The members to dial: member id to ``host:port``. Links from other members are accepted regardless."""
        ...

    def send(self, member_id: str, message: Message) -> bool:
        """Sends a message; False: it was dropped, as there is no link or its buffer is full."""
        ...

    def is_connected(self, member_id: str) -> bool:
        """Whether the link to a member is up."""
        ...

    async def stop(self) -> None:
        """Closes all links."""
        ...
