"""The volumes that a restore cannot put in place without help."""

from collections.abc import Iterator

from manager.store.state import State
from manager.volumes.locks import is_locked
from manager.volumes.problems import VolumeProblem


def restore_problems(state: State) -> Iterator[VolumeProblem]:
    """One for each volume that keeps tasks waiting, and on which no node works."""
    for volume in state.volume_restores.values():
        if (
            volume.waits_for
            and (volume.is_blocked or not volume.node_id)
            and is_locked(state, volume)
            and not (volume.source and volume.source.clone)
        ):
            yield VolumeProblem(
                volume=volume.name,
                node_id=volume.lost_node_id or volume.node_id,
                kind="volume-not-restored",
                state="not restored",
                reason=volume.waits_for,
                services=volume.services,
            )
