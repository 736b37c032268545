"""Clones and rehearsals as JSON."""

from typing import Any

from common.model.clone import Clone, ClonePhase, Rehearsal
from manager.cluster.clock.display import shown_date
from manager.data.clones import transitions, volumes
from manager.dispatcher.assignments.blocked_endpoints import is_enforced
from manager.store.filtered import unfiltered
from manager.store.state import State

Json = dict[str, Any]


def render_clone(state: State, clone: Clone) -> Json:
    """A copy that has failed keeps that phase while it is removed."""
    progress = volumes.progress(unfiltered(state), clone)
    has_failed = bool(clone.error) and clone.rehearsal is None
    is_removing = transitions.is_being_removed(clone)
    return {
        "ID": clone.id,
        "Name": clone.name,
        "Source": clone.source,
        "SourceRelease": clone.source_release,
        "Phase": (ClonePhase.FAILED if has_failed else clone.phase).value,
        "Error": clone.error,
        "Kept": volumes.kept_text(unfiltered(state), clone) if is_removing else "",
        "AllowOutbound": clone.allows_outbound,
        "ReachesSource": clone.allows_outbound and not is_enforced(unfiltered(state), clone),
        "Backup": clone.backup_id,
        "DataAt": _time(clone.data_at),
        "CopiedFrom": clone.copied_from,
        "BytesDone": progress.bytes_done,
        "BytesTotal": progress.bytes_total,
        "ReleaseID": clone.release_id,
        "CreatedAt": shown_date(clone.created_at),
        "Author": clone.author,
        "Commit": clone.commit,
        "Rehearsal": clone.rehearsal and _rehearsal(clone, clone.rehearsal),
    }


def clones_of_stack(state: State, name: str) -> Json:
    """The fields of a stack: the clone that it is, and its rehearsals, oldest first."""
    clone = state.clone_named(name)
    others = sorted(state.clones_by_source.of(name), key=lambda one: one.created_at)
    return {
        "Clone": clone and render_clone(state, clone),
        "Rehearsals": [render_clone(state, one) for one in others if one.rehearsal],
    }


def _rehearsal(clone: Clone, rehearsal: Rehearsal) -> Json:
    return {
        "Outcome": rehearsal.outcome.value,
        "Reason": rehearsal.reason,
        "NeedsConfirmation": rehearsal.needs_confirmation,
        "Message": rehearsal.message,
        "Migrations": [
            {"Service": one.service, "Seconds": round(one.seconds, 3), "Check": one.is_check}
            for one in rehearsal.migrations
        ],
        "EndedAt": _time(rehearsal.ended_at),
        "ExpiresAt": _time(transitions.expires_at(clone)),
        "DeployedAs": rehearsal.deployed_as,
    }


def _time(moment: float) -> str | None:
    return shown_date(moment) if moment else None
