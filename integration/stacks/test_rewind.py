"""``stack rewind`` with real containers, judged by their files and responses."""

import os

import pytest

from integration.support.cluster import lab
from integration.support.host import wait_for
from integration.support.releases.gated_stack import gated_stack
from integration.support.releases.migrated_stack import MigratedStack
from integration.support.routes.application import IMAGE, import_image


@pytest.mark.parametrize("workers", [(), ("w1",)], ids=["one host", "two hosts"])
def test_a_migration_is_rewound_with_its_release_and_the_rewind_is_undone(workers):
    with lab(f"swarmd-rw{os.getpid()}", ("m1", *workers)) as cluster:
        cluster.start()
        cluster.form(("m1",), workers)
        import_image(cluster["m1"])
        with gated_stack(cluster) as stack:
            site = MigratedStack(stack)
            past = site.set_up("--failover-after", "never")
            site.release(2, "www").expect_exit(0)
            site.write("order", b"placed after the migration")
            present = site.files()
            assert "uploads/photo" in past.keys() - present.keys()

            assert "before release 2" in stack.start("rewind").expect_exit(0)
            asked = stack.start("rewind", "--before-release", "2").expect_exit(1)
            assert f"service {stack.name}_www is removed" in asked
            assert "pass --yes" in asked
            with stack.answering("www 2", "web 1", "www 2") as traffic:
                stack.start("rewind", "--yes", "--before-release", "2").expect_exit(0)
                assert (site.files(), site.builds()) == (past, {"1"})
                traffic.wait_for_results()
                stack.start("rewind", "--yes", "--undo").expect_exit(0)
                assert site.files() == present
            assert stack.steps("migrate") == ["migrate 1", "migrate 2"]
            assert "undo: rewind to" in stack.start("history").expect_exit(0)

            if workers:
                command = site.release(3, "www", fails=True).expect_exit(1).rpartition("run: ")[2]
                assert site.files() != present
                stack.manager.ctl(*command.split()[1:], "--yes")
                assert site.files() == present
                return
            stack.manager.ctl(
                "run", "-d", "--name", "solo", "-v", f"{stack.name}_data:/d", IMAGE, "sleep", "60"
            )
            assert "in use by container solo" in stack.start(
                "rewind", "-y", "--at", "1s"
            ).expect_exit(1)
            stack.manager.ctl("rm", "-f", "solo")
            file = str(stack.directory / "compose.json")
            stack.manager.ctl("compose", "-p", stack.name, "-f", file, "down", "--volumes")
            volumes = stack.manager.data_root / "volumes"
            wait_for("the deletion of the points", lambda: not [*volumes.glob(".standbys/*")])
