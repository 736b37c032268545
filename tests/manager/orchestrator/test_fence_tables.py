"""The boundary values of the fence, and the mutants that they kill: which lease a task has, and when it has stopped."""

import math
from dataclasses import replace
from pathlib import Path

import pytest

from common.labels.table import VOLUME_KEEP_ANONYMOUS
from common.model.container_spec import ContainerSpec, Mount, MountType
from common.model.node import Availability
from common.model.pair import SwarmMoment
from common.model.standby import Activation
from common.model.task import ContainerStatus, Task, TaskLease, TaskSpec, TaskState, TaskStatus
from common.model.volume import VolumeUser
from common.services import disconnect
from common.services.disconnect import REPLACE_LABEL, STOP_AFTER_LABEL
from manager.orchestrator import grantors, lease_expiry, task_leases
from manager.store.changes import Create, Update
from manager.store.decision import Decision
from tests.support.builders import NOW, node, service
from tests.support.data_builders import (
    GRANTED,
    GRANTOR,
    WITHOUT_PAIRS,
    as_job,
    as_manager,
    data,
    disconnected,
    down,
    labelled,
    old_node,
    pair,
    protected,
    reported,
    standby,
)
from tests.support.fake_clock import FakeBootClock, FakeClock
from tests.support.mutation import Tables
from tests.support.volume_builders import TRACKING, mounting, new_node, tracking
from worker.agent import lease as agent_lease

TABLES = Tables()


def task(
    lease=None, labels=None, *, state=TaskState.RUNNING, acknowledged=0, grace=None, mounts=()
):
    container = ContainerSpec(image="db", stop_grace_period_seconds=grace, mounts=mounts)
    return Task(
        id="t",
        service_id="web",
        node_id="n1",
        spec=TaskSpec(container_spec=container),
        lease=lease,
        service_labels=labels or {},
        status=TaskStatus(state=state, acknowledged_lease=acknowledged),
    )


def stop_after(seconds):
    return {STOP_AFTER_LABEL: f"{seconds}s"}


def changed(seconds, certain, number=2):
    return TaskLease(seconds=seconds, certain_seconds=certain, number=number)


LABEL, FIRST = stop_after(30), TaskLease(seconds=20, certain_seconds=20)
EXTENDED = replace(changed(60, 60), is_extended=True)
NEW, OLD = new_node("n1"), old_node("n1")
# Protected: (lease + at most 3 s of grace + 1 s) * 1.001 + 3 s. Otherwise: (lease + grace) * 1.001 + 10 s.
FENCES = {
    "no lease": (task(), NEW, None),
    "a label": (task(None, LABEL), NEW, 50.04),
    "a label and a short grace period": (task(None, LABEL, grace=2), NEW, 42.032),
    "a label and no grace period": (task(None, LABEL, grace=0), NEW, 40.03),
    "a label and no container": (replace(task(None, LABEL), spec=TaskSpec()), NEW, 50.04),
    "protected": (task(FIRST), NEW, 27.024),
    "protected, with a short grace period": (task(FIRST, grace=2), NEW, 26.023),
    "protected on an old node": (task(FIRST), OLD, 40.03),
    "its node was rolled back": (task(FIRST, acknowledged=1), OLD, 40.03),
    "an unknown node": (task(FIRST), None, 40.03),
    "an unknown node that has acknowledged": (task(FIRST, acknowledged=1), None, 27.024),
    "added": (task(changed(20, 0), acknowledged=1), NEW, None),
    "added and acknowledged": (task(changed(20, 0), acknowledged=2), NEW, 27.024),
    "acknowledged in advance": (task(changed(20, 0), acknowledged=3), NEW, None),
    "extended": (task(EXTENDED, acknowledged=2), NEW, 80.07),
    "shortened": (task(changed(20, 60), acknowledged=1), NEW, 80.07),
    "shortened and acknowledged": (task(changed(20, 60), acknowledged=2), NEW, 27.024),
    "only its grantor is new": (task(GRANTED), NEW, 27.024),
    "a new grantor on an unknown node": (task(GRANTED), None, 27.024),
    "a new grantor on a node that was rolled back": (task(GRANTED), OLD, 40.03),
    "shortened, with a grantor": (task(replace(GRANTED, certain_seconds=60)), NEW, 80.07),
    "a label of the same length is replaced": (task(changed(20, 20)), NEW, 40.03),
    "removed": (task(changed(0, 0), acknowledged=2), NEW, None),
    "removed, which leaves the label": (task(changed(0, 30), LABEL, acknowledged=2), NEW, 50.04),
}  # fmt: skip


@TABLES.add(FENCES)
def fence_seconds(leased, node):
    seconds = disconnect.silence_seconds_until_stopped(leased, node)
    assert disconnect.is_leased(leased) is (seconds is not None)
    assert leased.lease or not disconnect.is_acknowledged(leased)
    return seconds and round(seconds, 6)


REPLACED = replace(GRANTED, former_standbys=("r",))
GRANTING = {
    "no lease": (task(), []),
    "no grantor": (task(FIRST), []),
    "a new grantor": (task(REPLACED, acknowledged=1), ["r", "s"]),
    "it is acknowledged": (task(REPLACED, acknowledged=2), ["s"]),
    "the grantor is withdrawn": (task(replace(REPLACED, grantor=None)), ["r"]),
}
TABLES.add(GRANTING)(disconnect.granting_standbys)
TABLES.add({"no task": (None, None)})(disconnect.grantor_of)

KILLS = {  # the lease; how long after its end the agent kills, and the supervisor
    "a label": (task(None, LABEL), (30, 10, 13)),
    "protected": (task(FIRST, LABEL), (20, 3, 4)),
    "protected, with a short grace period": (task(FIRST, grace=2), (20, 2, 3)),
    "no longer protected": (task(changed(0, 30), LABEL), (30, 10, 13)),
}


@TABLES.add(KILLS)
def on_the_node(leased):
    def times(known):
        container, is_protected = known.spec.container_spec, disconnect.is_protected(known)
        return (
            disconnect.enforced_lease(known),
            disconnect.expired_grace_seconds(container, protected=is_protected),
            disconnect.kill_seconds(container, protected=is_protected),
        )

    on_old_disk = replace(disconnect.with_lease_labels(leased), lease=None)
    assert times(on_old_disk) == times(leased)
    return times(leased)


DATA, ANONYMOUS = Mount(source="data", target="/data"), Mount(target="/data")
BIND = Mount(type=MountType.BIND, source="/srv", target="/srv")
KEEP = {VOLUME_KEEP_ANONYMOUS.name: "true"}


def with_image_volumes(*paths):
    status = TaskStatus(
        state=TaskState.RUNNING, container_status=ContainerStatus(image_volumes=paths)
    )
    return replace(task(None, KEEP), status=status)


REPLACEMENTS = {
    "no volume": (task(), (False, False)),
    "no container": (replace(task(None, KEEP), spec=TaskSpec()), (False, False)),
    "a volume": (task(mounts=(DATA,)), (True, True)),
    "a volume, but only assigned": (task(mounts=(DATA,), state=TaskState.ASSIGNED), (False, True)),
    "a read-only volume": (task(None, KEEP, mounts=(replace(DATA, read_only=True),)), (False, False)),
    "an anonymous volume": (task(mounts=(ANONYMOUS,)), (False, False)),
    "an anonymous volume that is kept": (task(None, KEEP, mounts=(ANONYMOUS,)), (False, True)),
    "an image's volume that is kept": (with_image_volumes("/data"), (False, True)),
    "an image without volumes": (with_image_volumes(), (False, False)),
    "a bind mount": (task(None, KEEP, mounts=(BIND,)), (False, False)),
    "a volume, to be replaced": (task(None, {REPLACE_LABEL: "true"}, mounts=(DATA,)), (False, True)),
    "no volume, not to be replaced": (task(None, {REPLACE_LABEL: "false"}), (True, False)),
    "a lease": (task(None, LABEL), (True, True)),
    "a lease, and only assigned": (task(FIRST, state=TaskState.ASSIGNED), (True, True)),
}  # fmt: skip


@TABLES.add(REPLACEMENTS)
def stays_while_down_and_must_end_first(old):
    return disconnect.stays_while_down(old), disconnect.must_end_first(old)


WAITS = {
    "no lease": ([task()], ""),
    "the longest lease": (
        [task(), task(FIRST), task(None, LABEL)],
        ", until its lease has expired (about 51s after the last contact with its node)",
    ),
}
TABLES.add(WAITS)(disconnect.lease_wait)

# ------------------------------------------------------------------------------------------ expiry

LEASED, DOWN = task(None, LABEL), down("n1")
FENCE = disconnect.silence_seconds_until_stopped(LEASED)
EXPIRIES = {  # seconds of silence; tasks; those that are orphaned, and the seconds until the next decision
    "just before the fence": (FENCE - 0.001, LEASED, ([], 0.001)),
    "at the fence": (FENCE, LEASED, (["t"], None)),
    "each at its own fence": (FENCE, LEASED, replace(task(None, stop_after(60)), id="u"), (["t"], 30.03)),
    "the short fence of its node": (27, task(FIRST), ([], 0.024)),
    "no lease": (1e9, task(), ([], None)),
    "ended": (1e9, task(None, LABEL, state=TaskState.FAILED), ([], None)),
    "not assigned": (1e9, task(None, LABEL, state=TaskState.PENDING), ([], None)),
    "only assigned": (1e9, task(None, LABEL, state=TaskState.ASSIGNED), (["t"], None)),
}  # fmt: skip


@TABLES.add(EXPIRIES)
def expiry(seconds, *tasks):
    view = lease_expiry.SilentNode(node=DOWN, tasks=tasks, silent_seconds=seconds)
    decision = lease_expiry.decide(view, NOW)
    assert all(change.status.state is TaskState.ORPHANED for change in decision.changes)
    wait = decision.look_again_at and round(decision.look_again_at - NOW, 6)
    return [change.task_id for change in decision.changes], wait


PAIRED = task(GRANTED)
MANY = [replace(PAIRED, id=f"t{number}") for number in range(40)]
GRANTS = {  # seconds of silence; what the standby allows; tasks; the objects in the entry
    "it may renew": (1e9, {"may_be_renewed": bool}, PAIRED, []),
    "fenced before the leader's lease ends": (27, {}, PAIRED, []),
    "both have ended": (28, {}, PAIRED, ["n1", "t"]),
    "beside a task without a grantor": (FENCE, {}, PAIRED, replace(LEASED, id="u"), ["n1", "t", "u"]),
    "handed over": (0, {"is_handed_over": bool}, PAIRED, ["n1", "t"]),
    "more tasks than one entry takes": (28, {}, *MANY, ["n1", *(item.id for item in MANY[:32])]),
}  # fmt: skip


@TABLES.add(GRANTS)
def expiry_with_a_grantor(seconds, answers, *tasks):
    view = lease_expiry.SilentNode(node=DOWN, tasks=tasks, silent_seconds=seconds, **answers)
    changes = lease_expiry.decide(view, NOW).changes
    return [item.object.id if isinstance(item, Update) else item.task_id for item in changes]


def lease_at_100(*contacts):
    clock = FakeClock()
    lease = agent_lease.Lease(Path("unused"), FakeBootClock(clock, ahead=100 - clock.monotonic()))
    for sent_at in contacts:
        lease.renew(sent_at)
    return lease


AGENT = {  # the contacts; whether the lease is over, what is left of 10 s of grace, and the supervisor's limits
    "a second is left": (LEASED, 71, (False, 10, (102, 114))),
    "it ends now": (LEASED, 70, (True, 10, (101, 113))),
    "it ended 4 s ago": (LEASED, 66, (True, 6, (97, 109))),
    "it ended 11 s ago": (LEASED, 59, (True, 0, (90, 102))),
    "renewed": (LEASED, 60, 71, (False, 10, (102, 114))),
    "a late answer to an earlier message": (LEASED, 71, 60, (False, 10, (102, 114))),
    "no contact since the boot": (LEASED, (True, 0, None)),
    "protected, and a second is left": (task(FIRST), 81, (False, 10, (102, 105))),
    "protected, and it ends now": (task(FIRST), 80, (True, 3, (101, 104))),
    "no longer protected": (task(changed(0, 0)), 1, (False, 10, (agent_lease.NEVER,) * 2)),
    "no lease": (task(), 1, (False, 10, None)),
    "no task": (None, 1, (False, 10, None)),
}


@TABLES.add(AGENT)
def agent_at_100(leased, *contacts):
    lease = lease_at_100(*contacts)
    return lease.is_over(leased), lease.grace_seconds(leased, 10), lease.limits(leased)


NEXT_PAIR = replace(GRANTOR, pair_id="q")
RENEWALS = {  # the leader's last answer, and the grants or their release; the seconds left, the limits, the silence
    "no grant": (90, (10, (111, 114), math.inf)),
    "a later grant": (70, (GRANTOR, 95), (15, (116, 119), 5)),
    "an earlier grant": (90, (GRANTOR, 85), (10, (111, 114), 15)),
    "a grant of another pair": (70, (NEXT_PAIR, 95), (-10, (91, 94), math.inf)),
    "the grant is given up": (70, (GRANTOR, 95), "s", (-10, (91, 94), math.inf)),
    "those of another standby are": (70, (GRANTOR, 95), "r", (15, (116, 119), 5)),
}


@TABLES.add(RENEWALS)
def granted_at_100(contact, *events):
    lease = lease_at_100(contact)
    lease.tasks = lambda: (PAIRED,)
    for event in events:
        if isinstance(event, str):
            lease.give_up_grants(event)
        else:
            lease.grant(*event)
    assert lease.grantor_silence(NEXT_PAIR) == math.inf
    return lease.left_seconds(PAIRED), lease.limits(PAIRED), lease.grantor_silence(GRANTOR)


@TABLES.add({"no contact": (math.inf,), "a contact": (70, 30)})
def silence_of_the_leader_at_100(*contacts):
    return lease_at_100(*contacts).leader_silence()


@TABLES.add({"an old leader": (None, None), "less the drift": (SwarmMoment(at=500), 1499)})
def swarm_time_1000_s_later(sent):
    lease = lease_at_100()
    lease.note_time(sent)
    lease.now = lambda: 1100
    moment = lease.swarm_moment()
    return moment and moment.at


@TABLES.add({"none has expired": (81, 1), "one has": (79, 9), "all have": (70, math.inf)})
def seconds_to_the_next_expiry(contact):
    lease = lease_at_100(contact)
    lease.tasks = lambda: (task(), task(FIRST), LEASED)
    return lease.spare_seconds()


SILENT = replace(DOWN, status=replace(DOWN.status, silent_seconds=15))
UPDATED = replace(DOWN, version=2)
SILENCES = {  # by time: a change of n1, or the list of nodes when this manager takes over
    "since it went down": ({100: DOWN}, DOWN, 100),
    "with the silence before that": ({50: [NEW], 100: SILENT}, SILENT, 115),
    "an update does not reset it": ({100: DOWN, 150: UPDATED}, UPDATED, 100),
    "a contact resets it": ({100: DOWN, 150: NEW, 160: DOWN}, DOWN, 40),
    "a removal resets it": ({100: DOWN, 150: None, 160: DOWN}, DOWN, 40),
    "a new leader counts from zero": ({100: SILENT, 150: [SILENT, new_node("n2")]}, SILENT, 50),
    "a change that is not noted yet": ({100: DOWN}, UPDATED, 0),
    "a node that is not noted yet": ({100: DOWN}, down("n2"), 0),
}


@TABLES.add(SILENCES)
def silence_at_200(events, node):
    silences = lease_expiry.Silences()
    for at, event in events.items():
        if isinstance(event, list):
            silences.begin(event, at)
        else:
            silences.note(event, "n1", at)
    return silences.seconds(node, 200)


# ------------------------------------------------------------------------------- changes of a lease

PLAIN, PROTECTED, UNCHANGED = service(), protected(service()), "unchanged"
EXITS = new_node("n1", is_exiting=True)
M1, M2, M3 = (as_manager(new_node(name)) for name in ("m1", "m2", "m3"))
M1_EXITS = as_manager(new_node("m1", is_exiting=True))
CHANGES = {  # the protection has a lease of 20 s, and accepts a loss of 300 s
    "no protection": (task(), PLAIN, UNCHANGED),
    "a protection without a lease": (task(None, LABEL), protected(PLAIN, lease_seconds=0), UNCHANGED),
    "protected already": (task(FIRST), UNCHANGED),
    "protected while pending": (task(state=TaskState.PENDING), FIRST),
    "protected once assigned": (task(state=TaskState.ASSIGNED), changed(20, 0)),
    "protected after its end": (task(state=TaskState.FAILED), UNCHANGED),
    "a label of half the accepted loss": (task(None, stop_after(150)), changed(150, 150)),
    "a longer label that the service has lost": (task(None, stop_after(151)), changed(20, 151)),
    "a longer label that the service has raised": (
        task(None, stop_after(151)), labelled(PROTECTED, stop_after(200)), changed(151, 151),
    ),
    "unprotected while pending": (task(FIRST, state=TaskState.PENDING), PLAIN, None),
    "unprotected": (task(FIRST), PLAIN, replace(task(), id="u"), changed(0, 0)),
    "unprotected, with a label": (task(FIRST, LABEL), PLAIN, changed(0, 30)),
    "unprotected during an exit": (task(FIRST), PLAIN, EXITS, changed(0, 0)),
    "unprotected on a node that is down": (task(FIRST), PLAIN, DOWN, UNCHANGED),
    "unprotected on a removed node": (replace(task(FIRST), node_id="gone"), PLAIN, UNCHANGED),
    "its node exits": (task(FIRST), EXITS, EXTENDED),
    "its node is back": (task(EXTENDED), changed(20, 60, number=3)),
    "its host shuts down": (task(FIRST), new_node("n1", is_exiting=True, is_shutting_down=True), UNCHANGED),
    "the only manager exits": (task(FIRST), M1_EXITS, EXTENDED),
    "it exits, but the task's node is old": (task(FIRST), M1_EXITS, OLD, UNCHANGED),
    "one of two managers exits": (task(FIRST), M1_EXITS, M2, EXTENDED),
    "one of three exits": (task(FIRST), M1_EXITS, M2, M3, UNCHANGED),
    "one of the last two exits": (task(FIRST), M1_EXITS, M2, as_manager(disconnected("m3")), EXTENDED),
    "a manager has not returned from its exit": (task(FIRST), replace(M1_EXITS, status=DOWN.status), M2, UNCHANGED),
}  # fmt: skip


def decide_leases(*objects):
    """By default the service has a standby without a pair."""
    state = tracking(PROTECTED, data("n1", WEB), standby(), *objects)
    return task_leases.decide(state, state.services["web"], NOW)


WEB, PAIR = VolumeUser(service="web", slot=1), standby(pair=pair())
NO_STANDBY, SUSPENDED = standby("unrelated"), changed(0, 0)
_ENCRYPTION = replace(TRACKING.spec.encryption_config, auto_lock_managers=True)
AUTOLOCK = replace(TRACKING, spec=replace(TRACKING.spec, encryption_config=_ENCRYPTION))
PAUSED = new_node("n2", availability=Availability.PAUSE)
UNLINKED = standby(pair=pair(is_linked=False))
RENEWED = replace(EXTENDED, grantor=GRANTED.grantor)
NEEDS = {
    "a pair": (task(FIRST), PAIR, GRANTED),
    "it has its grantor": (PAIRED, PAIR, UNCHANGED),
    "the pair has ended": (PAIRED, replace(changed(20, 20, 3), former_standbys=("s",))),
    "a lease from a label has no grantor": (task(changed(30, 30), LABEL), PAIR, UNCHANGED),
    "nor has a reader": (task(), PAIR, protected(PLAIN, lease_seconds=0), UNCHANGED),
    "no standby": (task(FIRST), NO_STANDBY, SUSPENDED),
    "no standby, with old managers": (task(FIRST), NO_STANDBY, replace(TRACKING, features=WITHOUT_PAIRS), UNCHANGED),
    "no standby, on an old node": (task(FIRST), NO_STANDBY, node("n1", features=WITHOUT_PAIRS), UNCHANGED),
    "only another volume of the stack has one": (
        task(FIRST), standby("shop_a"), reported(data("n1", replace(WEB, service="a"), name="shop_a"), stack="shop"),
        UNCHANGED,
    ),
    "the only standby copies another node": (task(FIRST), standby(source_id="n3"), SUSPENDED),
    "the standby is down, and recent enough": (task(FIRST), down("n2"), standby(data_at=701), UNCHANGED),
    "it is down and too old": (task(FIRST), down("n2"), standby(data_at=700), SUSPENDED),
    "but another is up": (task(FIRST), down("n2"), standby(data_at=700), standby(id="r", target_id="n3"), UNCHANGED),
    "but the source may be dead": (task(FIRST), down("n2"), standby(data_at=700), disconnected("n1"), UNCHANGED),
    "it is on the same host": (task(FIRST), standby(target_id="n1"), SUSPENDED),
    "it is too old, but up": (task(FIRST), standby(data_at=1), UNCHANGED),
    "the quorum needs the source": (task(FIRST), as_manager(NEW), M2, SUSPENDED),
    "the quorum needs the target": (task(FIRST), as_manager(new_node("n2")), UNCHANGED),
    "it needs the target, which is paused": (task(FIRST), as_manager(PAUSED), SUSPENDED),
    "that target shuts down": (task(FIRST), as_manager(new_node("n2", is_shutting_down=True)), SUSPENDED),
    "it does not need the paused target": (task(FIRST), as_manager(PAUSED), M2, M3, UNCHANGED),
    "the target was just removed": (task(FIRST), standby(target_id="gone"), UNCHANGED),
    "a manager restarts": (task(FIRST), as_manager(EXITS), M2, M3, EXTENDED),
    "the quorum restarts": (task(FIRST), PAIR, M1_EXITS, RENEWED),
    "so does the target": (task(FIRST), PAIR, M1_EXITS, new_node("n2", is_exiting=True), SUSPENDED),
    "the quorum restarts, and the target is down": (task(FIRST), PAIR, M1_EXITS, down("n2"), SUSPENDED),
    "the quorum restarts, and there is no link": (task(FIRST), UNLINKED, M1_EXITS, SUSPENDED),
    "the quorum exits, and the target shuts down": (
        task(FIRST), PAIR, M1_EXITS, new_node("n2", is_exiting=True, is_shutting_down=True), RENEWED,
    ),
    "the quorum exits, and the source shuts down": (
        task(FIRST), UNLINKED, M1_EXITS, new_node("n1", is_exiting=True, is_shutting_down=True), GRANTED,
    ),
    "only the source restarts, without a link": (task(FIRST), UNLINKED, EXITS, RENEWED),
    "it restarts with autolock": (task(FIRST), AUTOLOCK, as_manager(EXITS), M2, M3, SUSPENDED),
    "it runs with autolock": (task(FIRST), AUTOLOCK, as_manager(NEW), M2, M3, UNCHANGED),
    "its host shuts down with autolock": (
        task(FIRST), AUTOLOCK, as_manager(new_node("n1", is_exiting=True, is_shutting_down=True)), M2, M3, UNCHANGED,
    ),
    "a worker restarts with autolock": (task(FIRST), AUTOLOCK, EXITS, EXTENDED),
}  # fmt: skip


@TABLES.add(CHANGES | NEEDS)
def next_lease(*objects):
    if not (changes := decide_leases(*objects).changes):
        return UNCHANGED
    (update,) = changes
    return update.object.lease


@TABLES.add({"the standby is up": (None,), "it is down": (down("n2"), 1100)})
def next_look_at_the_leases(*objects):
    return decide_leases(task(FIRST), *objects).look_again_at


def rival(*names, **fields):
    return standby(
        *names, **{"id": "r", "target_id": "n3", "pair": pair(), "created_at": 1, **fields}
    )


CHOICES = {  # the standby s is older than r
    "no standby": (None,),
    "the newer one": (PAIR, rival(), "r"),
    "of the same age, in any order": (rival(created_at=0), PAIR, "s"),
    "the complete one": (PAIR, rival(data_at=0), "s"),
    "the one with its volume": (replace(PAIR, data_at=0), rival("wal"), "s"),
    "its volume is joining": (PAIR, rival("wal", joining=PAIR.volumes), "r"),
    "the one that is up": (PAIR, down("n2"), rival("wal", data_at=0), "r"),
    "not one of another source": (PAIR, rival(source_id="n2"), "s"),
    "not one that is activated": (PAIR, rival(activation=Activation(id="a", started_at=NOW, replaced={})), "s"),
    "the best one is no pair": (PAIR, rival(pair=None), None),
}  # fmt: skip


@TABLES.add(CHOICES)
def chosen_grantor(*objects):
    state, writer = (
        tracking(*objects),
        task(mounts=(DATA, Mount(source="wal", target="/wal", read_only=True))),
    )
    grantor = grantors.grantor_for(state, writer, state.standbys.values())
    return grantor and grantor.standby_id


JOBS = {  # the job's mount, the change of its task, and that task's labels afterwards
    "the longest lease of those that fail over": ("data", Create(object=task()), stop_after(25)),
    "a lease of its own": ("data", Create(object=LEASED), LABEL),
    "a task that exists already": ("data", Update(object=task()), {}),
    "it only reads": ("data:ro", Create(object=task()), {}),
    "another volume": ("wal", Create(object=task()), {}),
}


@TABLES.add(JOBS)
def lease_of_a_job(mount, change):
    state = tracking(
        protected(mounting("data")),
        protected(mounting("data", name="queue"), lease_seconds=25),
        labelled(mounting("data", name="no-failover"), stop_after(60)),
    )
    job = as_job(mounting(mount, name="job"))
    (after,) = task_leases.with_job_leases(state, job, Decision(changes=(change,))).changes
    return after.object.service_labels


EXITING = {
    "the task's node": ("n1", task(FIRST, acknowledged=1), True),
    "another worker": ("n2", task(FIRST), M1, False),
    "one of two managers": ("m1", task(FIRST), M1, M2, True),
    "extended": ("n1", task(EXTENDED, acknowledged=1), True),
    "extended and acknowledged": ("n1", task(EXTENDED, acknowledged=2), False),
    "suspended": ("n1", task(SUSPENDED, acknowledged=1), True),
    "suspended and acknowledged": ("n1", task(SUSPENDED, acknowledged=2), False),
    "no lease yet": ("n1", task(), False),
    "no longer protected": ("n1", task(FIRST), PLAIN, False),
    "the task has ended": ("n1", task(FIRST, state=TaskState.FAILED), False),
    "its node has no session": ("m1", task(FIRST), M1, disconnected("n1"), False),
    "its node was removed": ("m1", replace(task(FIRST), node_id="gone"), M1, False),
}


@TABLES.add(EXITING)
def exit_waits(node_id, *objects):
    return any(task_leases.awaited_extensions(tracking(PROTECTED, *objects), node_id))


@pytest.mark.parametrize("row", TABLES.rows, ids=str)
def test_decision(row):
    assert row.result() == row.expected


EQUIVALENT = {
    disconnect: ["is_leased: never task.lease is None"],  # only saves parsing the label
    agent_lease: [
        # Either value differs from every contact.
        "__init__: without None",
        "__init__: without {}",
        "_granted_until: always grantor",  # no grant has the key None
        "grace_seconds: without task is None",  # then ``left`` is None too
        "renew: sent_at >= self._last_contact",  # only checks the leases once more
        "spare_seconds: one >= 0",  # the filter has dropped 0
    ],
    grantors: [
        # These only narrow the type.
        "will_be_locked: without cluster is not None",
        "needed_until: without 0.0",
        *["standbys_of_stack: always stack"] * 2,  # unused for a service without protection
    ],
    lease_expiry: ["note: without node is None"],  # a removed node is not down
    task_leases: [
        "_cannot_renew: without standby.pair is not None",  # a grantor has a pair
        "_wanted_seconds: without own",  # ``lease_of`` is never None there
        # This only saves the loop.
        "decide: never service.protection is None and (not any((task.lease for task in tasks)))",
    ],
}


@pytest.mark.parametrize("module", EQUIVALENT)
def test_the_tables_kill_every_mutant(module):
    # See tests/worker/agent/test_lease.py.
    file_access = ("load", "_load", "save", "is_saved", "_volatile", "is_volatile")
    file_access += ("_write", "saves_to_memory", "_has_tmpfs")
    assert TABLES.survivors(module, skipped=file_access) == sorted(EQUIVALENT[module])
