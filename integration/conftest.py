"""Integration tests act on the kernel: they need root, and say so instead of failing one by one."""

import itertools
import os
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from integration.support.cluster import OPEN_LABS
from integration.support.host import Host
from integration.support.runtime_world import make_root, make_runtime, make_world
from tests.support.privileges import IS_ROOT, NEEDS_ROOT

__all__ = ["make_root", "make_runtime", "make_world"]
"""Fixtures of the runtime's tests."""

_numbers = itertools.count(1)
LOG_LINES = 80
LONGEST = (
    "upgrades/test_from_0_4_0", "upgrades/notes/test_lost_host", "upgrades/notes/test_volumes",
    "upgrades/notes/test_routes", "volumes/test_pairs",
    "hosts/test_daemon", "managers/test_managers", "dashboard/test_dashboard", "managers/test_replication",
    "stacks/test_stack_application", "hosts/test_cluster_over_ssh", "hosts/test_power_cuts", "services/test_releases",
    "volumes/test_stateful", "test_main_jobs", "stacks/test_stacks", "services/test_updates_under_load",
    "upgrades/test_from_0_2_0", "backups/test_consistency", "hosts/test_leaving_hosts", "hosts/test_full_disk",
    "services/test_services", "access/test_pipeline", "networks/test_addresses", "images/test_image_sharing",
    "upgrades/test_scripts", "stacks/test_migrations", "clients/test_swarmctl", "managers/test_through_a_follower",
    "routes/test_acme", "routes/test_dns", "access/test_forward", "stacks/test_shipped_files",
    "volumes/test_failed_disk", "volumes/test_last_sync",
    "hosts/test_damaged_files", "volumes/test_standby_faults", "containers/test_real_software",
    "containers/test_start_faults", "volumes/test_standby", "backups/test_lose_every_host", "backups/test_lost_host",
    "routes/test_swarm_routes", "metrics/test_monitoring", "clients/test_docker_networks",
    "stacks/test_compose_model", "networks/test_published_ports", "upgrades/test_from_0_3_0",
    "networks/test_networks", "routes/test_swarm_load", "containers/test_runtime", "volumes/test_volume_moves",
    "backups/test_restic", "hosts/test_lab", "services/test_unable_nodes", "hosts/test_manual", "networks/test_mesh",
    "clients/test_docker_flags", "hosts/test_pythons", "builds/test_buildx", "volumes/test_one_writer",
    "clients/test_newer_clients", "managers/test_local_snapshots", "images/test_registry", "managers/test_node_loss",
    "builds/test_build", "routes/test_site", "containers/test_hostile_workloads", "clients/test_docker_run",
    "backups/test_manual", "images/test_registry_services", "containers/test_runtime_streams",
    "networks/test_other_firewalls", "hosts/test_install", "clients/test_bad_input", "clients/test_docker_clients",
    "managers/test_root_rotation", "managers/test_roles", "containers/test_spaces", "managers/test_saved_swarm",
    "hosts/test_from_docker", "clients/test_docker_files", "clients/test_compose_client", "services/test_one_off",
)  # fmt: skip
"""These files come first, so that none of them runs alone at the end of a run with several processes."""


def pytest_configure() -> None:
    Host.is_forked = True


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    places = {Path(__file__).parent / f"{name}.py": place for place, name in enumerate(LONGEST)}
    items.sort(key=lambda item: places.get(item.path, len(LONGEST)))
    if not IS_ROOT:
        pytest.exit(
            f"integration {NEEDS_ROOT}: it creates namespaces, mounts and cgroups", returncode=2
        )


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    """Adds the daemons' logs to the report of a failure."""
    report = yield
    if report.failed:
        report.sections += [(f"logs of {lab.name}", lab.tails(LOG_LINES)) for lab in OPEN_LABS]
    return report


def make_host(*options: str, program: Sequence[str] = ("-m", "cli.swarmd.main")) -> Host:
    """A new host with a running swarmd, which is given these options besides the usual ones."""
    name = f"swarmd-t{os.getpid()}-{next(_numbers)}"
    made = Host(name, Path(tempfile.mkdtemp(prefix=f"{name}-")))
    made.program = program
    made.options = [*made.options, *options]
    try:
        made.make()
        made.start()
    except BaseException:
        made.erase()
        raise
    return made


@pytest.fixture
def bare_host() -> Iterator[Host]:
    """A host that is in no swarm."""
    host = make_host()
    yield host
    host.remove()


@contextmanager
def lone_host(*options: str) -> Iterator[Host]:
    """A new host with the image hello:1, in no swarm; its containers are taken away in the end."""
    made = make_host(*options)
    try:
        made.import_hello("1")
        yield made
        made.docker("rm", "-f", "-v", *made.docker("ps", "-aq").stdout.split(), check=False)
    except BaseException:
        made.erase()
        raise
    made.remove()


@pytest.fixture(scope="module")
def node() -> Iterator[Host]:
    """Such a host for the tests of a module."""
    with lone_host() as made:
        yield made


def make_swarm() -> Host:
    """A new one-node swarm with the images hello:1 and hello:2."""
    made = make_host()
    try:
        made.init()
        made.import_hello("1", "2")
    except BaseException:
        made.erase()
        raise
    return made


@pytest.fixture
def host() -> Iterator[Host]:
    """A one-node swarm of its own, with the images hello:1 and hello:2."""
    made = make_swarm()
    yield made
    made.remove()


@pytest.fixture(scope="module")
def shared_host() -> Iterator[Host]:
    """The same, for tests that leave it as they found it."""
    made = make_swarm()
    yield made
    made.remove()
