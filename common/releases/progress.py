"""The input and the result of ``next_writes``."""

from collections.abc import Container, Mapping, Sequence
from collections.abc import Set as AbstractSet
from enum import Enum, auto
from typing import Final, NamedTuple

from common.releases.footprint import Footprint
from common.services.depends_on import Dependency

SUBMISSION_BYTES_MAX: Final = 1024 * 1024
"""The size of all specs that the leader accepts for one release. They must fit into a log entry."""


class Stage(Enum):
    """How much of a service's change is stored."""

    NONE = auto()
    CONSTRAINTS = auto()
    """Only its placement constraints, so that services which share a volume move together."""
    WITH_OLD_ROUTES = auto()
    """Its new spec, with the routes that it cannot give up yet."""
    COMPLETE = auto()


class ServiceChange(NamedTuple):
    """One service of a release. It is created if ``old`` does not exist, and removed if ``new`` does not."""

    name: str
    old: Footprint
    """Its ports include those that an unfinished update still reserves."""
    new: Footprint
    stage: Stage = Stage.NONE
    is_check: bool = False
    """It is written when all other services have converged."""
    keeps_tasks: bool = False
    """The change replaces no task."""
    can_keep_routes: bool = False
    """Its new tasks could serve the routes that it gives up."""
    can_move_early: bool = True
    """Its constraints may be written before the rest."""

    @property
    def is_written(self) -> bool:
        """Whether its new tasks can start."""
        return self.stage in (Stage.WITH_OLD_ROUTES, Stage.COMPLETE)


class Progress(NamedTuple):
    """What is known of the services, by name. The default is that nothing runs, as in a plan."""

    is_leader: bool = False
    """The leader writes: several services can change in one entry, and two can have the same route."""
    is_rollback: bool = False
    is_detached: bool = False
    """Neither this nor a rollback waits for dependencies: the orchestrator holds their tasks back."""
    active: Container[str] = ()
    """They have tasks, or get them with the next request."""
    owners: Mapping[str, str] = {}
    """The service that gets the requests of each route."""
    converged: Container[str] = ()
    serving: Container[str] = ()
    """They can take over a route."""
    failed: AbstractSet[str] = frozenset()
    unmet: Container[Dependency] = ()
    needs_room_of: Mapping[str, Sequence[str]] = {}
    """For each service with a task that fits on no node, those whose reservations are in its way."""
    may_remove: bool = True


class Writes(NamedTuple):
    """What to write now, and what the rest waits for."""

    stages: Mapping[str, Stage]
    """In the order in which they are written."""
    waiting: Mapping[str, Sequence[str]]
    """The services that are incomplete after these writes, each with those that it waits for."""
    owners: Mapping[str, str]
    """For each route that moves, the service that is to get its requests after these writes."""
    predecessors: Mapping[str, Sequence[str]]
    """The services whose tasks must not start before those of other services have stopped."""
    is_submitted: bool
    """Only handovers of routes and removals are left."""
    is_stuck: bool
    """Nothing is written now, and the rest waits for a service that has failed."""
