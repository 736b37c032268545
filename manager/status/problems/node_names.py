"""What to call a node in a sentence, and in a command that is safe to paste."""

import re
from collections import Counter
from typing import Final

from common.model.node import node_name
from manager.store.state import State
from manager.volumes.claims import host_of

_PLAIN_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")


class NodeNames:
    """The names of the nodes, including removed ones that still have copies."""

    def __init__(self, state: State) -> None:
        self._names = {one.node_id: host_of(state, one) for one in state.copies.values()}
        self._names.update((one.id, node_name(one)) for one in state.nodes.values())
        hostnames = ((one.id, one.description.hostname) for one in state.nodes.values())
        self._counts = Counter(name for _, name in {*self._names.items(), *hostnames})

    def name(self, node_id: str) -> str:
        """For a sentence."""
        return self._names.get(node_id, node_id)

    def reference(self, node_id: str) -> str:
        """For a command. A node chooses its hostname, so this is the id unless the name is plain and unique."""
        name = self.name(node_id)
        is_clear = self._counts[name] == 1 and name not in self._names
        return name if is_clear and _PLAIN_NAME.fullmatch(name) else node_id
