"""Which volumes of a lost node are recovered together, and from which moment."""

from collections.abc import Callable, Collection, Mapping, Sequence

from common.errors import ConflictError
from common.model.backup import Backup
from common.model.standby import Standby
from common.model.volume import VolumeUser
from common.text.wording import and_more, named
from manager.store.state import State
from manager.volumes.claims import CLAIMS_PER_TASK_MAX
from manager.volumes.groups import group_key_of
from manager.volumes.histories import history_of, is_same_copy
from manager.volumes.inventory import InBackup, InStandby, Inventory, Source
from manager.volumes.losses import Loss, unavailable_standby

Sources = Mapping[str, Source]
"""By the name of the volume; one that starts empty has no entry."""


def grouped(losses: Sequence[Loss]) -> list[list[Loss]]:
    """The losses that are connected by their slots, or by a standby, which can be activated only once.

    So are those of one group of a protected stack, if that gives them all from one instant and none older data.
    """
    by_key: dict[str, list[Loss]] = {}
    for part in _connected(losses, _links):
        for key in {key for loss in part for key in _group_keys(loss)}:
            by_key.setdefault(key, []).extend(part)
    keys = {key for key, together in by_key.items() if _have_one_instant(together)}
    return _connected(losses, lambda loss: [*_links(loss), *(_group_keys(loss) & keys)])


def _connected(
    losses: Sequence[Loss], links: Callable[[Loss], list[VolumeUser | str]]
) -> list[list[Loss]]:
    by_link: dict[VolumeUser | str, list[Loss]] = {}
    for loss in losses:
        for link in links(loss):
            by_link.setdefault(link, []).append(loss)
    groups, seen = [], set[str]()
    for first in losses:
        group, queue = [], [first]
        while queue:
            if (loss := queue.pop()).copy.name not in seen:
                seen.add(loss.copy.name)
                group.append(loss)
                queue += (other for link in links(loss) for other in by_link.pop(link, ()))
        if group:
            groups.append(sorted(group, key=lambda one: one.copy.name))
    return groups


def _links(loss: Loss) -> list[VolumeUser | str]:
    standbys = (one.standby.id for one in loss.sources if isinstance(one, InStandby))
    return [*(user.claim for user in loss.live_users), *standbys]


def _group_keys(loss: Loss) -> set[str]:
    return {group_key_of(user, loss.copy) for user in loss.live_users} - {""}


def _have_one_instant(losses: Sequence[Loss]) -> bool:
    """Volumes without a source start empty, on the node of the others."""
    return len({_moment(loss.sources[0]) for loss in losses if loss.sources}) <= 1


def in_standby(loss: Loss, standby: Standby) -> tuple[Source, ...]:
    """The volume in that standby."""
    found = (one for one in loss.sources if isinstance(one, InStandby))
    return tuple(one for one in found if one.standby.id == standby.id)


def standby_among(sources: Sources) -> Standby | None:
    """The standby from which a group comes."""
    return next((one.standby for one in sources.values() if isinstance(one, InStandby)), None)


def in_backup(inventory: Inventory, loss: Loss, backup: Backup) -> tuple[Source, ...]:
    """The volume in a backup that the user has chosen, which may be of an earlier history.

    A later history is that of the volume with which the services have continued after the loss.
    """
    copy, lost = loss.copy, history_of(loss.copy)
    others = (
        one
        for data in inventory.of(copy.name).histories.values()
        if lost is None or data.history.began_at <= lost.began_at
        for one in data.backups
        if is_same_copy(one.volume, copy.name, copy.node_id, loss.users)
    )
    found = (one for one in (*loss.sources, *others) if isinstance(one, InBackup))
    return tuple(one for one in found if one.backup.id == backup.id)[:1]


def check_sources(
    state: State, losses: Sequence[Loss], empty: Collection[str], backup: Backup | None
) -> None:
    """Raises ``ConflictError`` if a volume has no source, and the user has not accepted an empty one."""
    names = [one.copy.name for one in losses if not one.sources and one.copy.name not in empty]
    if not names:
        return
    accept = "accept the loss of the data with " + " ".join(
        f"--empty {one}" for one in sorted((*empty, *names))[:CLAIMS_PER_TASK_MAX]
    )
    if backup is not None:
        raise ConflictError(
            f"backup {backup.id[:12]} does not have {named('volume', names)} of that node",
            hint=f"choose one from `swarmctl volume history {names[0]}`, or {accept}",
        )
    away = (unavailable_standby(state, one) for one in losses if one.copy.name in names)
    if text := next(filter(None, away), ""):
        raise ConflictError(text, hint=f"otherwise {accept}")
    raise ConflictError(
        f"there is no backup or other copy of {named('volume', names)}",
        hint=f"{accept}, or import it on another node and choose that with `swarmctl volume use`",
    )


def newest_moment(losses: Sequence[Loss]) -> Sources:
    """The newest sources that have all these volumes as they were at one moment.

    Raises:
        ConflictError: there are none.
    """
    if not losses:
        return {}
    by_moment = {loss.copy.name: {_moment(one): one for one in loss.sources} for loss in losses}
    for moment in map(_moment, losses[0].sources):
        if all(moment in found for found in by_moment.values()):
            return {name: found[moment] for name, found in by_moment.items()}
    raise ConflictError(
        f"volumes {and_more(list(by_moment))} are used together, and no backup or node has all of them "
        "from one moment",
        hint="give one up with --empty VOLUME, or restore each with `swarmctl backup restore --replace --node`",
    )


def _moment(source: Source) -> tuple[str, float]:
    if isinstance(source, InStandby):
        return source.standby.id, source.data_at
    key = source.backup.id if isinstance(source, InBackup) else source.copy.node_id
    return key, source.data_at
