"""A worker's volume is exported and imported through a manager."""

import os

from integration.support.cluster import lab
from integration.support.host import wait_for
from tests.support.file_trees import describe, fill_with_every_kind


def test_export_and_import_through_a_manager(tmp_path) -> None:
    with lab(f"swarmd-va{os.getpid()}", ("m1", "w1")) as cluster:
        cluster.start()
        cluster.form(("m1",), ("w1",))
        manager, worker = cluster["m1"], cluster["w1"]
        source, archive = worker.data_root / "volumes/db/_data", str(tmp_path / "db.tar")
        worker.import_hello("1")
        for name in ("db", "empty"):
            worker.ctl("volume", "create", name)
        fill_with_every_kind(source)
        (source / "bulk").write_bytes(os.urandom(30_000_000))
        worker.ctl(
            "run", "--detach", "--name", "writer", "--no-healthcheck", "--volume", "db:/data",
            "--volume", "empty:/empty", "hello:1", "sh", "-c", "sleep 1000",
        )  # fmt: skip
        wait_for(
            "the leader to know the volumes",
            lambda: len(manager.engine.get("/swarmd/volumes")["Volumes"]) == 2,
        )

        assert "read-write by writer" in manager.ctl("volume", "export", "db", "-o", archive).stderr
        manager.ctl("volume", "import", "copy", archive, "--node", "w1")
        assert describe(worker.data_root / "volumes/copy/_data") == describe(source)

        for name, reason in (("copy", "is not empty"), ("empty", "is in use")):
            refused = manager.ctl("volume", "import", name, archive, "--node", "w1", check=False)
            assert (refused.returncode, reason in refused.stderr) == (1, True), refused.stderr
        os.truncate(archive, 10_000_000)
        cut = manager.ctl("volume", "import", "cut", archive, "--node", "w1", check=False)
        assert "unexpected end of data" in cut.stderr
        assert sorted(one.name for one in (worker.data_root / "volumes").iterdir()) == [
            "copy",
            "db",
            "empty",
        ]
