"""The ssh destinations of a cluster, saved on the user's machine so that later commands need no list of hosts."""

import json
import os
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from cli.swarmctl.cluster.hosts import parse_host
from cli.swarmctl.errors import failure, wrong_usage
from common.system.files import replace_durably

DEFAULT_NAME: Final = "default"
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")


@dataclass(frozen=True, slots=True)
class Inventory:
    """It contains no token or key."""

    name: str
    cluster_id: str = ""
    """Empty until the first manager has created the swarm."""
    hosts: dict[str, str] = field(default_factory=dict)
    """Node IDs by ssh destination; the ID is empty until the host has joined."""
    managers: tuple[str, ...] = ()
    """The destinations that are trusted to report the state of the swarm."""


def cluster_name(text: str) -> str:
    """Reads ``--name``."""
    if not _NAME.fullmatch(text):
        raise ValueError(f"invalid name {text!r}: use letters, digits, '_', '.' and '-'")
    return text


def directory() -> Path:
    """Where inventories and the snapshots of upgrades are kept."""
    return Path(
        os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "swarmctl", "clusters"
    )


def path_of(name: str) -> Path:
    """The file of a cluster."""
    return directory() / f"{name}.json"


def only_name() -> str:
    """The cluster that a command without ``--name`` is for."""
    names = sorted(path.stem for path in directory().glob("*.json"))
    if len(names) > 1:
        raise wrong_usage(
            f"there are several clusters ({', '.join(names)}): choose one with --name"
        )
    return names[0] if names else DEFAULT_NAME


def load(name: str) -> Inventory:
    """The saved inventory, or an empty one."""
    path = path_of(name)
    try:
        return _parse(name, path.read_bytes())
    except FileNotFoundError:
        return Inventory(name)
    except ValueError as error:
        raise failure(
            f"{path} is invalid ({error}): correct it, or remove it and name the hosts with --member"
        ) from None


def _parse(name: str, content: bytes) -> Inventory:
    match json.loads(content):
        case {"ClusterID": str(cluster_id), "Hosts": dict(saved), "Managers": list(listed)}:
            hosts = {parse_host(host).destination: str(node) for host, node in saved.items()}
            managers = (parse_host(str(host)).destination for host in listed)
            return Inventory(name, cluster_id, hosts, tuple(managers))
        case _:
            raise ValueError(
                'expected {"ClusterID": "ID", "Hosts": {"USER@HOST": "NODE-ID"}, "Managers": ["USER@HOST"]}'
            )


def save(inventory: Inventory) -> None:
    """Replaces the file atomically."""
    directory().mkdir(mode=0o700, parents=True, exist_ok=True)
    content = {
        "ClusterID": inventory.cluster_id,
        "Hosts": inventory.hosts,
        "Managers": inventory.managers,
    }
    text = json.dumps(content, indent=2)
    replace_durably(path_of(inventory.name), f"{text}\n".encode())
