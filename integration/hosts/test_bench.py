"""Benchmarks can be run: real processes, real streams, few of them."""

import pytest

from integration.bench import (
    api,
    build,
    clone,
    dns_records,
    fleet,
    floors,
    growth_manager,
    images,
    jobs,
    names,
    rollout,
    routes,
    routes_options,
    runtime,
    sharing,
    swarmctl,
    volumes,
)
from integration.bench.dispatcher import QUICK, measure
from integration.bench.engine import PEER_SOCKETS
from integration.bench.rows import QUICK_VARIABLE

NAMES = {
    "connect all",
    "connect all cpu",
    "cpu",
    "memory",
    "cpu of the agents' process",
    "cpu of all other processes",
    "assignment p50",
    "assignment p99",
    "assignment rate",
    "rolling update cpu",
    "status reports",
}


@pytest.mark.exhaustive
def test_one_leader_and_its_agents_are_measured() -> None:
    rows = list(measure(QUICK))
    count = QUICK.agents[0]
    assert {row.name for row in rows} == {f"{count} agents {name}" for name in NAMES}
    assert all(row.value >= 0 for row in rows)
    rate = next(row.value for row in rows if row.name.endswith("assignment rate"))
    assert rate > 0


@pytest.mark.exhaustive
def test_a_rollout_with_simulated_agents_is_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(QUICK_VARIABLE, "1")
    rows = {row.unit: row.value for row in rollout.measure()}
    assert rows.keys() == {"s", "ms/task", "per step"}
    assert min(rows.values()) > 0


@pytest.mark.exhaustive
def test_the_runtime_is_measured_beside_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(QUICK_VARIABLE, "1")
    rows = list(runtime.measure())
    assert {row.name for row in rows} >= {
        "run true",
        "exec true",
        "memory per container",
        "log throughput",
        "create to running of 5",
    }
    assert {row.peer for row in rows if row.name == "run true"} <= {"crun", "runc", None}
    assert all(row.value > 0 for row in rows if row.unit != "MiB")


def test_names_are_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(QUICK_VARIABLE, "1")
    rows = {row.name: row.value for row in names.measure()}
    assert rows.keys() == {"names of a service", "names of its 6 tasks", "name server opened"}
    assert min(rows.values()) > 0


@pytest.mark.exhaustive
def test_images_of_a_registry_are_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(QUICK_VARIABLE, "1")
    rows = {row.name: row for row in images.measure()}
    assert rows.keys() == {"pull", "unpack", "pull to ready", "memory while pulling"}
    assert min(row.value for row in rows.values()) > 0
    assert (rows["pull"].peer, rows["unpack"].peer) == ("skopeo", "tar")


def test_rollouts_to_many_nodes_are_simulated() -> None:
    """The hosts of this benchmark are those of test_image_sharing."""
    rows = {(row.name, row.peer): row for row in sharing.simulated(quick=True)}
    last = rows["50 simulated nodes, registry 20 MB/s", "one pull"]
    assert last.peer_value is not None
    assert last.peer_value < last.value < 2 * last.peer_value
    assert rows["50 simulated nodes, registry 20 MB/s: the registry has sent", None].value == 1


def test_commands_are_measured_beside_those_of_docker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(QUICK_VARIABLE, "1")
    rows = {row.name: row for row in swarmctl.measure()}
    assert rows.keys() == set(swarmctl.COMMANDS)
    assert all(row.value > 0 and row.peer == "docker" for row in rows.values())


@pytest.mark.exhaustive
def test_builds_are_measured_although_a_peer_cannot_run(monkeypatch, tmp_path, capsys) -> None:
    monkeypatch.setenv(QUICK_VARIABLE, "1")
    (tmp_path / "buildah").write_text("#!/bin/sh\necho no overlay here >&2; exit 125\n")
    (tmp_path / "buildah").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    rows = {row.name: row.value for row in build.measure()}
    names = {"unchanged", "one file changed", "20 steps of RUN true", "copy 100 files"}
    assert rows.keys() == names
    assert min(rows.values()) > 0
    reported = capsys.readouterr().err
    assert "buildah is installed but cannot run" in reported
    assert "no overlay here" in reported


@pytest.mark.exhaustive
def test_what_one_more_object_costs_a_manager_is_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(QUICK_VARIABLE, "1")
    found = {growth.name: growth for growth in growth_manager.measure()}
    assert {
        f"{verb} a {kind}" for verb in ("create", "remove") for kind in growth_manager.KINDS
    } < {*found}
    assert "write the report of a task" in found
    assert min(cost for one in found.values() for cost in (*one.at_few, *one.at_many)) > 0


@pytest.mark.exhaustive
def test_creating_services_is_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(QUICK_VARIABLE, "1")
    rows = {row.name: row.value for row in api.measure()}
    clients = ("1 client", "16 clients")
    names = ("ping", "service create", "service create, 3 managers", "service create by credential")
    cpu = {f"{names[-1]}, {number}, CPU" for number in clients}
    assert rows.keys() == {f"{name}, {number}" for name in names for number in clients} | cpu
    assert min(rows.values()) > 0


@pytest.mark.exhaustive
def test_jobs_and_idle_schedules_are_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(QUICK_VARIABLE, "1")
    rows = {row.name: row.value for row in jobs.measure()}
    job = "20 completions, 10 at a time"
    idle = {"cpu without schedules", "cpu with 10 idle schedules"}
    assert rows.keys() == {job, f"{job} cpu", *idle}
    assert rows[job] > 0


@pytest.mark.exhaustive
def test_volume_moves_are_measured_beside_rsync(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(QUICK_VARIABLE, "1")
    rows = list(volumes.measure())
    assert [row.peer for row in rows] == ["rsync", "rsync", None, None] * 2
    assert min(row.value for row in rows if row.unit == "s") > 0


@pytest.mark.exhaustive
def test_a_fleet_and_its_pipeline_are_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(QUICK_VARIABLE, "1")
    monkeypatch.delenv(PEER_SOCKETS, raising=False)
    rows = {row.name: row.value for row in fleet.measure()}
    steps = [f"2 hosts, 4 tasks: {step}" for step in ("create", "update", "scale from 1")]
    ends = ("until all tasks run", "until the command returns")
    busy = ("CPU of the machine", "CPU of the leader", "CPU of a node with tasks")
    positive = {f"{step}, {what}" for step in steps for what in (*ends, *busy)}
    positive |= {f"2 hosts, 2 tasks: pipeline, {end}" for end in ends}
    positive.add("2 hosts, 4 tasks: at rest, CPU of a node without tasks")
    assert rows.keys() == positive | {f"{step}, CPU of a node without tasks" for step in steps}
    assert min(rows[name] for name in positive) > 0


@pytest.mark.exhaustive
def test_the_floors_of_memory_and_cpu_time_are_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(QUICK_VARIABLE, "1")
    rows = list(floors.measure())
    python, libraries, daemon = (row.value for row in rows if row.name.endswith("anonymous"))
    assert 0 < python < libraries < daemon
    assert [row.n for row in rows if row.unit == "ms"] == [floors.QUICK_BATCHES] * 5


@pytest.mark.exhaustive
def test_routes_are_measured_and_cost_nothing_until_one_exists() -> None:
    size = routes.Size(load_samples=1, load_seconds=4, new_routes=1, routes=50, idle_seconds=1)
    rows = list(routes.measure(size))
    unused = {row.name: row.value for row in rows if row.name.startswith("no route")}
    assert unused == {"no route: proxy processes": 0, "no route: router modules loaded": 0}
    assert list(dict.fromkeys(row.peer for row in rows if row.peer)) == [
        routes.BY_HAND,
        routes.WITH_RETRIES,
        "Traefik",
        routes_options.RELEASED,
        routes_options.NO_OPTION,
        routes_options.BALANCED,
        "dockerd, from 0 to 1 replica",
    ]
    assert min(row.value for row in rows if row.unit in ("requests/s", "MiB", "ms")) > 0


@pytest.mark.exhaustive
def test_the_removal_of_a_dead_host_from_dns_is_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(QUICK_VARIABLE, "1")
    rows = {row.name: row.value for row in dns_records.measure()}
    assert 0 < rows["dead worker to removal"] < rows["dead leader to removal"]


@pytest.mark.exhaustive
def test_a_clone_is_measured_beside_a_dump(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(QUICK_VARIABLE, "1")
    rows = list(clone.measure())
    assert len(rows) == 6
    assert all(row.value > 0 and row.peer_value > 0 for row in rows)
