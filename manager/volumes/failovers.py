"""What a failover means for the services around it. ``manager.data.standbys.failover`` decides on it."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from common.model.service import Service
from common.services.jobs import is_one_off
from common.services.service_volumes import NamedVolume, follows_volumes
from common.services.standby_labels import accepted_loss_of, lease_of
from manager.cluster.reasons import Code, Reason
from manager.store.state import State
from manager.volumes.claims import live_users, tasks_mounting
from manager.volumes.groups import VolumeGroup
from manager.volumes.needs import needs_of_copy


def essential(group: VolumeGroup) -> VolumeGroup:
    """The group with only those users that a standby's node must be able to run.

    Readers and jobs follow the writers if they can. They count only if nothing else writes.
    """
    lasting = [one for one in group.users if not is_one_off(one.service)]
    writers = {
        one.service.id for one in lasting if one.volume.writes and one.service.job_status is None
    }
    users = (one for one in lasting if one.service.id in writers or not writers)
    return replace(group, users=tuple(users))


def arriving_groups(state: State) -> Iterator[tuple[str, VolumeGroup]]:
    """The groups that recoveries are taking from standbys, each with the id of the node that is to run its services."""
    for recovery in state.recoveries.values():
        for group in recovery.groups if recovery.is_active else ():
            if not group.standby_id or group.error:
                continue
            copies = tuple(
                replace(copy, users=one.users)
                for one in group.volumes
                if (copy := state.volumes.copy(one.name, recovery.node_id))
            )
            users = tuple(user for copy in copies for user in live_users(state, copy))
            yield group.target_id, VolumeGroup(node_id=recovery.node_id, copies=copies, users=users)


def quoting(
    state: State, code: Code, sentence: str, volumes: Iterable[str], services: Iterable[str] = ()
) -> Reason:
    """A reason that quotes a sentence about volumes and services. It may name any service that uses those volumes."""
    names, users = tuple(sorted(set(volumes))), set(services)
    for name in names:
        users.update(service.spec.name for service in state.volumes.services_mounting(name))
        for copy in state.volumes.named(name):
            users.update(user.service for user in copy.users)
            users.update(need.service.spec.name for need in needs_of_copy(state, copy))
            users.update(task.service_name for task in tasks_mounting(state, copy.node_id, (name,)))
    return Reason(code, quote=sentence, services=tuple(sorted(users)), volumes=names)


def unprepared_writer(service: Service, volume: NamedVolume) -> Reason | None:
    """Why the service prevents a failover of a volume that it mounts, if it does.

    It must have accepted the loss; or, if it does not follow the volume, be certain to stop. A job counts only
    while it runs.
    """
    if follows_volumes(service) and volume.is_pinned:
        code, value = Code.WRITER_WITHOUT_MAX_LOSS, accepted_loss_of(service)
    else:
        code, value = Code.WRITER_WITHOUT_LEASE, lease_of(service)
    if value is not None or not volume.writes or service.job_status is not None:
        return None
    return Reason(code, services=(service.spec.name,), volumes=(volume.name,))
