"""The Docker Engine API for swarm objects: services, tasks, nodes, networks, secrets, configs."""

from manager.api.endpoints import endpoint_table
from manager.api.events import tell_swarm_events

__all__ = ["endpoint_table", "tell_swarm_events"]
