"""Samples and counters of containers, from the files of cgroup v1 and v2."""

import asyncio
import math
import os
import shutil
from dataclasses import replace

import pytest

from common.metrics.activity import Activity
from common.metrics.reports import HistoryQuery
from common.metrics.series import unpack
from common.model.container_spec import ContainerSpec, HealthConfig
from tests.support.fake_clock import FakeClock
from tests.support.fake_swarm import FakeEngine
from worker.containers.record import SERVICE_ID_LABEL, Container, ContainerConfig, ContainerState
from worker.kernel.cgroup.interface import Hierarchies
from worker.kernel.cgroup.v1 import CgroupsV1
from worker.kernel.cgroup.v2 import CgroupsV2
from worker.kernel.net.netlink import Interface
from worker.metrics import procfs
from worker.metrics.monitor import Monitor
from worker.metrics.sampler import Sampler
from worker.metrics.task_cpu import CpuMeter
from worker.network.bridge import ALIAS

ID = "a" * 64


def files_v1(seconds):
    return {
        "cpu/cpu.stat": "nr_periods 10\nnr_throttled 4\nthrottled_time 2000000000\n",
        "cpu/cpu.cfs_quota_us": "50000\n",
        "cpu/cpu.cfs_period_us": "100000\n",
        "cpuacct/cpuacct.usage": f"{seconds * 10**9}\n",
        "cpuacct/cpuacct.stat": "user 200\nsystem 100\n",
        "memory/memory.usage_in_bytes": "5000\n",
        "memory/memory.limit_in_bytes": "8192\n",
        "memory/memory.stat": "inactive_file 1\ntotal_cache 1500\ntotal_rss 3000\ntotal_inactive_file 1000\n",
        "memory/cgroup.procs": f"{os.getppid()}\n",
        "pids/cgroup.procs": f"{os.getppid()}\n",
        "blkio/blkio.throttle.io_service_bytes": "999:0 Read 4096\n999:0 Write 512\n999:1 Read 0\nTotal 4608\n",
        "blkio/blkio.throttle.io_serviced": "999:0 Read 2\n999:0 Write 1\nTotal 3\n",
    }


def files_v2(seconds):
    return {
        "./cgroup.controllers": "cpu io memory pids\n",
        "./cgroup.procs": f"{os.getppid()}\n",
        "./cpu.stat": f"usage_usec {seconds * 10**6}\nuser_usec 2000000\nsystem_usec 1000000\n"
        "nr_periods 10\nnr_throttled 4\nthrottled_usec 2000000\n",
        "./cpu.max": "50000 100000\n",
        "./memory.current": "5000\n",
        "./memory.max": "8192\n",
        "./memory.stat": "anon 3000\nfile 1500\ninactive_file 1000\n",
        "./io.stat": "999:0 rbytes=4096 wbytes=512 rios=2 wios=1 dbytes=0 dios=0\n",
    }


class Machine:
    """One container that has just started."""

    def __init__(self, root, version):
        self.root, self.files, self.clock = (
            root,
            (files_v1, files_v2)[version - 1],
            FakeClock(1500.0),
        )
        places = {name: str(root / name) for name in ("cpu", "cpuacct", "memory", "pids", "blkio")}
        groups = (
            CgroupsV1(Hierarchies(places, ""), "p") if version == 1 else CgroupsV2(str(root), "p")
        )
        config = ContainerConfig(
            name="web.1.t",
            spec=ContainerSpec(image="web:1"),
            task_id="t",
            network="host",
            labels={SERVICE_ID_LABEL: "s"},
        )
        self.containers = [
            Container(
                id=ID,
                config=config,
                image_id="",
                created_at=0,
                state=ContainerState.RUNNING,
                started_at=1500.0,
            )
        ]
        self.sampler = Sampler(lambda: self.containers, lambda: groups, root.parent, self.clock)
        self.monitor = Monitor(self.sampler, Activity(self.clock), FakeEngine().facts, self.clock)

    def use(self, cpu_seconds):
        for path, text in self.files(cpu_seconds).items():
            controller, name = path.split("/")
            directory = self.root / controller / "p" / ID
            directory.mkdir(parents=True, exist_ok=True)
            (directory / name).write_text(text)

    async def next_sample(self, cpu_seconds):
        self.clock.skip(15)
        self.use(cpu_seconds)
        await self.sampler.sample(int(self.clock.now() // 15))

    async def history(self, intervals=4):
        return await self.monitor.history(HistoryQuery(intervals=intervals, services=("s",)))


@pytest.fixture(params=[1, 2], ids=["v1", "v2"])
def machine(request, tmp_path):
    return Machine(tmp_path / "cgroup", request.param)


async def test_both_cgroup_versions_give_the_same_counters(machine):
    machine.use(3)
    (container,) = (await machine.monitor.metrics()).containers
    found = container.counters
    assert (found.cpu_seconds, found.cpu_user_seconds, found.cpu_system_seconds) == (3, 2, 1)
    assert (found.cpu_quota_us, found.cpu_period_us) == (50000, 100000)
    assert (found.cpu_periods, found.cpu_throttled_periods, found.cpu_throttled_seconds) == (
        10,
        4,
        2,
    )
    assert (found.memory_usage, found.memory_working_set, found.memory_limit) == (5000, 4000, 8192)
    assert (found.memory_cache, found.memory_rss) == (1500, 3000)
    assert (found.devices, found.interfaces) == ({"999:0": (4096, 512, 2, 1)}, {})
    assert sum(found.processes) == 1


async def test_the_autoscaler_gets_no_cpu_use_of_a_start_period(machine):
    check = HealthConfig(start_period_seconds=25)
    machine.containers = [replace(machine.containers[0], healthcheck=check)]
    meter, found = CpuMeter(machine.sampler, machine.clock), []
    for cpu_seconds in (10, 20, 25, 26):
        machine.clock.skip(10)
        machine.use(cpu_seconds)
        found.append([one.cores for one in await meter.measure({"s"})])
    assert found == [[], [], [], [0.1]]


async def test_cpu_is_a_rate_and_a_restart_is_no_negative_one(machine):
    await machine.next_sample(15)
    await machine.next_sample(45)
    machine.containers = [replace(machine.containers[0], started_at=machine.clock.now())]
    await machine.next_sample(3)
    report = await machine.history(3)
    assert list(unpack(report.total[0], 3)) == pytest.approx([1, 2, 0.2])
    assert report.containers[0].peak[:2] == (2, 4000)
    assert math.isnan(report.current[2])  # the host's network is not the container's traffic


async def test_the_history_has_the_waiting_requests_of_the_selected_services(machine):
    class Router:
        async def waiting(self, services):
            return sum({"a": 1, "b": 2, "other": 4, "unread": math.nan}[one] for one in services)

        def history(self, _services, _intervals):
            return ()

    async def waiting(*services):
        return (
            await monitor.history(HistoryQuery(intervals=1, services=services))
        ).requests_waiting

    clock = machine.clock
    monitor = Monitor(machine.sampler, Activity(clock), FakeEngine().facts, clock, Router)
    assert await waiting("a", "b") == 3
    assert math.isnan(await waiting("a", "unread"))


async def test_a_container_from_before_the_daemon_has_no_rate_since_its_start(machine):
    machine.clock.skip(3600)
    machine.use(1000)
    await machine.sampler.sample(None)
    await machine.next_sample(1003)
    assert (await machine.history()).current[0] == pytest.approx(0.2)


async def test_a_new_container_is_shown_before_its_first_sample(machine):
    machine.clock.skip(2)
    machine.use(1)
    assert (await machine.history()).containers[0].current[:2] == (0.5, 4000)


async def test_a_container_that_ends_keeps_its_history_and_loses_its_series(machine):
    await machine.next_sample(15)
    shutil.rmtree(machine.root)
    assert (await machine.monitor.metrics()).containers == ()
    machine.containers = []
    (ended,) = (await machine.history()).containers
    assert (ended.is_running, ended.average[0], math.isnan(ended.current[0])) == (False, 1, True)


async def test_samples_are_taken_at_multiples_of_the_interval(tmp_path):
    clock = FakeClock(1507.0)
    sampler = Sampler(list, list, tmp_path, clock)
    async with sampler.sampling():
        for expected in (1515, 1530):
            while clock.next_at is None:
                await asyncio.sleep(0.001)
            assert clock.next_at == expected
            await clock.advance(expected - clock.now())
    assert sampler.history.host.last >= 1515 // 15


def test_a_container_can_give_its_interfaces_any_name():
    numbers = " ".join(map(str, range(1, 17)))
    text = f'head\nhead\n    lo: {numbers}\n\udcff"\x1c: {numbers}\neth0:{numbers}\n'
    counters = (1, 2, 3, 4, 9, 10, 11, 12)
    assert procfs.parse_interfaces(text) == {'?"\x1c': counters, "eth0": counters}


def test_the_hosts_traffic_is_counted_once():
    inner = [
        Interface(index=1, name="lo"),
        Interface(index=2, name="swarmd0", kind="bridge", alias=ALIAS),
        Interface(index=3, name="v1", kind="veth", master=2),
    ]
    bond = [
        Interface(index=4, name="eno1", master=5),
        Interface(index=5, name="bond0", kind="bond"),
        Interface(index=6, name="wg0", kind="wireguard"),
    ]
    assert procfs.uplink_names([*inner, *bond]) == {"eno1"}
    assert procfs.uplink_names([*inner, Interface(index=4, name="eth0", kind="veth")]) == {"eth0"}


def test_idle_and_stolen_time_are_not_cpu_use():
    text = "cpu  100 200 300 9000 9000 50 50 9000 0 0\ncpu0 1\nbtime 17\n"
    assert procfs.parse_cpu_times(text) == (3, 4, 17)
