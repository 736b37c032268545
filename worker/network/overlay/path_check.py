"""Without I/O: probes every other node until it has answered, before traffic moves to another transport."""

import os
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final

from worker.network.overlay.reachability import ANSWER, HEADER_BYTES, REQUEST

PROBES_PER_STEP_MAX: Final = 64


class PathCheck:
    """The check of one transport at one stage. Answers from before it began are no evidence."""

    def __init__(self) -> None:
        self.answered: set[str] = set()
        self._waiting: dict[bytes, tuple[str, int]] = {}
        """IDs and numbers of nodes by a random token, in the order of their next probes."""

    def follow(self, nodes: Mapping[str, int]) -> None:
        """Sets the numbers of the other nodes by ID."""
        tokens = {node: token for token, node in self._waiting.items()}
        self._waiting = {token: node for node, token in tokens.items() if node in nodes.items()}
        for node in nodes.items():
            if node not in tokens and node[0] not in self.answered:
                self._waiting[os.urandom(HEADER_BYTES - len(REQUEST))] = node

    def step(self) -> Iterator[tuple[int, bytes]]:
        """Yields the next probes, each as a node number and a payload."""
        for token in list(islice(self._waiting, PROBES_PER_STEP_MAX)):
            _, number = self._waiting[token] = self._waiting.pop(token)
            yield number, REQUEST + token

    def receive(self, payload: bytes) -> None:
        """Takes in a frame."""
        if node := self._waiting.pop(payload[:HEADER_BYTES].removeprefix(ANSWER), None):
            self.answered.add(node[0])
