"""What each agent is sent about the standbys of which it is the source or the target."""

from dataclasses import replace

from common.model.node import share_address
from common.model.pair import PairTerms
from common.model.standby import Standby
from common.protocol.volume_messages import AssignedActivation, AssignedStandby
from manager.store.state import State
from manager.volumes.assignments import images_of, tasks_of_standby
from manager.volumes.deletion import judge
from manager.volumes.standbys import is_used_by_recovery


def standby_assignments(state: State, node_id: str) -> tuple[AssignedStandby, ...]:
    """Only the target gets the images, with their registry credentials."""
    sent = (standby for standby in state.standbys_by_source.of(node_id) if not standby.is_local)
    standbys = (*sent, *state.standbys_by_target.of(node_id))
    return tuple(
        _deleting(state, one)
        if one.is_deleting
        else _assigned(state, one, is_target=one.target_id == node_id)
        for one in sorted(standbys, key=lambda one: one.id)
    )


def _deleting(state: State, standby: Standby) -> AssignedStandby:
    """The order to delete it; without a confirmation, a standby that has no source and stays as it is."""
    confirmation = judge(state, standby)
    volumes = () if confirmation.may_delete else standby.deleting
    return AssignedStandby(
        id=standby.id,
        volumes={volume.name: volume.created_at for volume in volumes},
        source_id="",
        target_id=standby.target_id,
        empty_volumes=confirmation.empty,
        point_terms=standby.point_terms,
        pair=_terms(standby),
    )


def _assigned(state: State, standby: Standby, *, is_target: bool) -> AssignedStandby:
    source = state.nodes.get(standby.source_id)
    address = "" if source is None else share_address(source)
    return AssignedStandby(
        id=standby.id,
        volumes={one.name: one.created_at for one in (*standby.volumes, *standby.joining)},
        source_id=standby.source_id,
        target_id=standby.target_id,
        source_address="local" if standby.is_local else address,  # without one it would be relayed
        sync_id=standby.sync_id,
        images=images_of(tasks_of_standby(state, standby))
        if is_target and not standby.is_local
        else (),
        activation=_activation(state, standby) if is_target else None,
        has_last_writes=standby.has_last_writes and (standby.is_local or not is_target),
        joining=tuple(one.name for one in standby.joining),
        pair=_terms(standby),
        point_terms=standby.point_terms,
        rewind=standby.rewind,
    )


def _terms(standby: Standby) -> PairTerms | None:
    if standby.pair is None:
        return None
    has_ended = standby.activation or standby.is_deleting or standby.rewind
    return replace(standby.pair.terms, interval_seconds=0.0) if has_ended else standby.pair.terms


def _activation(state: State, standby: Standby) -> AssignedActivation | None:
    """A target that was away must not find the order of a recovery that has failed since."""
    activation = standby.activation
    if activation is None or not is_used_by_recovery(state, standby):
        return None
    keeps_as = {name: one.keeps_as for name, one in activation.replaced.items()}
    return AssignedActivation(id=activation.id, keeps_as=keeps_as)
