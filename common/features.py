"""Features that nodes report and that the swarm enables once every manager supports them. Pure.

Names are stored as plain strings, so that a node can read the names of a later release.
"""

import re
from typing import Final

from common.model.cluster import Cluster
from common.model.node import Node

VOLUMES: Final = "volumes"
"""Managers read volume copies and moves in the log; agents report, protect and transfer volumes."""
ROLLOUTS: Final = "rollouts"
"""Managers keep revisions of services, releases of stacks and tags; agents run the digest of a task's revision."""
JOBS: Final = "jobs"
"""Managers run jobs, migrations, schedules and one-off commands; agents count the slots of a job from 0."""
ACCESS: Final = "access"
"""Managers store credentials and serve the API port; agents enforce the rights of forwarded requests."""
BACKUPS: Final = "backups"
"""Managers store backup settings, backups and restores; agents save and restore volumes with restic."""
METRICS: Final = "metrics"
"""Managers store the webhook and what it has announced; nodes report their resource usage."""
OUTCOMES: Final = "outcomes"
"""Managers store the failure history of services; agents report the last output of failed tasks."""
RECOVERY: Final = "recovery"
"""Managers store the histories of volumes, and recoveries; agents remember histories and set replaced data aside."""
ROUTES: Final = "routes"
"""Managers store host names and their certificates; agents run the proxy that serves routes."""
STANDBY: Final = "standby"
"""Managers store standbys, and fail over to them; agents copy volumes to standbys, and activate those."""
REQUESTS: Final = "requests"
"""Managers judge rollouts by responses, autoscale services and let them sleep; agents report their load."""
PROTECTION: Final = "protection"
"""Managers store read checks, planned stops, stops by the lease and standby settings; agents answer read checks."""
GUARDS: Final = "guards"
"""Managers store the owners of retained logs, and deletions of standbys; routers pass further identity headers."""
HOSTS: Final = "hosts"
"""Managers keep swarm time, and retire subnets of ingress; agents report their clocks, and measure paths."""
PAIRS: Final = "pairs"
"""Managers store pairs, and what a failover needs of a host; pairs sync and renew leases by themselves."""
RELEASES: Final = "releases"
"""Managers apply whole releases, and store settings by route and volume; agents wait for published ports."""
REWINDS: Final = "rewinds"
"""Managers store restore points and rewinds; agents keep restore points and local standbys, and rewind volumes."""
MESH: Final = "mesh"
"""Managers store how traffic travels, and sites; agents encrypt all traffic, relay it, and prefer nearby tasks."""

_SINCE: Final = {
    VOLUMES: (0, 2, 0),
    ROLLOUTS: (0, 2, 0),
    JOBS: (0, 2, 0),
    ACCESS: (0, 2, 0),
    BACKUPS: (0, 2, 0),
    METRICS: (0, 2, 0),
    OUTCOMES: (0, 3, 0),
    RECOVERY: (0, 3, 0),
    ROUTES: (0, 3, 0),
    STANDBY: (0, 3, 0),
    REQUESTS: (0, 3, 0),
    PROTECTION: (0, 4, 0),
    GUARDS: (0, 5, 0),
    HOSTS: (0, 5, 0),
    PAIRS: (0, 5, 0),
    RELEASES: (0, 5, 0),
    REWINDS: (0, 5, 0),
    MESH: (0, 5, 0),
}
"""The first release with each feature. No release removes one, so this also describes releases after this one."""
SUPPORTED: Final = tuple(_SINCE)
"""The features of this release."""


def reported_features(node: Node) -> tuple[str, ...]:
    """The features of the release that the node last reported.

    A 0.1.0 manager drops ``features`` from every node that it updates or writes to a snapshot, and the agent does not
    report them again until its next session. The version survives, and tells them.
    """
    if node.description.features:
        return node.description.features
    version = tuple(map(int, re.findall(r"[0-9]{1,9}", node.description.engine.engine_version)))
    return tuple(name for name, since in _SINCE.items() if since <= version)


def supports(node: Node, feature: str) -> bool:
    """Whether the release that the node last reported has the feature."""
    return feature in reported_features(node)


def is_enabled(cluster: Cluster | None, feature: str) -> bool:
    """Whether managers may write the log entries of the feature."""
    return cluster is not None and feature in cluster.features
