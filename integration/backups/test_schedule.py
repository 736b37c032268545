"""A backup that its schedule starts."""

from integration.support.host import wait_for


def test_a_scheduled_backup_has_the_rows_of_a_volume(host, tmp_path):
    host.ctl(
        "service", "create", "--detach", "--name=db", "--no-healthcheck", "--stop-signal=KILL",
        "--mount=source=data,target=/data", "hello:1", "sleep", "600",
    )  # fmt: skip
    host.wait_running("db")
    host.ctl("exec", "db.1", "sh", "-c", "echo row >/data/table")
    host.ctl("secret", "create", "key", "-", text="password")
    configure = ("backup", "configure", f"--repository={tmp_path}", "--password-secret=key")
    host.ctl(*configure, "--schedule=*/2 * * * * *")

    wait_for("a backup to start", lambda: host.ctl("backup", "ls", "-q").stdout)
    host.ctl(*configure, "--schedule=@yearly")
    wait_for("its end", lambda: "complete" in host.ctl("backup", "ls").stdout.split(), seconds=180)
    host.ctl("backup", "restore", "--volume=data", "--as=restored")
    assert (host.data_root / "volumes/restored/_data/table").read_text() == "row\n"
