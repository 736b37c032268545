"""What ``GET /info`` says about the swarm, requested at most once and only if it is needed."""

from collections.abc import Sequence
from functools import cached_property
from typing import Any

from cli.swarmctl.client import Client


class SwarmInfo:
    """For one command. A failed request is repeated at the next use."""

    def __init__(self, client: Client) -> None:
        self._client = client

    @cached_property
    def fields(self) -> dict[str, Any]:
        """``Swarm`` of the response. Only a manager has ``Cluster`` in it."""
        return self._client.get("/info").get("Swarm") or {}

    def features(self) -> Sequence[str]:
        """The enabled features; none if the daemon is not a manager."""
        return (self.fields.get("Cluster") or {}).get("SwarmdFeatures") or ()
