"""A release that renames a routed service, when either swarmctl or the managers are of release 0.4.0."""

import contextlib
import os
from collections.abc import Iterator

import pytest

from integration.support.cluster import Cluster, lab
from integration.support.former_release import V0_4_0, checkout
from integration.support.host import TODAY, Release, wait_for
from integration.support.releases.gated_stack import GatedStack, gated_stack
from integration.support.releases.traffic import Traffic
from integration.support.routes.application import import_image

pytestmark = pytest.mark.exhaustive
MANAGERS = ("m1", "m2", "m3")


@contextlib.contextmanager
def managers(*releases: Release) -> Iterator[Cluster]:
    with lab(f"swarmd-r4{os.getpid()}", MANAGERS) as cluster:
        for name, release in zip(MANAGERS, releases, strict=True):
            cluster[name].release = release
        cluster.start()
        cluster.form(MANAGERS)
        import_image(cluster["m1"])
        yield cluster


def assert_renamed(stack: GatedStack) -> None:
    assert stack.outcomes() == ["succeeded", "succeeded"]
    assert stack.services() == {"migrate", "www"}
    assert stack.steps("migrate") == ["migrate 1", "migrate 2"]
    stack.wait_for_containers("www", "www")


@pytest.mark.parametrize("is_upgrading", [False, True], ids=["all", "the leader"])
def test_swarmctl_applies_the_release_for_older_managers(*, is_upgrading: bool) -> None:
    old = checkout(V0_4_0)
    with (
        managers(old, old, TODAY if is_upgrading else old) as cluster,
        gated_stack(cluster) as stack,
    ):
        stack.manager = cluster["m3"]
        stack.deploy(stack.with_migration("web", 1)).expect_exit(0)
        # These managers refuse a second service with the route, so it has none between two requests of swarmctl.
        traffic = Traffic(cluster, stack.route)
        with traffic.expecting("web 1", "503", "www 2", optional="503"):
            with stack.holding("start 2.1", "start 2.2"):
                with stack.holding("migrate 2"):
                    client = stack.deploy(stack.with_migration("www", 2))
                    stack.wait_for_step("migrate 2")
                    traffic.wait_for_results()
                    assert traffic.seen() == {"web 1"}
                stack.wait_for_step("start 2.1")
                wait_for("queued requests", traffic.is_queued)
            client.expect_exit(0)
            assert_renamed(stack)


def test_an_older_swarmctl_renames_and_rolls_back() -> None:
    with managers(TODAY, TODAY, TODAY) as cluster, gated_stack(cluster) as stack:
        stack.swarmctl = checkout(V0_4_0)
        stack.deploy(stack.with_migration("web", 1)).expect_exit(0)
        # It removes the old service before the migration, as it does with managers of its own release.
        with stack.answering("web 1", "503", "www 2"):
            stack.deploy(stack.with_migration("www", 2)).expect_exit(0)
            assert_renamed(stack)
        with stack.answering("www 2", "web 1"):
            stack.start("rollback").expect_exit(0)
            assert stack.services() == {"migrate", "web"}
            stack.wait_for_containers("web", "web")
