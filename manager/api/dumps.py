"""``GET /swarmd/dumps/{name}``: streams a service's dump from the backup repository. Any manager runs restic for it."""

from collections import Counter
from typing import Final, NamedTuple

from aiohttp import web

from common.access.audit import audit_detail, audit_outcome
from common.access.caller import Caller
from common.access.permissions import caller_of
from common.engine_api.streaming import while_connected
from common.errors import (
    InvalidInputError,
    NotFoundError,
    SwarmdError,
    SystemFailureError,
    TooManyRequestsError,
)
from common.model.backup import Backup, DumpBackup
from common.restic.errors import ResticError
from common.restic.layout import DUMP_FILE
from common.text.wording import and_more
from manager.api.interfaces import SwarmNode
from manager.api.manager_access import manager_of
from manager.cluster.clock.display import shown_date
from manager.data.backups.records import LATEST, newest_first
from manager.data.backups.schedule import require_config
from manager.security.policy.dumps import check_reader
from manager.store.state import State

READS_MAX: Final = 4
"""restic processes on one manager for administrators, and as many for all other clients."""
_STATUS: Final = "`swarmctl backup status` lists the dumps and their errors"


class Chosen(NamedTuple):
    """A dump, its backup, and how many newer backups have failed to take it."""

    backup: Backup
    dump: DumpBackup
    failures: int


def choose_dump(state: State, caller: Caller, service: str, reference: str, slot: str) -> Chosen:
    """The newest dump among the backups whose ids begin with ``reference``. Another stack's is not found."""
    prefix = "" if reference == LATEST else reference
    backups = [
        one for one in newest_first(state) if one.is_restorable and one.id.startswith(prefix)
    ]
    failures = 0
    for backup in backups:
        dumps = [one for one in backup.dumps if one.service == service and slot in ("", one.slot)]
        saved = [one for one in dumps if one.snapshot_id and not one.error]
        if not saved:
            failures += bool(dumps)
            continue
        if not (caller.is_admin or all(one.stack in caller.rights.stacks for one in saved)):
            break
        if not caller.is_admin:
            check_reader(caller, saved[0])
        if prefix and len(backups) > 1:
            raise InvalidInputError(f"backup {prefix} is ambiguous ({len(backups)} matches found)")
        if len(dumps) > 1:
            raise InvalidInputError(
                f"service {service} has a dump for each replica",
                hint=f"choose one with --slot: {and_more([one.slot for one in dumps])}",
            )
        return Chosen(backup, saved[0], failures)
    name = f"{service}.{slot}" if slot else service
    where = f"backup {prefix[:100]}" if prefix else "any backup"
    hint = "the role deploy can read only the dumps of its stacks"
    if caller.is_admin:
        hint = _STATUS
    # By the name alone, so that the error reveals nothing about another stack.
    elif any(service.startswith(f"{stack}_") for stack in caller.rights.stacks):
        hint = f"for an administrator, {_STATUS}"
        if not prefix:
            hint = f"no backup has it yet, not counting those of swarmd 0.3.0; {hint}"
    raise NotFoundError(f"no dump of {name[:200]} found in {where}", hint=hint)


class Dumps:
    """The handler. An error after the first byte aborts the connection, so that the body is never complete."""

    def __init__(self, node: SwarmNode) -> None:
        self._node = node
        self._reads: Counter[bool] = Counter()

    async def read(self, request: web.Request) -> web.StreamResponse:
        """``GET /swarmd/dumps/{name}?backup=ID&slot=SLOT``."""
        state, caller = manager_of(self._node).store.state, caller_of(request)
        reference, slot = request.query.get("backup", ""), request.query.get("slot", "")
        chosen = choose_dump(state, caller, request.match_info["name"], reference, slot)
        audit_detail(request, f"backup={chosen.backup.id} slot={chosen.dump.slot}")
        response = web.StreamResponse(
            headers={
                "Content-Type": "application/octet-stream",
                "X-Swarmd-Backup": chosen.backup.id,
                "X-Swarmd-Backup-Started": shown_date(chosen.backup.started_at),
                "X-Swarmd-Newer-Failures": str(chosen.failures),
            }
        )
        if request.method == "HEAD":
            return response
        if self._reads[caller.is_admin] >= READS_MAX:
            raise TooManyRequestsError(
                f"this manager is already reading {READS_MAX} dumps", hint="try again later"
            )
        self._reads[caller.is_admin] += 1
        try:
            await while_connected(request, self._send(request, response, chosen.dump))
        except SwarmdError as error:
            if caller.is_admin or not isinstance(error, ResticError | InvalidInputError):
                raise
            # The text names the storage, which the role deploy may not see.
            raise SystemFailureError(
                f"cannot read the {chosen.dump.shown_name} from the repository",
                hint="an administrator can see why with the same command",
            ) from error
        finally:
            self._reads[caller.is_admin] -= 1
        return response

    async def _send(
        self, request: web.Request, response: web.StreamResponse, dump: DumpBackup
    ) -> None:
        manager, size = manager_of(self._node), 0

        async def write(data: bytes) -> None:
            nonlocal size
            if not response.prepared:  # until now, an error can be the response
                await response.prepare(request)
            size += len(data)
            await response.write(data)

        state = manager.store.state
        storage = await manager.open_storage(state, require_config(state).spec)
        await storage.repository(dump.series).dump(dump.snapshot_id, DUMP_FILE, write)
        if not size or dump.size_bytes not in (0, size):  # 0: it was saved with a volume
            raise SystemFailureError(f"the {dump.shown_name} is incomplete: read {size} bytes")
        audit_outcome(request, None)
