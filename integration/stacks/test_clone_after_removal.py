"""``stack clone --at`` after ``stack rm``, with real containers."""

import os

import pytest

from integration.support.cluster import lab
from integration.support.host import wait_for
from integration.support.releases.gated_stack import gated_stack
from integration.support.releases.migrated_stack import MigratedStack
from integration.support.routes.application import import_image


@pytest.mark.exhaustive
def test_a_removed_stack_is_cloned_from_the_last_point_with_services():
    with lab(f"swarmd-cr{os.getpid()}", ("m1",)) as cluster:
        cluster.start()
        cluster.form(("m1",))
        import_image(cluster["m1"])
        with gated_stack(cluster) as stack:
            site, ctl = MigratedStack(stack), stack.manager.ctl
            site.release(1).expect_exit(0)
            site.write("rows", b"a b c")
            stack.start("protect", "--yes", "--failover-after", "never").expect_exit(0)
            preview = ("stack", "rewind", "--at", "2s", stack.name)
            wait_for("a point of that age", lambda: "--yes" in ctl(*preview, check=False).stderr)
            site.write("rows", b"a b c")
            volumes = stack.manager.data_root / "volumes"
            with stack.holding("migrate 2"):
                site.release(2)
                stack.wait_for_step("migrate 2")
                site.write("rows", b"half migrated")
                [copy] = volumes.glob(".standbys/*/trees/*/_data/rows")
                wait_for("a sync", lambda: copy.read_text() == "half migrated")
                wait_for_next_sync(stack)
                ctl("stack", "rm", stack.name)
            stack.wait_for_containers()

            assert not ctl("stack", "clone", "--at", "1ms", stack.name, "old").stderr
            assert (volumes / "old_data/_data/rows").read_text() == "a b c"


def wait_for_next_sync(stack):
    def data_at():
        return stack.manager.engine.get("/swarmd/volumes")["Standbys"][0]["DataAt"]

    before = data_at()
    wait_for("the next sync", lambda: data_at() != before)
