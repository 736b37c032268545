"""Moves between real volume stores, with restarts at each step and with hostile nodes."""

from dataclasses import replace

import pytest

from common.errors import ConflictError, InvalidInputError, NotFoundError, UnavailableError
from common.model.container_spec import Driver
from common.model.volume import MovePhase, TransferStage
from common.protocol.byte_stream import BOUNDS, ByteStream
from common.protocol.volume_messages import (
    AssignedMove,
    AssignedVolume,
    MoveImage,
    MoveReports,
    VolumeAssignments,
    VolumeInventory,
)
from tests.support.stream_pairs import stream_pair
from tests.support.volume_nodes import eventually, volume_nodes
from worker.volumes.moves.target import OPEN_VOLUMES_MAX
from worker.volumes.peers.messages import Request, SourceStatus, receive, send
from worker.volumes.transfer.session import needs_another_pass
from worker.volumes.volume import Volume

COPYING, STOPPING, SYNCING, DONE, FAILED = MovePhase
MOVE = AssignedMove(
    id="m1", volumes=("db",), phase=COPYING, source_id="a", target_id="b", source_address="a"
)


def at(phase, *nodes, move=MOVE):
    for node in nodes:
        node.assign(replace(move, phase=phase))


async def reaches(node, stage, move_id="m1"):
    await eventually(lambda: node.progress(move_id).stage is stage or node.progress(move_id).error)
    assert node.progress(move_id).error == ""


async def error_of(node):
    await eventually(lambda: node.progress("m1").error)
    return node.progress("m1").error


async def copied(a, b, move=MOVE):
    for name in move.volumes:
        await a.volumes.create(name, labels={"stack": "shop"})
        await a.run_container("task", name, is_task=True)
        a.write(name, "early")
    at(COPYING, b, a, move=move)
    await reaches(b, TransferStage.COPIED)


async def stop_users(a, b, move=MOVE):
    at(STOPPING, a, b, move=move)
    for name in move.volumes:
        a.write(name, "final")
    await a.volumes.end("task")


async def installed(a, b, move=MOVE):
    await copied(a, b, move)
    await stop_users(a, b, move)
    at(SYNCING, a, b, move=move)
    await reaches(b, TransferStage.INSTALLED)


PASSES = {
    "the first pass": ([], True),
    "a short pass is the last": ([0.5], False),
    "a long pass leaves changes behind": ([30.0], True),
    "passes get shorter": ([30.0, 4.0], True),
    "the service writes as fast as the copy": ([30.0, 29.0], False),
    "the limit": ([64.0, 32.0, 16.0, 8.0, 4.0], False),
}


@pytest.mark.parametrize(("seconds", "expected"), PASSES.values(), ids=PASSES)
def test_when_to_copy_again(seconds, expected):
    assert needs_another_pass(seconds) is expected


@pytest.mark.parametrize("address", ["a", "unreachable", ""])
async def test_a_move_installs_the_final_state_with_its_record(tmp_path, address):
    images = (MoveImage(task_id="t1", image="pg:16"),)
    move = replace(MOVE, source_address=address, images=images)
    async with volume_nodes(tmp_path) as (a, b, _):
        await installed(a, b, move)

        assert (b.read("db"), b.pulled) == ("final", ["pg:16"])
        first = next(
            place
            for place, sent in enumerate(b.sent)
            if isinstance(sent, MoveReports) and sent.moves.get("m1") == b.progress("m1")
        )
        inventory = [sent for sent in b.sent[:first] if isinstance(sent, VolumeInventory)][-1]
        assert [(one.move_id, one.has_data) for one in inventory.volumes] == [("m1", True)]
        with pytest.raises(UnavailableError, match="being moved"):
            await b.create_container("early", "db", is_task=True)
        with pytest.raises(ConflictError, match="being moved"):
            await b.volumes.remove("db")

        at(DONE, b, move=move)
        await b.run_container("next", "db", is_task=True)
        await b.restart()
        assert b.volumes.get("db") == a.volumes.get("db")
        assert b.on_disk() == ["db"]


async def test_a_move_keeps_the_old_copy_under_another_name(tmp_path):
    async with volume_nodes(tmp_path) as (a, b, _):
        await b.volumes.create("db")
        b.write("db", "old")
        await installed(a, b, replace(MOVE, keeps_as={"db": "db-old"}))
        assert (b.read("db"), b.read("db-old")) == ("final", "old")


async def test_more_volumes_than_streams(tmp_path):
    move = replace(MOVE, volumes=tuple(f"v{number}" for number in range(OPEN_VOLUMES_MAX + 2)))
    async with volume_nodes(tmp_path) as (a, b, _):
        await installed(a, b, move)
        assert {b.read(name) for name in move.volumes} == {"final"}


async def test_the_final_pass_waits_until_the_source_is_frozen(tmp_path):
    async with volume_nodes(tmp_path) as (a, b, _):
        await copied(a, b)
        at(SYNCING, b)
        control = await b.direct("a", "a")  # a round trip, in which the target could have finished
        await send(control, Request(move_id="m1", volume="db"))
        await receive(control, SourceStatus)
        at(SYNCING, a)
        await a.volumes.membership.save()
        assert not b.volumes.find("db")

        a.write("db", "written during shutdown")
        await a.volumes.end("task")
        await reaches(b, TransferStage.INSTALLED)
        assert b.read("db") == "written during shutdown"


async def test_the_source_stays_frozen_across_a_restart_until_the_move_ends(tmp_path):
    async with volume_nodes(tmp_path) as (a, b, _):
        await installed(a, b)
        await a.restart()

        with pytest.raises(UnavailableError, match="being moved"):
            await a.run_container("mine", "db", is_task=False)
        with pytest.raises(UnavailableError, match="being moved"):
            async with a.volumes.writing(["db"]):
                pass
        with pytest.raises(ConflictError, match="being moved"):
            await a.volumes.staging.check_install(Volume(name="db", created_at=1.0))
        a.assign()
        await a.run_container("mine", "db", is_task=False)


async def test_a_source_with_a_full_disk_is_frozen_across_a_restart(tmp_path):
    claimed = AssignedVolume(name="db", is_claimed=True)
    async with volume_nodes(tmp_path) as (a, b, _):
        await a.volumes.create("db")
        a.assign(claimed)
        await a.volumes.membership.save()
        (a.directory / "agent" / "volumes.new").symlink_to("/dev/full")
        a.assign(claimed, replace(MOVE, phase=SYNCING))
        at(SYNCING, b)
        await reaches(b, TransferStage.INSTALLED)

        await a.restart()
        with pytest.raises(UnavailableError, match="being moved"):
            await a.run_container("mine", "db", is_task=False)
        a.assign(claimed)
        await a.volumes.membership.save()
        await a.restart()
        await a.run_container("mine", "db", is_task=False)
        assert a.volumes.assigned.get("db") == claimed


async def test_a_move_continues_under_a_new_leader(tmp_path):
    async with volume_nodes(tmp_path) as (a, b, _):
        await copied(a, b)
        a.new_session()
        b.new_session()
        at(COPYING, a, b)
        await reaches(b, TransferStage.COPIED)
        await stop_users(a, b)
        at(SYNCING, a, b)
        await reaches(b, TransferStage.INSTALLED)
        assert (b.read("db"), len(b.streams)) == ("final", 2)


@pytest.mark.parametrize("phase", [COPYING, STOPPING, SYNCING])
async def test_after_a_restart_of_the_source_the_copy_starts_over(tmp_path, phase):
    async with volume_nodes(tmp_path) as (a, b, _):
        await copied(a, b)
        at(phase, a, b)
        await a.restart()
        a.write("db", "final")
        at(SYNCING, a, b)
        await reaches(b, TransferStage.INSTALLED)
        assert b.read("db") == "final"


@pytest.mark.parametrize("phase", [COPYING, STOPPING, SYNCING])
async def test_a_restart_of_the_target_fails_the_move(tmp_path, phase):
    async with volume_nodes(tmp_path) as (a, b, _):
        await copied(a, b)
        at(phase, a, b)
        await b.restart()
        at(phase, b)
        assert await error_of(b) == "the target node restarted during the move"
        assert b.on_disk() == []


@pytest.mark.parametrize(("outcome", "kept"), [(DONE, True), (FAILED, False), (None, True)])
async def test_an_installed_volume_waits_for_the_outcome_across_a_restart(tmp_path, outcome, kept):
    async with volume_nodes(tmp_path) as (a, b, _):
        await b.volumes.create("other")
        await installed(a, b)
        await b.restart()
        assert (await b.volumes.prune(lambda volume: volume.name == "db")).names == ()
        at(SYNCING, b)
        await reaches(b, TransferStage.INSTALLED)

        b.assign(*([replace(MOVE, phase=outcome)] if outcome else []))

        await eventually(lambda: not any(volume.move_id for volume in b.volumes.all()))
        assert b.on_disk() == (["db", "other"] if kept else ["other"])


async def test_a_crash_between_two_installs_fails_the_move_and_leaves_nothing(tmp_path):
    move = replace(MOVE, volumes=("db", "logs"))
    async with volume_nodes(tmp_path) as (a, b, _):
        await installed(a, b, move)
        await b.stop()
        (b.directory / "volumes" / "logs").rename(b.directory / "volumes" / ".staging-m1-1")
        await b.start()
        at(SYNCING, b, move=move)
        assert "restarted" in await error_of(b)
        at(FAILED, b, move=move)
        await eventually(lambda: b.on_disk() == [])


async def test_a_cancelled_move_removes_its_staging_and_a_failed_one_no_other_volume(tmp_path):
    async with volume_nodes(tmp_path) as (a, b, _):
        await b.volumes.create("db")
        await copied(a, b)
        b.write("db", "not from the move")
        at(FAILED, b)
        await eventually(lambda: b.on_disk() == ["db"])
        assert b.read("db") == "not from the move"


@pytest.mark.parametrize("is_replaceable", [True, False])
async def test_a_move_replaces_only_a_replaceable_copy(tmp_path, is_replaceable):
    stale = AssignedVolume(name="db", stale="it was moved to a", is_replaceable=is_replaceable)
    async with volume_nodes(tmp_path) as (a, b, _):
        for node in (a, b):
            await node.volumes.create("db")
            node.write("db", node.id)
        at(SYNCING, a)
        b.assign(stale, replace(MOVE, phase=SYNCING))
        if is_replaceable:
            await reaches(b, TransferStage.INSTALLED)
        else:
            assert "on the target node, volume db already exists" in await error_of(b)
        assert b.read("db") == ("a" if is_replaceable else "b")


@pytest.mark.parametrize("dead", ["a", "b"])
async def test_a_dead_peer_fails_a_move_whose_users_are_stopped(tmp_path, dead):
    async with volume_nodes(tmp_path, rate=8) as (a, b, _):
        await copied(a, b)
        await stop_users(a, b)
        gone, left = (a, b) if dead == "a" else (b, a)
        await gone.stop()
        expected = "source node is not reachable" if dead == "a" else "no response from the target"
        assert expected in await error_of(left)


@pytest.mark.parametrize("reason", ["does not exist", "driver options", "standalone container"])
async def test_the_source_reports_why_it_cannot_serve(tmp_path, reason):
    async with volume_nodes(tmp_path) as (a, b, _):
        if reason == "driver options":
            options = {"type": "tmpfs", "device": "tmpfs"}
            await a.volumes.create("db", driver=Driver(options=options))
        elif reason == "standalone container":
            await a.run_container("mine", "db", is_task=False)
        at(COPYING, a, b)
        assert reason in await error_of(a)
        assert reason in await error_of(b)


async def test_a_failed_pull_is_repeated_for_a_new_task_and_otherwise_fails_the_move(tmp_path):
    def of(task_id):
        return replace(MOVE, images=(MoveImage(task_id=task_id, image="pg:16"),))

    async with volume_nodes(tmp_path, rate=5) as (a, b, c):
        await a.volumes.create("db")
        for node in (b, c):
            node.pull_errors["t1"] = NotFoundError("No such image: pg:16")
        at(COPYING, a, b, move=of("t1"))
        await eventually(lambda: b.sync._copying)
        at(COPYING, b, move=of("t2"))
        await reaches(b, TransferStage.COPIED)
        assert b.pulled == ["pg:16"]

        at(COPYING, c, move=replace(of("t1"), target_id="c"))
        assert "cannot pull an image: No such image" in await error_of(c)


async def test_two_moves_copy_at_a_time_but_stopped_users_never_wait(tmp_path):
    images = (MoveImage(task_id="t", image="pg"),)
    moves = [replace(MOVE, id=f"m{n}", volumes=(f"v{n}",), images=images) for n in range(4)]
    async with volume_nodes(tmp_path) as (a, b, _):
        for move in moves:
            await a.volumes.create(move.volumes[0])
        b.pull_gate.clear()
        for node in (a, b):
            node.assign(*moves[:3], replace(moves[3], phase=SYNCING))
        await reaches(b, TransferStage.INSTALLED, "m3")
        assert len(b.sync._copying) == 2

        b.pull_gate.set()
        for move in moves[:3]:
            await reaches(b, TransferStage.COPIED, move.id)


REFUSED = {
    "another node": ("c", Request(move_id="m1", volume="db")),
    "another node's control stream": ("c", Request(move_id="m1")),
    "another volume": ("b", Request(move_id="m1", volume="secret")),
    "a path": ("b", Request(move_id="m1", volume="db/../secret")),
    "an unknown move": ("b", Request(move_id="m9", volume="db")),
    "a move that has ended": ("b", Request(move_id="m2", volume="secret")),
    "another move than the leader has checked": (None, Request(move_id="m3", volume="secret")),
}


@pytest.mark.parametrize(("node_id", "request_"), REFUSED.values(), ids=REFUSED)
async def test_a_hostile_node_gets_nothing(tmp_path, node_id, request_):
    ended = replace(MOVE, id="m2", volumes=("secret",), phase=DONE)
    others = replace(MOVE, id="m3", volumes=("secret",), target_id="c")
    async with volume_nodes(tmp_path, rate=50) as (a, b, c):
        for name in ("db", "secret"):
            await a.volumes.create(name)
        a.assign(MOVE, ended, others)
        b.volumes.membership.assign("b", VolumeAssignments(moves=(MOVE,)))
        hostile = c if node_id == "c" else b
        stream = await (hostile.direct("a", "a") if node_id else b.relayed("m1"))

        await send(stream, request_)

        status = await receive(stream, SourceStatus)
        assert ("no active move" in status.error, status.records) == (True, {})
        with pytest.raises(UnavailableError):
            await stream.read()


async def test_streams_are_cut_when_the_move_ends(tmp_path):
    async with volume_nodes(tmp_path) as (a, b, _):
        await a.volumes.create("db")
        stream = await b.direct("a", "a")
        await send(stream, Request(move_id="m1", volume="db"))
        at(COPYING, a)  # after the request
        assert await receive(stream, SourceStatus) == SourceStatus()

        a.assign()
        with pytest.raises(UnavailableError, match="lost"):
            await stream.read()


@pytest.mark.parametrize("data", [b"\xff\xff\xff\xff", b"\0\0\0\1\xc1", b"\0\0\0\1\x90more"])
async def test_malformed_messages_are_refused(data):
    one, other = map(ByteStream, await stream_pair(BOUNDS))
    await one.write(data)
    with pytest.raises(InvalidInputError):
        await receive(other, Request)
    one.close()
    other.close()
