"""Reads from the kernel whether a service is frozen."""

import contextlib
import json
from collections.abc import Callable

from integration.support.host import Host

THAWED = {"cgroup.freeze": "0\n", "freezer.state": "THAWED\n"}


def freeze_probe(host: Host, service: str) -> Callable[[], bool]:
    """A cheap test for the containers that the service has on the host now."""
    filters = json.dumps({"label": [f"com.docker.swarm.service.name={service}"]})
    files = [
        path
        for container in host.engine.get("/containers/json", filters=filters)
        for group in host.cgroups()
        for name in THAWED
        if (path := group / container["Id"] / name).exists()
    ]

    def is_frozen() -> bool:
        with contextlib.suppress(OSError):  # the container has ended
            return any(path.read_text() != THAWED[path.name] for path in files)
        return False

    return is_frozen
