"""What becomes of a node in a swarm, as the tables in cli/swarmd/README.md have it. Lives are stand-ins here."""

import asyncio
import random
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from typing_extensions import override

from cli.swarmd.local_api import LocalApi
from cli.swarmd.node import join
from cli.swarmd.node.address_history import AddressHistory
from cli.swarmd.node.lifecycle import PROMOTE_RETRY_SECONDS, Lifecycle, Running
from cli.swarmd.node.manager_client import RefusedError
from cli.swarmd.node.member import MemberDependencies, Start
from cli.swarmd.node.role_change import follow_role, start_promotion
from cli.swarmd.node.state_directory import Membership
from cli.swarmd.node.swarm_node import SwarmNode
from common.aio.doorbell import Doorbell
from common.errors import SwarmdError, SystemFailureError, UnavailableError
from common.events import EventLog
from manager.api.interfaces import LocalState
from manager.raft.membership import Peer, RaftStatus
from tests.cli.swarmd.node.test_swarm_node import FakeWorker
from tests.support.fake_clock import FakeClock, settle
from tests.support.raft_status import status_of

WORKER = Membership(
    node_id="n1", address="192.0.2.1", cluster_id="c", port=2377, managers=("192.0.2.9:2377",)
)
MANAGER = replace(WORKER, member_id="a" * 16)
JOINER = replace(MANAGER, is_joining=True)
PROMOTED = replace(JOINER, is_promoted=True)
TURNED_SECONDS_MAX = 30


@dataclass
class FakeManager:
    is_member: bool = False

    def status(self) -> RaftStatus:
        me = Peer(member_id="a" * 16, node_id="n1", address="192.0.2.1:2377")
        return status_of(me, is_member=self.is_member)


@dataclass
class FakeLife:
    membership: Membership
    changed: Doorbell
    manager: FakeManager | None
    rejection: str = ""
    is_removed_from_raft: bool = False
    wants_to_manage: bool = False
    taken_back: bool = False
    history: AddressHistory = field(default_factory=AddressHistory)
    tls: Any = field(default_factory=lambda: SimpleNamespace(client=object))

    def is_to_be_promoted(self) -> bool:
        return self.wants_to_manage

    def is_promotion_cancelled(self) -> bool:
        return self.taken_back

    def other_managers(self) -> tuple[str, ...]:
        return ()

    def failure(self) -> str:
        return ""


class FakeLiving(Lifecycle):
    """Lives begin and end at once."""

    def __init__(self, data_root: Path) -> None:
        self.clock = FakeClock()
        deps = MemberDependencies(
            data_root=data_root,
            worker=cast("Any", FakeWorker()),
            api=LocalApi(),
            addresses=_no_addresses,
            events=EventLog(self.clock),
            clock=self.clock,
            rng=random.Random(1),
        )
        super().__init__(deps, follow_role)
        self.begun: list[Membership] = []
        self.stood: list[tuple[LocalState, str, object]] = []
        """How the node stood to the swarm when these began: state, id, manager."""
        self._node = SwarmNode(deps)
        self._node._lifecycle = self
        self.refuses_managers = False

    @override
    async def start(self, membership: Membership, start: Start) -> Running:
        self.begun.append(membership)
        self.stood.append((self._node.local_state(), self._node.node_id, self._node.manager))
        if membership.member_id and self.refuses_managers:
            raise SystemFailureError("the address is taken")
        manager = FakeManager() if membership.member_id else None
        member = FakeLife(membership, Doorbell(self.clock), manager)
        loop = asyncio.get_running_loop()
        task = self.background.spawn(_for_ever())
        return Running(member=cast("Any", member), task=task, joined=loop.create_future())

    @property
    def member(self) -> FakeLife:
        assert self.running is not None
        return cast("FakeLife", self.running.member)

    async def begin(self, membership: Membership) -> FakeLife:
        self.paths.membership.write(membership)
        self.set_running(await self.start(membership, cast("Any", None)))
        member = self.member
        await settle()
        return member

    async def turned(self) -> Membership:
        """What it remembers once it has turned, if it does; its files are removed in threads."""
        await settle()
        async with asyncio.timeout(TURNED_SECONDS_MAX):
            while self.change_lock.locked():
                await asyncio.sleep(0.001)
                await settle()
        kept = self.paths.membership.read()
        assert kept is not None
        if not kept.removed:
            assert self.member.membership == kept
        return kept


async def _no_addresses() -> Mapping[str, Sequence[str]]:
    return {}


async def _for_ever() -> None:
    await asyncio.Event().wait()


@pytest.fixture
async def lifecycle(tmp_path: Path) -> AsyncIterator[FakeLiving]:
    made, over = FakeLiving(tmp_path), asyncio.Event()
    made.paths.make()
    opened = asyncio.Event()

    async def own() -> None:
        await made.background.open()
        opened.set()
        await over.wait()
        await made.background.close(None)

    owner = asyncio.get_running_loop().create_task(own())
    await opened.wait()
    yield made
    over.set()
    await owner


@pytest.fixture(autouse=True)
def nobody_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    answer(monkeypatch, UnavailableError("nobody answers"))


def answer(monkeypatch: pytest.MonkeyPatch, error: SwarmdError) -> None:
    """What the managers answer that are asked to add this one."""

    async def ask(*_: object, **__: object) -> bytes:
        raise error

    monkeypatch.setattr(join, "ask", ask)


def ring(member: FakeLife, **changes: object) -> None:
    for name, value in changes.items():
        setattr(member, name, value)
    member.changed.ring()


# ------------------------------------------------------------------------------------ a worker


async def test_a_worker_that_is_to_be_a_manager_joins_the_log_under_a_fresh_id(
    lifecycle: FakeLiving,
) -> None:
    member = await lifecycle.begin(WORKER)
    old_log = lifecycle.paths.log / "log-1"
    old_log.parent.mkdir()
    old_log.touch()  # of when it was a manager before: a crash had kept it from going
    ring(member, wants_to_manage=True)
    kept = await lifecycle.turned()
    assert kept == replace(PROMOTED, member_id=kept.member_id)
    assert len(kept.member_id) == 16
    assert not old_log.exists()
    assert lifecycle.state() is LocalState.ACTIVE


async def test_a_worker_that_cannot_listen_stays_one_and_tries_again_later(
    lifecycle: FakeLiving,
) -> None:
    member = await lifecycle.begin(WORKER)
    lifecycle.refuses_managers = True
    ring(member, wants_to_manage=True)
    assert await lifecycle.turned() == WORKER
    ring(lifecycle.member, wants_to_manage=True)
    assert await lifecycle.turned() == WORKER
    assert [bool(one.member_id) for one in lifecycle.begun] == [False, True, False]
    lifecycle.refuses_managers = False
    await lifecycle.clock.advance(PROMOTE_RETRY_SECONDS)
    assert (await lifecycle.turned()).is_promoted


async def test_a_worker_that_the_swarm_does_not_know_is_removed(lifecycle: FakeLiving) -> None:
    member = await lifecycle.begin(WORKER)
    ring(member, rejection="it is not part of this swarm")
    kept = await lifecycle.turned()
    assert kept.removed.startswith("it is not part of this swarm; leave")
    assert lifecycle.state() is LocalState.ERROR


# --------------------------------------------------------------------------------- one that joins


async def test_a_promoted_node_is_a_manager_once_its_addition_is_committed(
    lifecycle: FakeLiving,
) -> None:
    member = await lifecycle.begin(PROMOTED)
    await lifecycle.clock.advance(30.0)
    assert member.membership.is_joining
    assert member.manager is not None
    member.manager.is_member = True
    await lifecycle.clock.advance(30.0)
    kept = await lifecycle.turned()
    assert replace(kept, managers=()) == replace(MANAGER, managers=())


TAKEN_BACK: dict[str, dict[str, object]] = {
    "it is to be a worker after all": {"taken_back": True},
    "its log says that it was removed": {"is_removed_from_raft": True},
}


@pytest.mark.parametrize("changed", TAKEN_BACK.values(), ids=TAKEN_BACK)
async def test_a_promoted_node_is_a_worker_again_when(
    lifecycle: FakeLiving, changed: Mapping[str, object]
) -> None:
    member = await lifecycle.begin(PROMOTED)
    ring(member, **changed)
    assert await lifecycle.turned() == WORKER


async def test_a_promoted_node_that_is_refused_is_a_worker_and_tries_again_with_another_id(
    lifecycle: FakeLiving, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer(monkeypatch, RefusedError(409, "that member was removed"))
    await lifecycle.begin(PROMOTED)
    assert await lifecycle.turned() == WORKER
    ring(lifecycle.member, wants_to_manage=True)
    assert await lifecycle.turned() == WORKER
    answer(monkeypatch, UnavailableError("nobody answers"))
    await lifecycle.clock.advance(PROMOTE_RETRY_SECONDS)
    kept = await lifecycle.turned()
    assert kept.is_promoted
    assert kept.member_id != PROMOTED.member_id


async def test_a_promoted_node_goes_on_asking_where_a_manager_does_not_know_of_it_yet(
    lifecycle: FakeLiving, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer(monkeypatch, RefusedError(403, "node n1 is not a manager of this swarm"))
    await lifecycle.begin(PROMOTED)
    await lifecycle.clock.advance(60.0)
    assert await lifecycle.turned() == PROMOTED
    assert len(lifecycle.begun) == 1


async def test_a_node_that_joins_with_a_token_and_is_refused_is_no_worker(
    lifecycle: FakeLiving, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer(monkeypatch, RefusedError(403, "this node is not part of this swarm"))
    await lifecycle.begin(JOINER)
    assert (await lifecycle.turned()).removed == "this node is not part of this swarm"


async def test_after_a_restart_a_promoted_node_that_cannot_listen_is_a_worker(
    lifecycle: FakeLiving,
) -> None:
    lifecycle.refuses_managers = True
    lifecycle.set_running(await start_promotion(lifecycle, PROMOTED))
    assert await lifecycle.turned() == WORKER


# --------------------------------------------------------------------------------------- a manager


async def test_a_manager_that_was_taken_out_of_the_log_is_a_worker_and_keeps_its_id(
    lifecycle: FakeLiving,
) -> None:
    member = await lifecycle.begin(MANAGER)
    (lifecycle.paths.log).mkdir()
    ring(member, is_removed_from_raft=True)
    assert await lifecycle.turned() == WORKER
    assert not lifecycle.paths.log.exists()


async def test_a_manager_that_is_only_told_to_be_a_worker_keeps_its_log(
    lifecycle: FakeLiving,
) -> None:
    """Whoever tells it may be behind; its log holds what it has acknowledged."""
    member = await lifecycle.begin(MANAGER)
    ring(member)
    assert await lifecycle.turned() == MANAGER
    assert member.membership == MANAGER


TURNS: dict[str, tuple[Membership, dict[str, object]]] = {
    "a manager to a worker": (MANAGER, {"is_removed_from_raft": True}),
    "a worker to a manager": (WORKER, {"wants_to_manage": True}),
}


@pytest.mark.parametrize(("before", "changed"), TURNS.values(), ids=TURNS)
async def test_a_node_is_in_its_swarm_all_the_while_that_it_turns_from(
    lifecycle: FakeLiving, before: Membership, changed: Mapping[str, object]
) -> None:
    member = await lifecycle.begin(before)
    ring(member, **changed)
    await lifecycle.turned()
    assert lifecycle.stood == [(LocalState.INACTIVE, "", None), (LocalState.ACTIVE, "n1", None)]
