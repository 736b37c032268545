"""The Prometheus routes, read with prometheus-client's parser."""

import math
from dataclasses import replace

import pytest
from prometheus_client.parser import text_string_to_metric_families

from common.features import SUPPORTED
from common.metrics.reports import (
    CONTAINERS_MAX,
    DEVICES_MAX,
    ContainerReport,
    Counters,
    EngineReport,
    MetricsReport,
)
from common.model.backup import CONFIG_ID, Backup, BackupConfig, BackupOutcome, BackupSpec
from common.model.node import NodeState
from common.model.service import JobStatus, OneOff, ReplicatedJob, UpdateState, UpdateStatus
from common.model.stack import STACK_LABEL
from common.model.task import TaskState
from manager.orchestrator import runs
from manager.status.metrics import swarm_series
from tests.support.builders import node, service, task

LABEL = "container_label_com_docker_"
NASTY = 'x"} 1\nswarmd_problems{a="\\\x00'


def container(number=1, **fields):
    counters = Counters(cpu_seconds=1.5, interfaces={"eth0": (7.0,) * 8})
    return ContainerReport(
        **{"id": f"{number:064x}", "name": "c", "image": "i", "counters": counters, **fields}
    )


async def scrape(swarm, target):
    """Labels and value of each sample, by name. No series may occur twice."""
    found = {}
    for family in text_string_to_metric_families(await swarm.get(f"/swarmd/metrics/{target}")):
        for sample in family.samples:
            samples, key = found.setdefault(sample.name, {}), tuple(sorted(sample.labels.items()))
            assert key not in samples
            samples[key] = sample.value
    return {
        name: [(dict(key), value) for key, value in samples.items()]
        for name, samples in found.items()
    }


async def test_swarm_labels_come_from_the_store(swarm, workers):
    web = service(2)
    own = task(1, of=web, node_id="w1", service_labels={STACK_LABEL: "shop"})
    await swarm.add(web, own, task(2, of=web, node_id="w2"))
    claims = (
        container(1, task_id="web.1", service_name="db"),
        container(2, task_id="web.2", service_name="web"),
    )
    workers.monitors["w1"].report = MetricsReport(containers=claims)
    found = await scrape(swarm, "nodes/w1")
    plain = {"name": "c", "image": "i", "cpu": "total"}
    labels = {
        f"{LABEL}stack_namespace": "shop",
        f"{LABEL}swarm_node_id": "w1",
        f"{LABEL}swarm_service_id": "web",
        f"{LABEL}swarm_service_name": "web",
        f"{LABEL}swarm_task_name": "web.1.web.1",
    }
    assert found["container_cpu_usage_seconds_total"] == [
        ({"id": f"/docker/{1:064x}", **plain, **labels}, 1.5),
        ({"id": f"/docker/{2:064x}", **plain}, 1.5),
    ]
    assert found["swarm_node_info"][0][0]["node_id"] == "w1"
    assert found["swarm_node_manager"] == [({}, 0)]


async def test_a_hostile_report_adds_no_names_and_no_labels(swarm, workers):
    tables = {f"{NASTY}{'y' * 300}{n}": (1.0, math.inf, -1.0) for n in range(20)} | {"": (1.0,)}
    counters = Counters(
        cpu_seconds=math.inf, interfaces=tables, devices=tables, processes=(1.0,) * 99
    )
    hostile = container(name=NASTY, image=NASTY * 999, counters=counters)
    engine = EngineReport(
        info={"instance": "w2", "version": NASTY},
        containers={NASTY: 1.0},
        actions={NASTY: (1.0,) * 13, "start": (1.0,), "create": (math.nan,) * 13},
    )
    workers.monitors["w1"].report = MetricsReport(
        engine=engine, containers=(hostile, hostile, container(id="/"))
    )
    found = await scrape(swarm, "nodes/w1")
    labels = [labels for samples in found.values() for labels, _ in samples]
    assert not {"swarmd_problems", "container_cpu_usage_seconds_total"} & found.keys()
    assert len(found["container_last_seen"]) == 2
    assert found["container_last_seen"][1][0]["name"] == 'x"} 1?swarmd_problems{a="\\?'
    assert not any("instance" in one for one in labels)
    assert max(len(value) for one in labels for value in one.values()) == 256


async def test_the_series_of_a_node_are_bounded(swarm, workers):
    many = Counters(interfaces={f"eth{n}": (1.0,) for n in range(100)})
    others = (container(n, counters=Counters()) for n in range(1, 2 * CONTAINERS_MAX))
    workers.monitors["w1"].report = MetricsReport(containers=(container(0, counters=many), *others))
    text = await swarm.get("/swarmd/metrics/nodes/w1")
    assert text.count("\ncontainer_last_seen{") == CONTAINERS_MAX + 1
    assert text.count("\ncontainer_network_receive_bytes_total{") == DEVICES_MAX


async def test_a_node_that_is_down_fails_at_once(swarm, workers):
    await swarm.add(node("w3", state=NodeState.DOWN))
    assert await swarm.call("GET", "/swarmd/metrics/nodes/w3") == (
        503,
        "no metrics of node w3: node is down",
    )
    assert workers.opened == []


async def test_a_node_cannot_take_or_change_the_instance_of_another(swarm):
    def named(node_id, name):
        made = node(name, features=SUPPORTED)
        return replace(made, id=node_id, spec=replace(made.spec, name=""))

    await swarm.add(
        named("x", "w1"), named("y", "w1@w1"), named("z", "swarm"), node("old", features=("jobs",))
    )
    targets = await swarm.get("/swarmd/metrics/targets")
    paths = {one["labels"]["instance"]: one["labels"]["__metrics_path__"] for one in targets}
    assert len(paths) == len(targets)
    assert paths.keys() >= {"swarm", "w1@w1", "w1@x", "w1_w1@y", "swarm@z"}
    assert (paths["w1@w1"], "old@old" in paths) == ("/swarmd/metrics/nodes/w1", False)
    assert targets[0]["targets"] == [f"127.0.0.1:{swarm.client.port}"]


async def test_the_swarm_series_agree_with_status(swarm):
    web = service(3, update_status=UpdateStatus(state=UpdateState.PAUSED))
    agent = service(None, name="agent")
    await swarm.add(
        web, agent, node("w3", state=NodeState.DOWN), task(1, of=web, node_id="w1"), task(2, of=web, node_id="w3"),
        task(0, of=agent, node_id="w1"), task(0, TaskState.PREPARING, of=agent, node_id="w2", name="other"),
    )  # fmt: skip
    found, status = await scrape(swarm, "swarm"), await swarm.get("/swarmd/problems")
    assert found["swarmd_service_desired_replicas"] == [
        ({"service": "web"}, 3),
        ({"service": "agent"}, 2),
    ]
    assert found["swarmd_service_running_replicas"] == [
        ({"service": "web"}, 1),
        ({"service": "agent"}, 1),
    ]
    assert found["swarmd_service_rollout_state"][0] == ({"service": "web", "state": "paused"}, 1)
    assert ({"node_id": "w3", "node_name": "w3"}, 0) in found["swarmd_node_ready"]
    assert found["swarmd_problems"] == [({}, status["Summary"]["Problems"])]
    problems = [(labels["id"], labels["kind"]) for labels, _ in found["swarmd_problem"]]
    assert problems == [(one["ID"], one["Kind"]) for one in status["Problems"]]
    assert ("w3", "down") in problems
    advice = [(one["severity"], one["command"]) for one, _ in found["swarmd_problem_info"]]
    assert advice == [(one["Severity"], one["Command"]) for one in status["Problems"]]


@pytest.mark.parametrize("failures", [0, 1, 3 * runs.RUNS_MAX])
async def test_the_last_success_of_a_job_outlives_its_run(swarm, failures):
    job = service(name="report")
    job = runs.ended(
        runs.created(replace(job, spec=replace(job.spec, mode=ReplicatedJob())), 100), 110, None
    )
    for number in range(failures):
        job = runs.ended(runs.triggered(job, 200 + number), 200 + number, None, "exit 1")
    await swarm.add(
        job, service(name="run", job_status=JobStatus(one_off=OneOff(service_id="report")))
    )
    found = await scrape(swarm, "swarm")
    assert found["swarmd_job_last_success_timestamp_seconds"] == [({"service": "report"}, 110)]
    assert found["swarmd_job_last_run_failed"] == [({"service": "report"}, failures > 0)]
    assert "swarmd_service_desired_replicas" not in found


async def test_only_a_complete_backup_is_a_success(swarm):
    name = "swarmd_backup_last_success_timestamp_seconds"
    assert name not in await scrape(swarm, "swarm")
    await swarm.add(BackupConfig(id=CONFIG_ID, spec=BackupSpec(repository="/r")))
    assert (await scrape(swarm, "swarm"))[name] == [({}, 0)]
    for at, outcome in enumerate(
        (BackupOutcome.COMPLETE, BackupOutcome.PARTIAL, BackupOutcome.FAILED), 100
    ):
        await swarm.add(
            Backup(id=str(at), repository="/r", started_at=at, outcome=outcome, snapshot_id="s")
        )
    assert (await scrape(swarm, "swarm"))[name] == [({}, 100)]


async def test_objects_beyond_the_limit_are_counted(swarm, monkeypatch):
    monkeypatch.setattr(swarm_series, "OBJECTS_MAX", 3)
    await swarm.add(*(service(0, name=f"s{number}") for number in range(5)))
    found = await scrape(swarm, "swarm")
    assert (len(found["swarmd_service_revision"]), found["swarmd_objects_omitted"]) == (
        3,
        [({}, 2)],
    )
