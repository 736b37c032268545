"""The local half of the Docker Engine API."""

from worker.api.endpoints import NodeParts, routes

__all__ = ["NodeParts", "routes"]
