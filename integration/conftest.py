"""Integration tests act on the kernel: they need root, and say so instead of failing one by one."""

import itertools
import os
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from integration.support.cluster import OPEN_LABS
from integration.support.exhaustive import IS_EXHAUSTIVE
from integration.support.host import Host
from integration.support.runtime_world import make_root, make_runtime, make_world
from tests.support.privileges import IS_ROOT, NEEDS_ROOT

__all__ = ["make_root", "make_runtime", "make_world"]
"""Fixtures of the runtime's tests."""

_numbers = itertools.count(1)
LOG_LINES = 80
LONGEST = (
    "test_daemon", "test_dashboard", "test_stateful", "test_migrations", "test_releases", "test_swarm_routes",
    "test_cluster_over_ssh", "test_standby_faults", "test_standby",
    "test_damaged_files", "test_power_cuts", "test_full_disk", "test_lost_host", "test_scripts", "test_volume_moves",
    "test_managers", "test_updates_under_load", "test_stack_application", "test_replication",
    "test_from_0_2_0", "test_from_0_3_0", "test_consistency", "test_leaving_hosts", "test_stacks", "test_addresses",
    "test_acme", "test_monitoring", "test_published_ports", "test_start_faults",
    "test_services", "test_swarmctl", "test_lose_every_host", "test_image_sharing", "test_through_a_follower",
    "test_real_software", "test_main_jobs", "test_restic", "test_pythons", "test_manual",
    "test_pipeline", "test_runtime", "test_one_writer", "test_unable_nodes", "test_autolock", "test_node_loss",
    "test_site", "test_lost_hosts", "test_images_survive_kill", "test_local_snapshots", "test_build", "test_lab",
    "test_other_firewalls", "test_from_docker", "test_buildx", "test_registry", "test_compose_model", "test_one_off",
    "test_docker_run", "test_docker_networks", "test_newer_clients", "test_roles", "test_root_rotation", "test_mesh",
    "test_registry_services", "test_docker_flags", "test_saved_swarm", "test_many_hosts", "test_full_ingress",
)  # fmt: skip
"""These files come first, so that none of them runs alone at the end of a run with several processes."""


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "exhaustive: see integration/support/exhaustive.py")
    Host.is_forked = True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not IS_EXHAUSTIVE:
        long = [item for item in items if item.get_closest_marker("exhaustive")]
        config.hook.pytest_deselected(items=long)
        items[:] = [item for item in items if item not in long]
    places = {name: place for place, name in enumerate(LONGEST)}
    items.sort(key=lambda item: places.get(item.path.stem, len(LONGEST)))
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
