"""A manager records the enabled features on its disk."""

import asyncio
import random
from dataclasses import replace

import pytest

from cli.swarmd.node.enabled_features import RETRY_SECONDS, follow_features
from cli.swarmd.node.state_directory import NEEDS_0_2_0, Membership, NodePaths
from common.encoding.codec import decode
from common.errors import SystemFailureError
from common.features import SUPPORTED
from common.model.cluster import Cluster
from manager.store.changes import Create
from manager.store.store import memory_store
from tests.support.fake_clock import FakeClock, settle

MANAGER = Membership(node_id="n", address="192.0.2.1", cluster_id="c", member_id="0" * 16)


def as_0_1_0_reads(directory) -> Membership:
    return decode(Membership, (directory / "node").read_bytes())


async def test_features_are_recorded_once_the_disk_allows_it(tmp_path):
    clock, paths = FakeClock(), NodePaths(tmp_path)
    store = memory_store(clock, random.Random(1))
    paths.membership.write(MANAGER)
    async with asyncio.TaskGroup() as group:
        following = group.create_task(follow_features(store, paths, clock))
        await settle()
        assert as_0_1_0_reads(tmp_path) == MANAGER
        paths.log.touch()  # a file where the directory should be
        await store.propose([Create(object=Cluster(id="c", features=SUPPORTED))])
        await settle()
        paths.log.unlink()
        await clock.advance(RETRY_SECONDS)
        following.cancel()
    assert (paths.log / "features").read_text().splitlines() == sorted(SUPPORTED)
    assert as_0_1_0_reads(tmp_path).removed == NEEDS_0_2_0
    assert paths.membership.read() == MANAGER


@pytest.mark.parametrize("change", [{"member_id": ""}, {"removed": "not part of this swarm"}])
def test_a_demoted_or_removed_manager_may_run_0_1_0(tmp_path, change):
    paths = NodePaths(tmp_path)
    paths.features.add(SUPPORTED)
    paths.membership.write(MANAGER)
    paths.membership.write(replace(paths.membership.read(), **change))
    assert as_0_1_0_reads(tmp_path) == paths.membership.read() == replace(MANAGER, **change)


async def test_an_unknown_feature_is_recorded_and_stops_the_manager(tmp_path):
    clock, paths = FakeClock(), NodePaths(tmp_path)
    store = memory_store(clock, random.Random(1))
    await store.propose([Create(object=Cluster(id="c", features=("later",)))])
    with pytest.raises(SystemFailureError, match=r"does not support \(later\)\. Upgrade swarmd"):
        await follow_features(store, paths, clock)
    assert paths.features.read() == ["later"]
