"""The Docker Engine API for swarm objects: services, tasks, nodes, networks, secrets, configs."""

from manager.api.endpoints import routes
from manager.api.events import tell_swarm_events

__all__ = ["routes", "tell_swarm_events"]
