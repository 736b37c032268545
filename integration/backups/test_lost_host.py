"""The commands of docs/guides/lost-host.md, on PostgreSQL with a migration that is newer than the backup."""

import base64
import json
import os
import re
import shlex
import struct
import subprocess
import time
from pathlib import Path

from cli.swarmctl.output.formatting import seconds_of
from cli.swarmctl.parser import bind, split
from integration.support import postgres
from integration.support.backed_up import DATABASE, PAGES, VOLUME, Shop, shop
from integration.support.host import REPOSITORY, Host
from integration.support.stateful import WAIT_SECONDS_MAX, wait_for

PAGE = (REPOSITORY / "docs/guides/lost-host.md").read_text()
BLOCKS = [
    [
        shlex.split(line, comments=True)
        for line in re.findall(r"^(?:\$ )?swarmctl (.*)", block, re.MULTILINE)
    ]
    for block in re.findall(r"```\w*\n(.*?)```", PAGE, re.DOTALL)
]
MIGRATION = "alter table inserts add column if not exists runs integer default 0; update inserts set runs = runs + 1"


def test_every_command_of_the_page_is_valid(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "backup-key").touch()
    for words in (words for block in BLOCKS for words in block):
        for level in split(words):
            bind(level)


def test_the_page_brings_back_the_rows_and_the_schema(tmp_path: Path) -> None:
    _, [forget], [_, remove, _], [recover], *_ = filter(None, BLOCKS)
    with shop(tmp_path, ("m1", "w1", "w2")) as swarm:
        manager = swarm.first
        swarm.client = postgres.Client([manager])
        swarm.deploy(("m1",), "w2")
        swarm.join("w1")
        with swarm.client.writing():
            swarm.wait_for_inserts(5)
        before = time.time()
        manager.ctl("backup", "now")
        after = time.time()
        deploy_the_migration(swarm)
        swarm.query("insert into inserts (id) values (-1)")
        manager.ctl("node", "update", "--label-add", "disk=ssd", "w1")
        swarm.lose("w2")
        assert " node recover " in manager.ctl("status", check=False).stderr

        output = confirmed(manager, recover)

        shown = PAGE.partition(f"$ swarmctl {shlex.join(recover)}\n")[2].partition(" y\n")[0]
        assert general(output).startswith(general(shown))
        assert int(before) <= seconds_of(re.findall(r"\((\S+Z)\)", output)[0]) <= after
        server = swarm.server()
        assert server.node == "w1"
        assert swarm.query("select distinct id > 0, runs from inserts") == [[True, 1]]
        assert swarm.pages() == PAGES
        assert "no volumes to recover" in manager.ctl(*recover).stdout

        the_host_returns(swarm, forget)
        assert swarm.server() == server

        swarm.lose("w1")
        restore_and_switch_by_hand(swarm, "w2")
        manager.ctl(*(word.replace("w2", "w1") for word in remove))
        assert swarm.server().node == "w2"


def deploy_the_migration(swarm: Shop) -> None:
    """The image has no psql, so the job sends the bytes of the protocol: startup, query, terminate."""
    parts = {b"": b"\0\3\0\0user\0postgres\0\0", b"Q": f"{MIGRATION}\0".encode(), b"X": b""}
    data = b"".join(kind + struct.pack("!I", len(body) + 4) + body for kind, body in parts.items())
    send = f"echo {base64.b64encode(data).decode()} | busybox base64 -d | busybox nc -w 5 db {postgres.PORT}"
    file = swarm.directory / "context/stack.json"
    stack = json.loads(file.read_text())
    stack["services"]["migrate"] |= {
        "command": ["sh", "-c", f"until {send} | busybox grep -q UPDATE; do sleep 0.1; done"],
        "depends_on": ["db"],
    }
    file.write_text(json.dumps(stack))
    swarm.first.ctl("stack", "deploy", "-c", str(file), "shop")
    assert swarm.query("select distinct runs from inserts") == [[1]]


def confirmed(manager: Host, words: list[str]) -> str:
    """Runs swarmctl, and answers its prompt on a terminal."""
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, b"y\n")
        done = subprocess.run(
            [manager.release.python, "-m", "cli.swarmctl.main", "-H", manager.socket, *words],
            stdin=terminal, capture_output=True, text=True, cwd=REPOSITORY, timeout=WAIT_SECONDS_MAX, check=False,
        )  # fmt: skip
    finally:
        os.close(keyboard)
        os.close(terminal)
    print(done.stdout, done.stderr)
    assert done.returncode == 0
    return done.stdout


def general(output: str) -> str:
    """Without the backup's ID and time, and the widths of the columns."""
    return " ".join(re.sub(r"backup \w{12} .* ago \(\S+\)", "backup", output).split())


def the_host_returns(swarm: Shop, forget: list[str]) -> None:
    manager, old = swarm.first, swarm.cluster["w2"]
    history = ("volume", "history", VOLUME)
    data = old.data_root / f"volumes/{VOLUME}/_data/pgdata"
    last_start = (data / "postmaster.pid").read_text()

    def histories() -> dict[str, dict[str, str]]:
        rows = map(json.loads, manager.ctl(*history, "--format", "json").stdout.splitlines())
        return {row["State"]: row for row in rows}

    swarm.cluster.start("w2")
    wait_for("the node", lambda: "w2" in swarm.cluster.ready(manager))
    wait_for("its task to end", lambda: len(manager.running(DATABASE)) == 1)
    old.ctl("system", "prune", "--force")
    old.ctl("volume", "prune", "--all", "--force")
    assert (data / "postmaster.pid").read_text() == last_start
    found = histories()
    assert {state: row["Copies"] for state, row in found.items()} == {
        "current": "w1",
        "ended": "w2",
    }
    assert found["current"]["ParentID"] == found["ended"]["ID"]

    assert VOLUME in confirmed(manager, forget)
    wait_for("the deletion", lambda: not data.exists() and "ended" not in histories())


def restore_and_switch_by_hand(swarm: Shop, node: str) -> None:
    """The recipe of release 0.2.0, which scripts may still follow."""
    manager = swarm.first
    manager.ctl("backup", "restore", "--detach", "--volume", VOLUME, "--replace", "--node", node)
    listing = ("volume", "ls", "--all-nodes", "--format", "{{.Name}}@{{.Node}}")
    wait_for("the copy", lambda: f"{VOLUME}@{node}" in manager.ctl(*listing, check=False).stdout)
    # A node lists the copy a moment before the managers know of it.
    wait_for(
        "the end of the restore",
        lambda: all(one["State"] != "running" for one in manager.engine.get("/swarmd/restores")),
    )
    manager.ctl("volume", "use", VOLUME, node)
