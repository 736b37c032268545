"""Finds the names and ids of the objects that requests refer to."""

import json
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from common.cache import BoundedCache
from common.errors import SwarmdError
from common.model.access import Credential
from common.model.clone import Clone
from common.model.node import Node, node_name
from common.model.stack import Release
from common.model.task import Task, task_name
from common.model.volume import VolumeMove
from manager.store.kinds import StoredObject
from manager.store.state import State

BODY_BYTES_MAX: Final = 64 * 1024
"""A larger body is not searched for a name."""
EXECS_MAX: Final = 256
_USER_INFO: Final = re.compile(r"[^/@,]*@(?!sha\d+:)")
_CREATED_ID: Final = re.compile(rb'\{"I[Dd]":"([\w:]{1,80})"')
_FINDERS: Final[dict[str, Callable[[State, str], StoredObject | None]]] = {
    "service": State.find_service,
    "secret": State.find_secret,
    "config": State.find_config,
    "network": State.find_network,
    "node": State.find_node,
    "task": State.find_task,
    "release": lambda state, key: state.releases.get(key),
    "clone": lambda state, key: state.clones.get(key),
    "volume-move": lambda state, key: state.moves.get(key),
    "credential": lambda state, key: state.credentials.get(key),
}
Named = tuple[str, str]
"""A name and an id."""


class Names:
    """``find_local`` finds a container or network of this node by type and reference."""

    def __init__(self, find_local: Callable[[str, str], Named | None]) -> None:
        self._find_local = find_local
        self._execs = BoundedCache[str, tuple[Named, str]](EXECS_MAX)

    def find(self, state: State | None, kind: str, reference: str, node_id: str) -> Named | None:
        """The object of a type; ``node_id`` is the node that the request is forwarded to, if any."""
        with suppress(SwarmdError):  # the handler reports a reference that is unknown or ambiguous
            if (
                state is not None
                and kind in _FINDERS
                and (item := _FINDERS[kind](state, reference))
            ):
                return name_of(item), item.id
        if not node_id:
            with suppress(SwarmdError):
                return self._find_local(kind, reference)
        elif state is not None and kind == "container":
            for task in state.tasks_of_node(node_id):
                status = task.status.container_status
                if status is not None and status.container_id.startswith(reference):
                    return task_name(task), status.container_id
        return None

    def add_exec(self, exec_id: str, container: Named, detail: str) -> None:
        """Remembers an exec instance: the request that starts it names only its id."""
        self._execs[exec_id] = container, detail

    def exec(self, exec_id: str) -> tuple[Named, str] | None:
        """The container and the detail of a recent exec instance."""
        return self._execs.get(exec_id)


def name_of(item: StoredObject) -> str:
    """What users call a stored object; "" if it has no name."""
    match item:
        case Node():
            return node_name(item)
        case Task():
            return task_name(item)
        case Release():
            return item.stack
        case VolumeMove():
            return ",".join(item.volumes)
        case Credential():
            return item.name
        case _:
            return str(getattr(getattr(item, "spec", item), "name", ""))


def clone_detail(clone: Clone) -> str:
    """Where the data of a stack has gone."""
    backup = f" backup={clone.backup_id}" if clone.backup_id else ""
    outbound = " allow-outbound" if clone.allows_outbound else ""
    return f"{'rehearsal' if clone.rehearsal else 'name'}={clone.name}{backup}{outbound}"


def without_user_info(image: str) -> str:
    """An image reference without the ``user:password@`` of a mistyped one."""
    return _USER_INFO.sub("", image[:1024]) if "@" in image else image


def created_id(response: bytes) -> str:
    """The id in the response to a create request."""
    found = _CREATED_ID.match(response)
    return found[1].decode() if found else ""


def name_in(body: bytes | bytearray) -> str:
    """The ``Name`` in the body of a create request."""
    name = _member(body, "name")
    return name if isinstance(name, str) else ""


def program_in(body: bytes | bytearray) -> str:
    """The program of an exec, without arguments, also if a client has put them into the same string."""
    command = _member(body, "cmd")
    first = command[0] if isinstance(command, list) and command else command
    return re.split(r"[\s=]", first.lstrip(), maxsplit=1)[0] if isinstance(first, str) else ""


def _member(body: bytes | bytearray, key: str) -> object:
    try:
        fields = json.loads(body) if 0 < len(body) <= BODY_BYTES_MAX else None
    except (ValueError, RecursionError):
        return None
    if not isinstance(fields, dict):
        return None
    return {name.lower(): value for name, value in fields.items()}.get(key)
