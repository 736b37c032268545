"""What the hosts and their swarm report. Every decision is made from these values. Pure."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from cli.swarmctl.cluster.hosts import Host

MANAGER: Final = "manager"
WORKER: Final = "worker"
MANAGER_PORT: Final = 2377
DATA_PATH_PORT: Final = 4789


@dataclass(frozen=True, slots=True, kw_only=True)
class Membership:
    """The ``Swarm`` part of a host's ``/info``."""

    state: str = "inactive"
    node_id: str = ""
    address: str = ""
    cluster_id: str = ""
    """Only managers report it."""
    node_count: int = 0
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The output of ``remote/facts.sh``, the host's clock and its membership."""

    hostname: str
    system: str = "Linux"
    kernel: str = ""
    kernel_problem: str = ""
    ssh_address: str = ""
    has_systemd: bool = True
    missing_tools: str = ""
    """Programs that are needed before the installer can run."""
    firewall: str = ""
    """``ufw`` or ``firewalld``, if active."""
    share_port: int = 7946
    free_bytes: Mapping[str, int] = field(default_factory=dict)
    """By directory."""
    python: str = ""
    """The path of any Python 3, which may be too old for swarmd."""
    python_version: tuple[int, ...] = ()
    has_usable_python: bool = True
    package_manager: str = ""
    install_command: str = ""
    missing_packages: str = ""
    has_haproxy: bool = True
    has_restic: bool = True
    wireguard: str = "kernel"
    """``kernel``, ``program``, or empty."""
    release: str = ""
    """The directory of the installed release, such as ``0.2.0-20260101120000``."""
    digest: str = ""
    """Of that release; empty if ``install.sh`` was run by hand."""
    daemon: str = ""
    """The command line of the running swarmd."""
    has_swarm_data: bool = False
    clock: tuple[float, float] = (0.0, 0.0)
    """The smallest and largest possible offset from swarmctl's clock, in seconds."""
    membership: Membership = Membership()

    @property
    def version(self) -> str:
        """The version of the installed release."""
        return self.release.rpartition("-")[0]

    def runs(self, digest: str) -> bool:
        """Whether this release is installed, and the running swarmd was started from it."""
        return self.digest == digest and f"/releases/{self.release}/" in self.daemon


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """A node as a manager lists it."""

    id: str
    hostname: str
    role: str
    address: str = ""
    version: str = ""
    is_ready: bool = True
    availability: str = "active"
    labels: Mapping[str, str] = field(default_factory=dict)
    manager_address: str = ""
    """Empty unless it is a member of the Raft group."""
    is_reachable: bool = False
    is_leader: bool = False

    @property
    def is_active(self) -> bool:
        """Whether it gets new tasks."""
        return self.availability == "active"


@dataclass(frozen=True, slots=True, kw_only=True)
class Swarm:
    """A swarm as one of its managers reports it. It holds no token or key."""

    id: str
    nodes: Mapping[str, Node]
    data_path_port: int = DATA_PATH_PORT
    is_autolocked: bool = False
    is_encrypted: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """A host that has been inspected."""

    host: Host
    facts: Facts
    role: str = ""
    """The role that it is to have; empty for a host that must already be a node."""

    @property
    def name(self) -> str:
        """Its name in messages."""
        return self.host.destination

    @property
    def node_id(self) -> str:
        """Empty if it is in no swarm."""
        return self.facts.membership.node_id

    @property
    def is_new(self) -> bool:
        """Whether it has yet to join."""
        return bool(self.role) and self.facts.membership.state == "inactive"

    @property
    def address(self) -> str:
        """The address at which other nodes reach it."""
        return self.facts.membership.address or self.host.advertise_addr or self.facts.ssh_address


def numbers(version: str) -> tuple[int, ...]:
    """The leading numbers of a version: (6, 1, 0) for ``6.1.0-18-amd64``."""
    found = re.match(r"[0-9]+(\.[0-9]+)*", version)
    return tuple(map(int, found[0].split("."))) if found else ()


def read_facts(output: str) -> Facts:
    """Parses the output of ``remote/facts.sh``; other lines, as from a login script, are ignored.

    Raises:
        ValueError: it is incomplete or invalid.
    """
    values = dict(line.partition("=")[::2] for line in output.splitlines())
    if values.get("complete") != "yes":
        raise ValueError("the output is incomplete")
    texts = (
        "hostname system kernel kernel_problem firewall python package_manager install_command "
        "missing_packages missing_tools release digest daemon wireguard"
    )
    fields: dict[str, Any] = {key: values.get(key, "") for key in texts.split()}
    switches = "has_systemd has_usable_python has_haproxy has_restic has_swarm_data"
    fields |= {key: bool(values.get(key)) for key in switches.split()}
    return Facts(
        **fields,
        ssh_address=values.get("ssh_address", "").removeprefix("::ffff:"),
        share_port=int(values.get("share_port", "")),
        python_version=numbers(values.get("python_version", "")),
        free_bytes={
            "/opt/swarmd": int(values.get("free_kib_programs", "")) * 1024,
            values.get("data_root", ""): int(values.get("free_kib_data", "")) * 1024,
        },
    )


def read_membership(info: Mapping[str, Any]) -> Membership:
    """From the response of ``GET /info``."""
    swarm = info["Swarm"]
    return Membership(
        state=swarm["LocalNodeState"],
        node_id=swarm["NodeID"],
        address=swarm["NodeAddr"],
        cluster_id=(swarm.get("Cluster") or {}).get("ID", ""),
        node_count=swarm.get("Nodes", 0),
        error=swarm["Error"],
    )


def read_swarm(swarm: Mapping[str, Any], nodes: list[Mapping[str, Any]]) -> Swarm:
    """From the responses of ``GET /swarm`` and ``GET /nodes``."""
    return Swarm(
        id=swarm["ID"],
        nodes={node["ID"]: _read_node(node) for node in nodes},
        data_path_port=swarm.get("DataPathPort") or DATA_PATH_PORT,
        is_autolocked=bool(swarm["Spec"].get("EncryptionConfig", {}).get("AutoLockManagers")),
        is_encrypted=bool(swarm.get("SwarmdEncryptTraffic")),
    )


def _read_node(node: Mapping[str, Any]) -> Node:
    description, manager = node["Description"], node.get("ManagerStatus") or {}
    return Node(
        id=node["ID"],
        hostname=description.get("Hostname") or node["ID"],
        role=node["Spec"]["Role"],
        address=node["Status"].get("Addr", ""),
        version=description.get("Engine", {}).get("EngineVersion", ""),
        is_ready=node["Status"]["State"] == "ready",
        availability=node["Spec"]["Availability"],
        labels=node["Spec"].get("Labels") or {},
        manager_address=manager.get("Addr", ""),
        is_reachable=manager.get("Reachability") == "reachable",
        is_leader=bool(manager.get("Leader")),
    )
