"""Runs one setup in virtual time."""

import asyncio
import random

import pytest

from common.features import SUPPORTED
from tests.simulation.operated_swarm import _without_thread
from tests.simulation.raft.virtual_time import VirtualLoop
from tests.simulation.twin import hosts
from tests.simulation.twin.faults import Faults
from tests.simulation.twin.oracle import Rule
from tests.simulation.twin.swarm import TwinSwarm
from worker.volumes.standbys import copy, old_copy, source, unchanged
from worker.volumes.tracking import tracker

SETTLE_SECONDS_MAX, RUN_SECONDS_MAX = 60, 2000
QUIET_SECONDS = 12
"""Longer than the interval of syncs."""


async def _settle(swarm, quiet_seconds):
    """Waits until the stack is served and protected, and no Raft entry has been written for so long."""
    quiet = 0
    for _ in range(SETTLE_SECONDS_MAX + quiet_seconds):
        count = len(swarm.entries)
        await asyncio.sleep(1)
        quiet = quiet + 1 if swarm.leader and len(swarm.entries) == count else 0
        if swarm.oracle.is_settled and quiet >= quiet_seconds:
            return
    rule = Rule.IDLE if swarm.oracle.is_settled else Rule.SETTLES
    swarm.oracle.violated(rule, f"after {SETTLE_SECONDS_MAX} s")


def run(setup, directory, features=SUPPORTED, quiet_seconds=QUIET_SECONDS):
    """Returns the oracle."""

    async def simulate():
        swarm = TwinSwarm(setup, features, directory)
        await swarm.deploy()
        await _settle(swarm, 4)
        await asyncio.gather(*map(Faults(swarm).inject, setup.faults))
        await _settle(swarm, quiet_seconds)
        return swarm.oracle

    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(asyncio, "to_thread", _without_thread)
        monkeypatch.setattr(tracker, "TracedDisk", hosts.refuse_trace)
        monkeypatch.setattr(source, "send_sync", hosts.send_sync)
        monkeypatch.setattr(copy, "receive_sync", hosts.receive_sync)
        monkeypatch.setattr(old_copy, "start_helper", hosts.read_old_copy)
        monkeypatch.setattr(unchanged, "digest_of", hosts.digest_of)
        loop = VirtualLoop(random.Random(setup.seed))
        task = loop.process("test").spawn(simulate())
        try:
            for _ in range(RUN_SECONDS_MAX):
                loop.run(loop.time() + 1)
                if task.done():
                    return task.result()
        finally:
            loop.bury()
    raise AssertionError("the run does not end")
