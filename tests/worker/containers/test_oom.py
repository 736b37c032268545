"""The order of OOM kills against a model of the kernel, and their causes from the files of both cgroup versions."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.model.container_spec import ContainerSpec
from common.model.resources import ResourceRequirements
from common.model.stack import STACK_LABEL
from common.model.task import TaskState
from common.system.clock import SystemClock
from tests.worker.agent.test_task_machine import view
from worker.agent.task_machine import decide
from worker.containers.oom import OomScores
from worker.containers.oom_order import KILLED_FIRST, Rank, rank_of, scores_of, write_order
from worker.containers.record import (
    Container,
    ContainerConfig,
    ContainerState,
    MountPoint,
    OomCause,
)
from worker.kernel.cgroup import memory

MIB = 1 << 20
VOLUME = MountPoint(type="volume")


def container(name="1", *, reserved=0, limit=0, score=0, mounts=()):
    none = ResourceRequirements()
    resources = ResourceRequirements(
        limits=replace(none.limits, memory_bytes=limit * MIB),
        reservations=replace(none.reservations, memory_bytes=reserved * MIB),
    )
    config = ContainerConfig(
        name=name, spec=ContainerSpec(image="x", oom_score_adj=score), resources=resources
    )
    return Container(
        id=name,
        config=config,
        image_id="",
        created_at=0,
        state=ContainerState.RUNNING,
        mounts=mounts,
    )


@pytest.mark.parametrize(
    ("options", "used", "rank"),
    [
        ({}, 0, Rank.UNRESERVED),
        (
            {"mounts": (MountPoint(type="tmpfs"), replace(VOLUME, read_only=True))},
            0,
            Rank.UNRESERVED,
        ),
        ({"mounts": (MountPoint(type="bind"),)}, 0, Rank.UNRESERVED_WRITER),
        ({"reserved": 1}, MIB, Rank.RESERVED),
        ({"reserved": 1}, MIB + 1, Rank.UNRESERVED),
        ({"reserved": 1, "mounts": (VOLUME,)}, MIB, Rank.RESERVED_WRITER),
        ({"reserved": 1, "mounts": (VOLUME,)}, MIB + 1, Rank.UNRESERVED_WRITER),
        ({"score": -1}, 0, None),
        ({"score": 1, "reserved": 1}, 0, None),
    ],
)
def test_ranks(options, used, rank):
    assert rank_of(container(**options), used) is rank


PAGES = st.integers(1, 100) | st.integers(1, 1 << 22)


@given(
    st.lists(st.tuples(st.sampled_from(Rank), st.lists(PAGES, min_size=1, max_size=4)), max_size=6),
    PAGES,
)
def test_the_kernel_kills_in_the_order_of_the_ranks(containers, daemon):
    used = [(rank, sum(sizes)) for rank, sizes in containers]
    # The kernel's own memory, here 2 %, absorbs the rounding.
    total = max(int((daemon + sum(size for _, size in used)) * 1.02), 1 << 17)
    scores = scores_of(used, daemon_bytes=daemon, total_bytes=total)
    processes = [(rank, size, scores[rank]) for rank, sizes in containers for size in sizes]
    processes += [(-1, 1, KILLED_FIRST), (len(Rank), daemon, 0)]
    badness = [(size + score * (total // 1000), rank) for rank, size, score in processes]
    killed = [rank for _, rank in sorted(badness, reverse=True)]
    assert killed == sorted(killed)
    assert all(0 < score < KILLED_FIRST for score in scores.values())


class Machine:
    """The files of a host with 1,000 MiB. Each container has one process, whose pid is its id."""

    def __init__(self, root, version):
        self.root, self.is_v1, self.containers, self.killed = root, version == 1, [], set()
        self.oom = OomScores(lambda: self.containers, lambda: self, SystemClock(), str(root))
        self.write("self/statm", "0 0")
        self.set_available(0)

    def write(self, path, text):
        (self.root / path).parent.mkdir(exist_ok=True)
        (self.root / path).write_text(str(text))

    def set_available(self, mib):
        self.write("meminfo", f"MemTotal:  1024000 kB\nMemAvailable:  {mib * 1024} kB\n")

    def add(self, added, used, *, peak=0, hit_limit=False):
        self.containers.append(added)
        self.write(f"{added.id}/oom_score_adj", added.config.spec.oom_score_adj)
        v1 = {
            "stat": f"total_rss {used * MIB}",
            "max_usage_in_bytes": peak * MIB,
            "failcnt": int(hit_limit),
        }
        v2 = {"stat": f"anon {used * MIB}", "peak": peak * MIB, "events": f"oom {int(hit_limit)}"}
        for name, text in (v1 if self.is_v1 else v2).items():
            self.write(f"{added.id}/memory.{name}", text)

    def scores(self):
        self.oom.adjust(self.containers)
        return [
            int((self.root / added.id / "oom_score_adj").read_text()) for added in self.containers
        ]

    def place(self, _controller, name):
        return str(self.root / name)

    def processes(self, name):
        return [int(name), 99]  # the second has ended

    def oom_kills(self, name):
        return int(name in self.killed)


@pytest.fixture(params=[1, 2])
def machine(request, tmp_path):
    return Machine(tmp_path, request.param)


@pytest.mark.parametrize("explicit", [1, 100, 500, 1000])
def test_a_positive_score_is_killed_no_later_than_beside_containers_without_scores(
    machine, explicit
):
    machine.add(container("1", score=explicit), 10)
    machine.add(container("2", mounts=(VOLUME,)), 300)
    machine.add(container("3", score=-500), 10)
    worker, database, spared = machine.scores()
    assert (worker, spared) == (explicit, -500)
    assert database == 0 or 300 + database < 10 + worker


def test_scores_follow_the_usage_and_the_limit_of_the_parent(machine):
    machine.add(container("1", reserved=300), 200)
    machine.add(container("2", reserved=10), 50)
    machine.add(container("3", score=-7), 100)
    assert machine.scores() == [300, 800, -7]
    machine.write("memory.limit_in_bytes" if machine.is_v1 else "memory.max", 500 * MIB)
    assert machine.scores() == [200, 800, -7]


@pytest.mark.parametrize(
    ("peak", "hit_limit", "other", "available", "cause"),
    [
        (800, True, 100, 800, OomCause(limit_bytes=800 * MIB)),
        (700, False, 200, 700, OomCause(name="1")),
        (0, False, 200, 700, OomCause(name="1")),
        (700, False, 600, 100, OomCause(name="2")),
        (100, False, 200, 100, OomCause()),
    ],
    ids=["its limit", "itself", "an old kernel", "its peak was cache", "a program of the host"],
)
async def test_causes(machine, peak, hit_limit, other, available, cause):
    machine.add(victim := container("1", limit=800), 0, peak=peak, hit_limit=hit_limit)
    machine.add(container("2"), other)
    machine.set_available(available)
    machine.killed.add("1")
    assert await machine.oom.cause(victim) == cause


async def test_memory_that_is_freed_during_the_reading_stays_the_victims(machine, monkeypatch):
    machine.add(container("2"), 300)
    machine.add(victim := container("1"), 600, peak=700)
    machine.set_available(100)
    machine.killed.add("1")
    read = memory.total_and_available

    def read_and_free(*arguments):
        result = read(*arguments)
        machine.add(machine.containers.pop(), 0, peak=700)
        return result

    monkeypatch.setattr(memory, "total_and_available", read_and_free)
    assert await machine.oom.cause(victim) == OomCause(name="1")


SHOP = OomCause(name="shop_web", service_id="s9", stack="shop")


@pytest.mark.parametrize(
    ("stack", "cause", "end"),
    [
        ("", OomCause(limit_bytes=64 * MIB), "the task reached its limit of 64 MiB"),
        ("", SHOP, "the host ran out; largest user: service shop_web"),
        ("shop", SHOP, "user: service shop_web"),
        ("blog", SHOP, "user: a service outside this stack, with the ID s9"),
        ("blog", replace(SHOP, stack=""), "user: a service outside this stack, with the ID s9"),
        ("", OomCause(name="tool"), "user: container tool"),
        ("blog", OomCause(name="tool"), "user: a standalone container"),
        ("blog", OomCause(), "user: builds and programs outside of containers"),
    ],
)
def test_the_error_names_nothing_outside_the_tasks_stack(stack, cause, end):
    ended = replace(
        container(), state=ContainerState.EXITED, exit_code=137, oom_killed=True, oom_cause=cause
    )
    seen = view(TaskState.RUNNING, ended)
    task = replace(seen.task, service_labels={STACK_LABEL: stack} if stack else {})
    error = decide(replace(seen, task=task)).status.err
    assert error.startswith("task: non-zero exit (137): out of memory: ")
    assert error.endswith(end)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ((802, 207), (416, 1)),
        ((416, 1), (802, 207)),
        ((600, 200), (700, 100)),
        ((700, 100), (600, 200)),
    ],
)
def test_the_distance_of_two_scores_holds_while_they_are_written(before, after):
    scores, least = list(before), min(high - low for high, low in (before, after))
    for index in sorted((0, 1), key=lambda index: write_order(before[index], after[index])):
        scores[index] = after[index]
        assert scores[0] - scores[1] >= least
