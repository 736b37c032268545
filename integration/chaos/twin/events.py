"""What happens to the hosts. Each event repairs its fault, and returns what it may have cost the protected stack."""

import itertools
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from integration.chaos.twin.rule import (
    FAILOVER_SECONDS,
    HANDOVER_SECONDS,
    LEADER_FAILOVER_SECONDS,
    Allowance,
)
from integration.chaos.twin.swarm import TwinSwarm
from integration.support.host import wait_for

MANAGERS, WITH_WORKERS = ("m1", "m2", "m3"), ("m1", "w1", "w2")
RECONNECT_SECONDS = 10.0
"""From the end of a fault until a paused database answers again."""
OUTAGE_SECONDS = 40
"""Longer than a lease and the wait after it."""


@dataclass(frozen=True)
class Event:
    title: str
    run: Callable[[TwinSwarm], Allowance]
    hosts: tuple[str, ...] = MANAGERS


def _failover_seconds(swarm: TwinSwarm) -> float:
    return LEADER_FAILOVER_SECONDS if swarm.source == swarm.leader else FAILOVER_SECONDS


def _cut_source(swarm: TwinSwarm, seconds: float) -> Allowance:
    swarm.cut(swarm.source, swarm.others)
    time.sleep(seconds)
    swarm.cluster.heal()
    down = min(seconds + RECONNECT_SECONDS, _failover_seconds(swarm))
    return Allowance(down_seconds=down, lost_seconds=swarm.cut_off_loss)


def _cut_all(swarm: TwinSwarm) -> Allowance:
    """The source cannot tell this from being cut off alone, so it pauses. Nothing can fail over."""
    for name, other in itertools.combinations(swarm.cluster.hosts, 2):
        swarm.cut(name, [other])
    time.sleep(OUTAGE_SECONDS)
    swarm.cluster.heal()
    return Allowance(down_seconds=OUTAGE_SECONDS + RECONNECT_SECONDS)


def _cut_from_managers(swarm: TwinSwarm) -> Allowance:
    swarm.cut(swarm.source, swarm.managers)
    time.sleep(60)
    swarm.cluster.heal()
    return Allowance(extra_seconds=HANDOVER_SECONDS)


def _switch_off(swarm: TwinSwarm, names: list[str]) -> None:
    for name in names:
        swarm.cluster.power_cut(name)
    time.sleep(OUTAGE_SECONDS)
    swarm.cluster.start(*names)


def _lose_others(swarm: TwinSwarm) -> Allowance:
    began = time.monotonic()
    _switch_off(swarm, swarm.others)
    return Allowance(down_seconds=time.monotonic() - began + RECONNECT_SECONDS)


def _lose_quorum(swarm: TwinSwarm) -> Allowance:
    _switch_off(swarm, swarm.managers)
    return Allowance()


def _kill_swarmd(swarm: TwinSwarm, seconds: float, allowed: Allowance) -> Allowance:
    swarm.cluster.kill(swarm.source)
    time.sleep(seconds)
    swarm.cluster.start(swarm.source)
    return allowed


def _kill_swarmd_for_long(swarm: TwinSwarm) -> Allowance:
    """Without swarmd, the source reaches nobody and cannot pause. A late start finds the stack failed over."""
    return _kill_swarmd(
        swarm, 20, Allowance(extra_seconds=HANDOVER_SECONDS, lost_seconds=swarm.lease_loss)
    )


def _restart_locked(swarm: TwinSwarm) -> Allowance:
    source = swarm.cluster[swarm.source]
    source.ctl("swarm", "update", "--autolock=true")
    key = source.ctl("swarm", "unlock-key", "-q").stdout
    swarm.settle()
    source.stop()
    source.start()
    time.sleep(90)
    source.ctl("swarm", "unlock", text=key)
    wait_for("a leader", lambda: source.ctl("swarm", "update", "--autolock=false"))
    return Allowance()


def _restart(swarm: TwinSwarm) -> Allowance:
    cluster = swarm.cluster
    for name in cluster.hosts:
        cluster.stop(name)
        cluster.start(name)
        wait_for("all nodes", lambda: cluster.ready(swarm.manager) == {*cluster.hosts})
    with ThreadPoolExecutor() as pool:
        list(pool.map(cluster.stop, cluster.hosts))
    cluster.start()
    return Allowance()


def _reboot_source(swarm: TwinSwarm) -> Allowance:
    swarm.shut_down(swarm.source)
    time.sleep(60)
    swarm.cluster.start(swarm.source)
    return Allowance()


def _reboot_all(swarm: TwinSwarm, *, at_once: bool) -> Allowance:
    if at_once:
        swarm.shut_down(*swarm.cluster.hosts)
    else:
        swarm.shut_down(*swarm.others)
        swarm.shut_down(swarm.source)
    swarm.cluster.start(*swarm.others)
    time.sleep(60)
    swarm.cluster.start(swarm.source)
    return Allowance(extra_seconds=HANDOVER_SECONDS)


def _cut_power(swarm: TwinSwarm) -> Allowance:
    swarm.cluster.power_cut(swarm.source)
    swarm.wait_for_write(swarm.protected)
    swarm.cluster.start(swarm.source)
    return Allowance(down_seconds=_failover_seconds(swarm), lost_seconds=swarm.dead_loss)


def _cut_power_twice(swarm: TwinSwarm) -> Allowance:
    first = _cut_power(swarm)
    swarm.settle()
    return max(first, _cut_power(swarm), key=lambda allowed: allowed.down_seconds)


EVENTS = {
    **{
        f"cut-{seconds}": Event(
            f"the source's private link is cut for {seconds} s",
            partial(_cut_source, seconds=seconds),
        )
        for seconds in (16, 21, 34)
    },
    "cut-all": Event("all private links are cut for 40 s", _cut_all),
    "others-off": Event("the other two hosts are off for 40 s", _lose_others),
    "kill": Event(
        "`kill -9` of swarmd, started again after 10 s",
        partial(_kill_swarmd, seconds=10, allowed=Allowance()),
    ),
    "kill-slow": Event("`kill -9` of swarmd, started again after 20 s", _kill_swarmd_for_long),
    "autolock": Event("a restart of swarmd with autolock, unlocked after 90 s", _restart_locked),
    "restarts": Event("restarts of swarmd, in turn and all at once", _restart),
    "reboot": Event("the source shuts down, and boots after 60 s", _reboot_source),
    "reboot-all": Event(
        "all hosts reboot; the source stops last, and boots 60 s later",
        partial(_reboot_all, at_once=False),
    ),
    "reboot-at-once": Event(
        "all hosts stop at once; the source boots 60 s later", partial(_reboot_all, at_once=True)
    ),
    "dead": Event("the source loses power until the failover", _cut_power),
    "dead-twice": Event("two such power cuts in a row", _cut_power_twice),
    "cut-managers": Event(
        "the source reaches only its standby for 60 s", _cut_from_managers, WITH_WORKERS
    ),
    "no-quorum": Event("no quorum for 40 s; the standby is up", _lose_quorum, WITH_WORKERS),
}
