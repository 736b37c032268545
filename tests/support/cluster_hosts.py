"""Hosts and swarms as ``swarmctl cluster`` sees them. Host N is ``root@hN`` at 10.0.0.N, and its node ID is ``nN``."""

from dataclasses import replace

from cli.swarmctl.cluster.facts import MANAGER, WORKER, Facts, Membership, Node, Swarm, Target
from cli.swarmctl.cluster.hosts import Host

RELEASE = "0.2.0-20260101000000"
DAEMON = f"/opt/swarmd/releases/{RELEASE}/bin/python /opt/swarmd/current/bin/swarmd"


def bare(number, role=MANAGER, *, advertise="", **changes) -> Target:
    """A host without swarmd that passes all checks."""
    facts = Facts(
        hostname=f"h{number}", kernel="6.1.0-18-amd64", ssh_address=f"10.0.0.{number}", python="/usr/bin/python3",
        python_version=(3, 11), package_manager="apt-get", free_bytes={"/opt/swarmd": 2**34},
    )  # fmt: skip
    return Target(
        host=Host(f"root@h{number}", advertise), facts=replace(facts, **changes), role=role
    )


def member(number, role="", *, cluster="", state="active", nodes=3, **changes) -> Target:
    """A host that is in a swarm; with ``cluster`` as a manager."""
    membership = Membership(
        state=state,
        node_id=f"n{number}",
        address=f"10.0.0.{number}",
        cluster_id=cluster,
        node_count=nodes,
    )
    installed = {"release": RELEASE, "daemon": DAEMON, "digest": "old", "has_swarm_data": True}
    return bare(number, role, **(installed | {"membership": membership} | changes))


def swarm_of(roles: str, **changes: dict) -> Swarm:
    """``L`` is the leader, ``M`` another manager and ``W`` a worker; ``changes`` are by node ID."""
    nodes = [
        Node(
            id=f"n{number}", hostname=f"h{number}", role=WORKER if letter == "W" else MANAGER, version="0.2.0",
            address=f"10.0.0.{number}", manager_address="" if letter == "W" else f"10.0.0.{number}:2377",
            is_reachable=letter != "W", is_leader=letter == "L",
        )
        for number, letter in enumerate(roles, 1)
    ]  # fmt: skip
    return Swarm(
        id="ours", nodes={node.id: replace(node, **changes.get(node.id, {})) for node in nodes}
    )
