"""``backup check``: verifies the repositories, and that every backup has all its snapshots."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Final

from common.model.backup import Backup
from common.restic.errors import Failure, ResticError
from common.text.wording import abridged
from manager.data.backups.catalog import for_each
from manager.data.backups.interfaces import Storage
from manager.data.backups.records import snapshots_of

_INCONCLUSIVE: Final = (
    Failure.NOT_INSTALLED,
    Failure.NO_BACKEND,
    Failure.UNREACHABLE,
    Failure.DENIED,
    Failure.FULL,
    Failure.SERVER_ERROR,
)
"""These say nothing about the data."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Checked:
    """The result for one repository."""

    name: str
    error: str = ""


async def check_storage(
    storage: Storage,
    backups: Iterable[Backup],
    report: Callable[[Checked], Awaitable[None]],
    *,
    read_data: bool,
) -> list[Checked]:
    """Takes no lock, so that it never blocks a backup.

    Raises:
        ResticError: the storage cannot be used at all.
    """
    needed: dict[str, dict[str, str]] = {"": {}}
    for backup in backups:
        for series, snapshot_id in snapshots_of(backup):
            needed.setdefault(series, {})[snapshot_id] = backup.id

    async def check(series: str) -> Checked:
        repository, error = storage.repository(series), ""
        try:
            present = {snapshot.id for snapshot in await repository.snapshots()}
            if lacking := sorted(
                {key for one, key in needed[series].items() if one not in present}
            ):
                shown = abridged([lacking[0][:12]], len(lacking))
                error = f"a snapshot is missing from backup {shown}"
            else:
                await repository.check(read_data=read_data, lock=False)
        except ResticError as failure:
            if failure.failure in _INCONCLUSIVE:
                raise
            error = str(failure)
        result = Checked(name=f"volume-{series}" if series else "state", error=error)
        await report(result)
        return result

    return await for_each(sorted(needed), check)
