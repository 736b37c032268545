"""Volume copies, services with volumes, and a state that tracks them."""

from dataclasses import replace
from typing import Any

from common.features import SUPPORTED
from common.model.cluster import Cluster
from common.model.container_spec import ContainerSpec
from common.model.node import Node
from common.model.service import Service
from common.model.volume import VolumeCopy, VolumeFacts, VolumeUser, copy_id
from manager.store.kinds import StoredObject
from manager.store.state import State
from tests.stories.volume_commands import mount_of
from tests.support.builders import node, service, state_of, template

DB = VolumeUser(service="db", slot=1)
TRACKING = Cluster(id="cluster", version=1, features=SUPPORTED, has_adopted_volumes=True)


def new_node(name: str, **fields: Any) -> Node:
    return node(name, features=SUPPORTED, **fields)


def mounting(*volumes: str, name: str = "db", replicas: int | None = 1, **fields: Any) -> Service:
    """``volumes`` are written as in stories."""
    container = ContainerSpec(image="db:1", mounts=tuple(map(mount_of, volumes)))
    return service(replicas, name=name, spec=replace(template(**fields), container_spec=container))


def copy(node_id: str, *users: VolumeUser, name: str = "data", **fields: Any) -> VolumeCopy:
    """A reported copy with data."""
    facts = VolumeFacts(name=name, created_at=1.0, has_data=True)
    return VolumeCopy(
        id=copy_id(name, node_id),
        version=1,
        name=name,
        node_id=node_id,
        users=users,
        **{"node_name": node_id, "facts": facts, "is_created": True, **fields},
    )


def tracking(*objects: StoredObject) -> State:
    """A state with the nodes n1 to n3; ``objects`` may replace them."""
    nodes = {name: new_node(name) for name in ("n1", "n2", "n3")}
    given = {item.id: item for item in objects}
    return state_of([TRACKING, *(nodes | given).values()])
