"""The local half of the Docker Engine API."""

from worker.api.endpoints import NodeParts, endpoint_table

__all__ = ["NodeParts", "endpoint_table"]
