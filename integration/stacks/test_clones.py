"""``stack clone`` and ``stack deploy --rehearse`` with real containers, judged by what the application sees."""

import os
from collections.abc import Iterator

import pytest

from integration.support.cloned_shop import ROWS, STACK, ClonedShop
from integration.support.cluster import lab
from integration.support.host import wait_for, wait_until_gone

COPY = f"{STACK}-staging"


@pytest.fixture(scope="module")
def deployed() -> Iterator[ClonedShop]:
    with lab(f"swarmd-cl{os.getpid()}", ("m1", "w1")) as cluster:
        cluster.start()
        cluster.form(("m1",), ("w1",))
        shop = ClonedShop(cluster)
        shop.deploy()
        yield shop


@pytest.fixture
def shop(deployed: ClonedShop) -> Iterator[ClonedShop]:
    """No test may leave anything of a copy, or let one write to production."""
    yield deployed
    wait_until_gone("the copy", deployed.leftovers)
    deployed.check_production()
    assert deployed.manager.engine.get("/swarmd/problems")["Problems"] == []


def append(shop: ClonedShop, stack: str, row: str) -> None:
    shop.manager.ctl("exec", f"{stack}_db.1", "sh", "-c", f"echo {row} >>/data/rows")


def remove_copy(shop: ClonedShop) -> None:
    ctl = shop.manager.ctl
    ctl("stack", "rm", COPY)
    words = ("volume", "rm", "--node", "w1", f"{COPY}_data")
    wait_for("the volume's removal", lambda: ctl(*words, check=False).returncode == 0)


def production_tasks(shop: ClonedShop) -> list[str]:
    return [task["ID"] for name in ("db", "migrate") for task in shop.manager.tasks(f"shop_{name}")]


def test_a_clone_has_the_data_of_its_source_until_either_writes(shop: ClonedShop) -> None:
    ctl, tasks = shop.manager.ctl, production_tasks(shop)
    rows, schema = shop.lines(STACK, "rows"), shop.lines(STACK, "schema")

    ctl("stack", "clone", STACK, COPY)
    [clone] = shop.clones()
    assert clone["DataAt"] >= clone["CreatedAt"]
    assert shop.lines(COPY, "rows") == rows
    assert shop.lines(COPY, "schema") == schema, "a completed migration does not run again"
    read = ("cat", "/run/secrets/password")
    assert ctl("exec", f"{COPY}_db.1", *read).stdout == ctl("exec", "shop_db.1", *read).stdout

    append(shop, COPY, "copy")
    append(shop, STACK, "new")
    assert shop.lines(COPY, "rows") == [*rows, "copy"]
    assert shop.lines(STACK, "rows") == [*rows, "new"]
    assert "--replace" in ctl("stack", "clone", STACK, COPY, check=False).stderr

    ctl("stack", "clone", "--replace", STACK, COPY)
    assert shop.lines(COPY, "rows") == [*rows, "new"]
    assert production_tasks(shop) == tasks
    remove_copy(shop)


def test_a_migration_that_fails_on_existing_rows_never_reaches_production(shop: ClonedShop) -> None:
    tasks, schema = production_tasks(shop), shop.lines(STACK, "schema")

    failed = shop.manager.ctl(*shop.deploy_command(2, "--rehearse", adds_index=True), check=False)

    assert failed.returncode == 1
    assert f"duplicate key {ROWS[0]}" in failed.stderr
    assert shop.last_rehearsal()["Rehearsal"]["Outcome"] == "failed"
    assert (production_tasks(shop), shop.lines(STACK, "schema")) == (tasks, schema)


def test_a_rehearsed_release_is_deployed_with_the_images_that_were_tried(shop: ClonedShop) -> None:
    manager, schema = shop.manager, shop.lines(STACK, "schema")
    manager.import_hello("2", "3")

    with shop.rehearsing("migrating", 3, "--rehearse", image="hello:2") as command:
        wait_for("the migration", lambda: command.poll() or shop.has_reached("migrating"))
        manager.ctl("image", "tag", "hello:3", "hello:2")
        assert shop.lines(STACK, "schema") == schema
        shop.resume()
        output = command.communicate(timeout=120)[0]

    assert command.returncode == 0, output
    assert (shop.served("release"), shop.lines(STACK, "schema")) == (["3"], [*schema, "3"])
    assert manager.ctl("exec", "shop_db.1", "sh", "-c", "echo $VERSION").stdout == "2\n"
    rehearsal = shop.last_rehearsal()["Rehearsal"]
    assert [one["Check"] for one in rehearsal["Migrations"]] == [False, True]
    assert rehearsal["DeployedAs"] == 2
    assert "smoke" not in manager.ctl("service", "ls").stdout


@pytest.mark.exhaustive
def test_a_failed_check_keeps_its_copy_until_that_is_removed(shop: ClonedShop) -> None:
    ctl, tasks = shop.manager.ctl, production_tasks(shop)

    failed = ctl(*shop.deploy_command(4, "--rehearse", "--keep", passes_check=False), check=False)

    assert failed.returncode == 1
    assert "the copy serves 4" in failed.stderr
    assert production_tasks(shop) == tasks
    kept = shop.last_rehearsal()["Name"]
    assert shop.lines(kept, "schema")[-1] == "4"
    ctl("stack", "rm", kept)


@pytest.mark.exhaustive
def test_a_clone_from_a_backup_has_the_data_of_that_time(shop: ClonedShop, tmp_path) -> None:
    ctl, rows = shop.manager.ctl, shop.lines(STACK, "rows")
    ctl("secret", "create", "backup-key", "-", text="only for this test")
    ctl("backup", "configure", "--repository", str(tmp_path), "--password-secret", "backup-key")
    ctl("backup", "now")
    schema = shop.lines(STACK, "schema")
    ctl(*shop.deploy_command(9))
    append(shop, STACK, "later")

    ctl("stack", "clone", "--from", "latest", STACK, COPY)
    assert (shop.lines(COPY, "schema"), shop.lines(COPY, "release")) == (schema, schema[-1:])
    assert shop.lines(COPY, "rows") == rows

    ctl("stack", "clone", "--replace", STACK, COPY)
    assert shop.lines(COPY, "rows") == [*rows, "later"]

    ctl("stack", "clone", "--replace", "--from", "latest", STACK, COPY)
    assert shop.lines(COPY, "rows") == rows
    assert shop.lines(STACK, "rows") == [*rows, "later"]
    remove_copy(shop)


@pytest.mark.exhaustive
def test_a_clone_from_a_restore_point_lacks_the_later_migration() -> None:
    with lab(f"swarmd-ca{os.getpid()}", ("m1", "w1", "w2")) as cluster:
        cluster.start()
        cluster.form(("m1",), ("w1", "w2"))
        shop = ClonedShop(cluster)
        shop.deploy()
        ctl, schema = shop.manager.ctl, shop.lines(STACK, "schema")
        ctl("stack", "protect", "--yes", STACK)
        ctl(*shop.deploy_command(10))
        points = shop.manager.engine.get(f"/swarmd/stacks/{STACK}/restore-points")["Points"]
        before, tasks = (
            max(points, key=lambda point: point["BeforeRelease"]),
            production_tasks(shop),
        )

        ctl("stack", "clone", "--at", before["Time"], STACK, COPY)

        assert (shop.lines(COPY, "schema"), shop.lines(COPY, "release")) == (schema, schema[-1:])
        assert (shop.lines(STACK, "schema"), production_tasks(shop)) == ([*schema, "10"], tasks)
