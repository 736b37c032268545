"""What a node makes of what it finds on its disk, before anything of it runs."""

import asyncio
import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from cli.swarmd.local_api import LocalApi
from cli.swarmd.node.member import MemberDependencies
from cli.swarmd.node.state_directory import Membership, NodePaths
from cli.swarmd.node.swarm_node import SwarmNode
from common.errors import (
    ConflictError,
    InvalidInputError,
    UnavailableError,
)
from common.events import EventLog
from common.model.node import Role, TlsInfo
from common.pki.lock import Lock
from manager.api.interfaces import LocalState
from manager.api.parse.cluster_spec import parse_init_request
from manager.raft.storage.open_storage import Storage
from tests.support.fake_clock import FakeClock
from tests.support.pki import CLUSTER_ID, NOW, credentials, identity, root_of
from worker.dataplane.tunnel_sockets import TunnelSockets

MEMBER = Membership(
    node_id="node1", address="192.0.2.1", cluster_id=CLUSTER_ID, member_id="a" * 16, port=2377
)


async def addresses() -> Mapping[str, Sequence[str]]:
    return {}


@dataclass
class FakeWorker:
    trust: TlsInfo | None = None
    data_path_address: str = ""

    def __post_init__(self) -> None:
        self.description = self.agent = self.stand_in = self.images = self
        self.requests = self.volume_sync = SimpleNamespace()
        self.tunnel = TunnelSockets(lambda: None, str)

    def show_trust(self, trust: TlsInfo | None) -> None:
        self.trust = trust

    def show_data_path(self, address: str) -> None:
        self.data_path_address = address

    def show_addresses(self, addresses: object) -> None:
        self.addresses = addresses

    def run_dataplane(self, node_id: str) -> None:
        pass

    async def abandon_volumes(self) -> None:
        pass

    async def forget_tasks(self) -> None:
        pass

    async def manifest(self, name: object, _registry_auth: str) -> tuple[str, bytes]:
        raise UnavailableError(f"no registry for {name}")

    async def run_agent(
        self, _node_id: str, _connect: object, _blobs: object, _sources: object
    ) -> None:
        await asyncio.Event().wait()


def node_in(
    data_root: Path, clock: FakeClock | None = None, worker: FakeWorker | None = None
) -> SwarmNode:
    clock = clock or FakeClock()
    return SwarmNode(
        MemberDependencies(
            data_root=data_root,
            worker=cast("Any", worker or FakeWorker()),
            api=LocalApi(),
            addresses=addresses,
            events=EventLog(clock),
            clock=clock,
            rng=random.Random(1),
        )
    )


async def test_a_member_whose_log_is_gone_takes_part_no_more(tmp_path: Path) -> None:
    """With an empty log it would vote for whoever lacks what it has acknowledged."""
    paths = NodePaths(tmp_path / "swarm")
    paths.certificates.write(credentials(identity("node1")))
    paths.membership.write(MEMBER)
    async with node_in(tmp_path) as node:
        assert node.local_state() is LocalState.ERROR
        assert "log is missing" in node.local_error()
        assert node.manager is None
    assert not paths.log.exists()


async def test_a_manager_does_not_open_the_log_of_a_later_release(tmp_path: Path) -> None:
    locked_in(tmp_path).features.add(["later"])
    async with node_in(tmp_path) as node:
        assert node.local_state() is LocalState.ERROR
        assert "does not support (later)" in node.local_error()


# ----------------------------------------------------------------------------------- locked

LOCK = Lock(b"1" * 32)


def locked_in(data_root: Path) -> NodePaths:
    paths = NodePaths(data_root / "swarm")
    paths.node_keys.begin(LOCK)
    Storage.at(paths.log, paths.node_keys.log_key).open().close()
    paths.certificates.write(credentials(identity("node1")))
    paths.membership.write(MEMBER)
    return paths


async def test_a_locked_manager_waits_for_its_key(tmp_path: Path) -> None:
    locked_in(tmp_path)
    async with node_in(tmp_path) as node:
        assert node.local_state() is LocalState.LOCKED
        assert node.local_error().startswith("Swarm is encrypted and needs to be unlocked")
        assert (node.manager, node.node_id) == (None, "")
        for key, reason in (
            ("nonsense", "invalid key string"),
            (Lock(b"2" * 32).text, "swarm could not be unlocked: invalid key provided"),
        ):
            with pytest.raises(InvalidInputError) as refused:
                await node.unlock(key)
            assert str(refused.value) == reason
        assert node.local_state() is LocalState.LOCKED


async def test_a_locked_manager_makes_and_joins_no_other_swarm(tmp_path: Path) -> None:
    locked_in(tmp_path)
    async with node_in(tmp_path) as node:
        with pytest.raises(UnavailableError, match="already part of a swarm"):
            await node.init(parse_init_request({}))
        with pytest.raises(UnavailableError, match="already part of a swarm"):
            await node.init(parse_init_request({"ForceNewCluster": True}))
    assert NodePaths(tmp_path / "swarm").node_keys.is_locked()


async def test_a_locked_manager_leaves_without_its_key(tmp_path: Path) -> None:
    paths = locked_in(tmp_path)
    async with node_in(tmp_path) as node:
        await node.leave(force=True)
        assert node.local_state() is LocalState.INACTIVE
        with pytest.raises(ConflictError, match="swarm is not locked"):
            await node.unlock(LOCK.text)
    assert paths.membership.read() is None
    assert not paths.log.exists()
    assert not paths.certificates.key.exists()


# ----------------------------------------------------------------------------------- workers


async def test_a_worker_whose_certificate_ran_out_says_so_as_long_as_that_is_so(
    tmp_path: Path,
) -> None:
    """Its containers go on, and with another clock it may be a node as before."""
    paths, clock, worker = NodePaths(tmp_path / "swarm"), FakeClock(NOW), FakeWorker()
    issued = credentials(identity("node1", Role.WORKER), now=NOW, lifetime_seconds=7200.0)
    paths.certificates.write(issued)
    paths.membership.write(replace(MEMBER, member_id=""))
    async with node_in(tmp_path, clock, worker) as node:
        assert node.local_state() is LocalState.ACTIVE
        assert worker.trust is not None
        assert worker.trust.trust_root == root_of().certificate.decode()
        clock._now = NOW + 7201.0
        assert node.local_state() is LocalState.ERROR
        assert "expired on" in node.local_error()
        assert "leave the swarm" in node.local_error()
        clock._now = NOW
        assert (node.local_state(), node.local_error()) == (LocalState.ACTIVE, "")


async def test_a_worker_has_no_log_though_a_crash_may_have_left_one(tmp_path: Path) -> None:
    """With it, it would take part under an id that was removed, should it ever be a manager again."""
    paths = NodePaths(tmp_path / "swarm")
    paths.certificates.write(credentials(identity("node1", Role.WORKER)))
    paths.membership.write(replace(MEMBER, member_id=""))
    paths.log.mkdir()
    (paths.log / "log-1").touch()
    async with node_in(tmp_path):
        assert not paths.log.exists()
