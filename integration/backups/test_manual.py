"""What docs/guides/backup.md promises, with real restic and an S3 server."""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from common.restic.layout import derive_root_key, volume_key
from integration.support.cluster import Cluster, lab
from integration.support.host import wait_for
from tests.support.restic_programs import S3Server, serve_s3

MANUAL = Path(__file__).parents[2] / "docs/guides/backup.md"
PASSWORD = "correct horse"
WRITE = "echo row > /data/table; exec sleep 1000"


@dataclass
class Swarm:
    cluster: Cluster
    s3: S3Server
    directory: Path

    def backup(self, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.cluster["m1"].ctl("backup", *arguments, check=check)

    def shell(self, script: str) -> subprocess.CompletedProcess[str]:
        """Runs a script on a machine that has only restic, the password and the storage credentials."""
        variables = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.directory),
            "REPO": self.s3.location,
        }
        return subprocess.run(
            ["ip", "netns", "exec", self.cluster.name, "sh", "-ec", script],
            cwd=self.directory, env=variables | self.s3.environment, capture_output=True, text=True, check=False,
        )  # fmt: skip

    def problems(self) -> list[str]:
        found = self.cluster["m1"].engine.get("/swarmd/problems")["Problems"]
        return [one["Kind"] for one in found if one["ID"] == "backups"]


@pytest.fixture(scope="module")
def swarm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Swarm]:
    """A worker with an image of its own and the volume shop_db, after the first backup."""
    directory = tmp_path_factory.mktemp("backups")
    with (
        lab(f"swarmd-bm{os.getpid()}", ("m1", "w1")) as cluster,
        serve_s3(directory, "10.124.0.254", prefix=["ip", "netns", "exec", cluster.name]) as s3,
    ):
        cluster.start()
        cluster.form(("m1",), ("w1",))
        manager, made = cluster["m1"], Swarm(cluster, s3, directory)
        cluster["w1"].import_hello("1")
        manager.ctl("secret", "create", "backup-key", "-", text=f"\ufeff{PASSWORD}\r\n")
        manager.ctl("secret", "create", "s3-keys", "-", text=s3.env_file)
        (directory / "backup-key").write_text(f"{PASSWORD}\n")
        manager.ctl(
            "service", "create", "--detach", "--name", "db", "--no-healthcheck", "--constraint", "node.role==worker",
            "--mount", "type=volume,source=shop_db,target=/data", "--mount", "type=bind,source=/etc,target=/host,ro",
            "hello:1", "sh", "-c", WRITE,
        )  # fmt: skip
        configured = made.backup(
            "configure", "--repository", s3.location, "--password-secret", "backup-key", "--env-secret", "s3-keys",
            "--schedule", "@yearly", "--keep-last", "1",
        )  # fmt: skip
        assert re.search(r"db\s+/etc\s+/host\s+bind mount", configured.stdout)
        manager.wait_running("db")
        wait_for("the row", (cluster["w1"].data_root / "volumes/shop_db/_data/table").exists)
        assert "is complete: the state, 1 image and 1 volume" in made.backup("now").stdout
        yield made


def restic_alone_restores_the_files_the_image_and_the_state(swarm: Swarm) -> None:
    section = MANUAL.read_text().partition("## Restore files with restic alone")[2]
    script = section.partition("```sh\n")[2].partition("```")[0]
    dump = 'restic -r "$REPO/state" --password-file backup-key dump'
    script += f'{dump} "$(jq -r ".Images[0].SnapshotID" backup.json)" image.tar > image.tar\n'
    script += f'{dump} "$(jq -r .StateSnapshotID backup.json)" swarm.snapshot > swarm.snapshot\n'
    done = swarm.shell(script)
    assert done.returncode == 0, done.stderr
    assert (swarm.directory / "restored/_data/table").read_text() == "row\n"
    manager = swarm.cluster["m1"]
    assert "hello:1" in manager.ctl("load", "-i", str(swarm.directory / "image.tar")).stdout
    inspected = manager.ctl("swarm", "snapshot", "inspect", str(swarm.directory / "swarm.snapshot"))
    assert manager.engine.get("/swarm")["ID"] in inspected.stdout

    # The key that the worker had opens nothing else, and neither secret is on its disk.
    assert (
        "wrong password"
        in swarm.shell('restic -r "$REPO/state" --password-file volume-key snapshots').stderr
    )
    key = (swarm.directory / "volume-key").read_text().strip()
    secrets = ("-e", key, "-e", PASSWORD, "-e", swarm.s3.environment["AWS_SECRET_ACCESS_KEY"])
    found = subprocess.run(
        ["grep", "-rlF", "-D", "skip", *secrets, swarm.cluster["w1"].directory],
        capture_output=True,
        check=False,
    )
    assert found.stdout == b""


def test_a_wrong_password_changes_nothing(swarm: Swarm) -> None:
    swarm.cluster["m1"].ctl("secret", "create", "wrong", "-", text="wrong")
    refused = swarm.backup("configure", "--password-secret", "wrong", check=False)
    assert (refused.returncode, "wrong password for repository" in refused.stderr) == (1, True)
    assert swarm.backup("status", "--format", "{{.PasswordSecret}}").stdout == "backup-key\n"


def a_partial_backup_fails_the_command_and_check_finds_deleted_data(swarm: Swarm) -> None:
    [first] = json.loads(swarm.backup("inspect", "latest").stdout)
    assert "No errors found in 1 backup" in swarm.backup("check").stdout
    series = first["Volumes"][0]["Series"]
    shutil.rmtree(swarm.cluster["w1"].data_root / "volumes/shop_db/_data")

    partial = swarm.backup("now", check=False)

    assert (partial.returncode, "is partial:\n  volume shop_db: " in partial.stderr) == (1, True), (
        partial
    )
    assert swarm.backup("ls", "--format", "{{.Status}}").stdout.split() == ["partial", "complete"]
    assert swarm.problems() == ["backup-partial"]
    key = volume_key(derive_root_key(PASSWORD), series)
    removed = swarm.shell(f'RESTIC_PASSWORD={key} restic -r "$REPO/volume-{series}" forget latest')
    assert removed.returncode == 0, removed.stderr
    damaged = swarm.backup("check", check=False)
    assert (damaged.returncode, "a snapshot is missing" in damaged.stdout) == (1, True)
    assert "backup-damaged" in swarm.problems()


def test_a_backup_is_restored_by_hand_and_then_damaged(swarm: Swarm) -> None:
    restic_alone_restores_the_files_the_image_and_the_state(swarm)
    a_partial_backup_fails_the_command_and_check_finds_deleted_data(swarm)
