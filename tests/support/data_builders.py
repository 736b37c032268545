"""Standbys, histories and nodes in a given condition, for decision tables. The data is on n1, and its standby on n2."""

from dataclasses import replace
from typing import Any

from common.features import GUARDS, PAIRS, PROTECTION, SUPPORTED
from common.model.cluster import Cluster
from common.model.history import History
from common.model.node import Node, NodeState, Role
from common.model.pair import Grantor, Pair, PairStatus, PairTerms
from common.model.protection import ServiceProtection
from common.model.service import JobStatus, ReplicatedJob, Service
from common.model.standby import Standby, StandbyProgress, StandbyVolume
from common.model.task import TaskLease
from common.model.volume import VolumeCopy, VolumeUser
from tests.support.builders import node
from tests.support.volume_builders import TRACKING, copy, new_node

HISTORY = History(id="h")
PROTECTED = ServiceProtection(
    stack="shop", standby_seconds=10, max_loss_seconds=300, lease_seconds=20
)
_RELEASE_3 = tuple(name for name in SUPPORTED if name not in (PROTECTION, GUARDS, PAIRS))
OLD_MANAGERS = replace(TRACKING, features=_RELEASE_3)
WITHOUT_PAIRS = tuple(name for name in SUPPORTED if name != PAIRS)
GRANTOR = Grantor(standby_id="s", pair_id="p")
GRANTED = TaskLease(seconds=20, certain_seconds=20, number=2, grantor=GRANTOR)


def old_node(name: str, **fields: Any) -> Node:
    """A node of release 0.3.0."""
    return node(name, features=_RELEASE_3, **fields)


def down(name: str, **fields: Any) -> Node:
    return new_node(name, state=NodeState.DOWN, **fields)


def disconnected(name: str) -> Node:
    return new_node(name, state=NodeState.DISCONNECTED)


def rollback(at: float) -> Cluster:
    return replace(TRACKING, rolled_back_at=at)


def data(node_id: str, *users: VolumeUser, **fields: Any) -> VolumeCopy:
    """A copy that belongs to ``HISTORY``."""
    return copy(node_id, *users, **{"history": HISTORY, **fields})


def reported(volume: VolumeCopy, **facts: Any) -> VolumeCopy:
    return replace(volume, facts=replace(volume.facts, **facts))


def labelled(service: Service, labels: dict[str, str]) -> Service:
    return replace(service, spec=replace(service.spec, labels={**service.spec.labels, **labels}))


def standby(*names: str, history: History = HISTORY, **fields: Any) -> Standby:
    """A complete standby, by default of the volume "data" at the time 800."""
    volumes = (
        StandbyVolume(name=name, history=history, created_at=1.0) for name in names or ("data",)
    )
    complete = Standby(
        id="s",
        version=1,
        volumes=tuple(volumes),
        source_id="n1",
        target_id="n2",
        target=StandbyProgress(has_data=True),
        data_at=800.0,
    )
    return replace(complete, **fields)


def pair(interval: float = 10, **status: Any) -> Pair:
    """The pair "p", by default with a link."""
    terms = PairTerms(id="p", interval_seconds=interval)
    return Pair(terms=terms, status=PairStatus(**{"is_linked": True, **status}))


REVOKED, FENCED = pair().revoked(), pair(fenced_id="p").revoked()


def protected(service: Service, **fields: Any) -> Service:
    return replace(service, protection=replace(PROTECTED, **fields))


def as_job(service: Service) -> Service:
    spec = replace(service.spec, mode=ReplicatedJob())
    return replace(service, spec=spec, job_status=JobStatus())


def as_manager(member: Node) -> Node:
    return replace(member, spec=replace(member.spec, role=Role.MANAGER))
