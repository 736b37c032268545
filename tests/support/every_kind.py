"""A history of a swarm that has every stored kind of release 0.2.0, and what is written for it."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from common.encoding.codec import encode
from common.model.access import Credential, TrustRule, TrustSpec
from common.model.backup import CONFIG_ID, Backup, BackupConfig, BackupPart, BackupPhase, BackupSpec
from common.model.image_tag import ImageTag
from common.model.restore import Restore, VolumeRestore
from common.model.stack import Release, Stack
from common.model.task import TaskState, TaskStatus
from common.model.volume import VolumeMove, VolumeUser
from common.model.webhook import Webhook
from common.restic.manifest import Manifest
from manager.data.restores.requests import Decisions
from manager.data.restores.rolled_back_state import rolled_back_objects
from manager.data.restores.swarm_state import SwarmSource, restored_objects
from manager.store import changes
from manager.store.changes import Create, Delete, Entry, Update
from manager.store.replica import Replica
from manager.store.snapshot import Copies, pack_snapshot
from manager.store.state import State
from tests.support.builders import NOW, config, ingress, node, numbered_ids, secret, task
from tests.support.volume_builders import DB, TRACKING, copy, mounting

FEATURES = ("volumes", "rollouts", "jobs", "access", "backups", "metrics")
SERVICE = mounting("data")
CONFIG = BackupConfig(id=CONFIG_ID, spec=BackupSpec(repository="/r", password_secret_id="key"))
BACKUP = Backup(id="b1", repository="/r", started_at=NOW, phase=BackupPhase.ENDED)
PART = BackupPart(id="p1", backup_id="b1", node_id="n1", volumes=())
MOVE = VolumeMove(id="m1", volumes=("data",), source_id="n1", target_id="n2")
RESTORE = Restore(id="r1", backup_id="b1", repository="/r")
VOLUME_RESTORE = VolumeRestore(id="v1", restore_id="r1", name="old")
NODES = [node(name, features=FEATURES) for name in ("n1", "n2")]

FIRST = [
    [Create(object=item) for item in (replace(TRACKING, features=FEATURES), *NODES, secret())],
    [Create(object=CONFIG)],
]
EVERY_KIND = [
    *FIRST,
    *(
        [Create(object=item)]
        for item in (  # not in the order of the tables
            VOLUME_RESTORE,
            RESTORE,
            PART,
            BACKUP,
            TrustRule(id="t1", spec=TrustSpec(name="ci", issuer="https://ci.test")),
            Credential(id="c1", name="alice"),
            Webhook(id="w1", url="https://alerts.test"),
            ImageTag(id="db:1", digest="sha256:1"),
            Release(id="shop/1", stack="shop", number=1),
            Stack(id="shop", release_ids=("shop/1",)),
            MOVE,
            copy("n1", DB),
            ingress(),
            config(),
            SERVICE,
            replace(task(of=SERVICE), id="running"),
        )
    ),
]
_NEW = replace(task(2, TaskState.NEW, of=SERVICE), id="new")
_AT = len(EVERY_KIND) + 1
EVERY_CHANGE = [
    *EVERY_KIND,
    [Create(object=_NEW)],
    [changes.AllocateTask(task_id="new", basis=_AT)],
    [changes.ExplainTask(task_id="new", basis=_AT + 1, err="no room")],
    [
        changes.ClaimVolume(name="logs", node_id="n2", user=VolumeUser(service="db", slot=2)),
        changes.AssignTask(task_id="new", basis=_AT + 2, node_id="n2"),
    ],
    [changes.ObserveTask(task_id="new", node_id="n2", status=TaskStatus(state=TaskState.RUNNING))],
    [changes.SetDesiredState(task_id="running", state=TaskState.SHUTDOWN, why="moved")],
    [Update(object=replace(MOVE, error="failed")), Delete(table="webhook", id="w1")],
    [Create(object=replace(item, id="later")) for item in (BACKUP, PART, RESTORE, VOLUME_RESTORE)],
    [Create(object=BACKUP)],  # refused
]
OTHER_REPOSITORY = [
    *EVERY_CHANGE,
    [Update(object=replace(CONFIG, spec=replace(CONFIG.spec, repository="/other")))],
]


def entries_of(history: Iterable[Sequence[changes.Change]]) -> list[bytes]:
    return [encode(Entry(at=NOW + at, changes=tuple(one))) for at, one in enumerate(history)]


def replayed(entries: Iterable[bytes]) -> Replica:
    replica = Replica()
    for index, entry in enumerate(entries, 1):
        replica.apply(index, index.to_bytes(16, "big"), entry)
    return replica


def restored_from(state: State) -> dict[str, list]:
    manifest = Manifest(
        id="b2", swarm_id="cluster", started_at=NOW, ended_at=NOW, state_snapshot_id="state"
    )
    source = SwarmSource(
        manifest=manifest, record=replace(BACKUP, id="b2"), cluster=state.cluster()
    )
    return restored_objects(state, source, Decisions(), NOW + 100, numbered_ids())


def packed(objects: Mapping[str, list]) -> bytes:
    copies = Copies(index=1, epoch=0, objects=objects, requests=(), answers=())
    return b"".join(pack_snapshot(copies))


def snapshots() -> dict[str, bytes]:
    first, every, last, other = (
        replayed(entries_of(history))
        for history in (FIRST, EVERY_KIND, EVERY_CHANGE, OTHER_REPOSITORY)
    )

    def rolled_back(saved: Replica, present: State | None) -> bytes:
        return packed(rolled_back_objects(saved.state, present, NOW + 100))

    return {
        "few kinds": b"".join(first.snapshot()),
        "every kind": b"".join(every.snapshot()),
        "every change": b"".join(last.snapshot()),
        "restore of few kinds": packed(restored_from(first.state)),
        "restore of every kind": packed(restored_from(every.state)),
        "rollback to few kinds": rolled_back(first, last.state),
        "rollback to every kind": rolled_back(every, last.state),
        "rollback from another repository": rolled_back(every, other.state),
        "rollback without a log": rolled_back(every, None),
    }
