"""OCI hooks by the real supervisor: what they see, what they may change, and what becomes of a start when one fails."""

import json
import os
from dataclasses import replace
from pathlib import Path

import pytest

from common.errors import SystemFailureError
from integration.support.runtime_world import BUSYBOX, World, under
from worker.runtime.bundle import BundleMount, Hook, IdMapping, Namespaces

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
    pytest.mark.skipif(not BUSYBOX.exists(), reason="needs busybox-static"),
]


def script(world: World, name: str, text: str) -> str:
    """A program of the host's."""
    path = world.root / name
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return str(path)


def left_bundles(world: World) -> list[Path]:
    return list((world.root / "exec/hooks").glob("*"))


SEES = """
cat > "$OUT/$1.state"
bundle=$(sed 's/.*"bundle":"\\([^"]*\\)".*/\\1/' "$OUT/$1.state")
cp "$bundle/config.json" "$OUT/$1.config" 2> "$OUT/$1.error"
readlink /proc/self/ns/net > "$OUT/$1.net"
"""


@under("", "runc")
async def test_each_stage_has_its_namespaces_and_the_state(world: World) -> None:
    path = script(world, "sees", SEES)
    stages = ("prestart", "createRuntime", "createContainer")
    hooks = tuple(
        Hook(stage=stage, path=path, args=("sees", stage), env=(f"OUT={world.root}", "PATH=/bin:/usr/bin"))
        for stage in stages
    )  # fmt: skip
    (inside,) = await world.say("a", "readlink /proc/self/ns/net", hooks=hooks)
    seen = {stage: (world.root / f"{stage}.net").read_text().strip() for stage in stages}
    on_host = str(Path("/proc/self/ns/net").readlink())
    assert seen == {"prestart": on_host, "createRuntime": on_host, "createContainer": inside}
    for stage in stages:
        state = json.loads((world.root / f"{stage}.state").read_text())
        assert (state["id"], state["status"]) == ("a", "creating"), stage
        config = json.loads((world.root / f"{stage}.config").read_text())
        assert config["root"]["path"] == str(world.root / "a/merged"), stage
        assert config["process"]["args"][0] == "sh", stage
    assert left_bundles(world) == []


CHANGES = """
set -e
bundle=$(sed 's/.*"bundle":"\\([^"]*\\)".*/\\1/')
root=$(sed 's/.*"root":{"path":"\\([^"]*\\)".*/\\1/' "$bundle/config.json")
[ -d "$root/given" ]
ln -s libgpu.so.1 "$root/lib-gpu"
cat "$root/given/file" > "$root/copied"
mkdir "$root/mounted"
mount -t tmpfs -o size=64k tmpfs "$root/mounted"
echo here > "$root/mounted/file"
"""


@under("", "runc")
async def test_create_container_changes_the_containers_files_and_mounts(world: World) -> None:
    given = world.layer("given")
    (given / "file").write_text("a bind\n")
    bundle = world.bundle("a", "sh", "-c", "readlink /lib-gpu; cat /copied /mounted/file; touch /x")
    bundle = replace(
        bundle,
        rootfs=replace(bundle.rootfs, read_only=True),
        mounts=(BundleMount(target="/given", source=str(given)),),
        hooks=(Hook(stage="createContainer", path=script(world, "changes", CHANGES)),),
    )
    await world.client.start(bundle)
    assert (await world.client.wait("a")).code == 1
    assert world.lines("a") == ["libgpu.so.1", "a bind", "here"]
    assert "Read-only file system" in world.lines("a", "stderr")[0]
    assert list((world.root / "a/merged").iterdir()) == []


ENTERS = """
set -e
bundle=$(sed 's/.*"bundle":"\\([^"]*\\)".*/\\1/')
root=$(sed 's/.*"root":{"path":"\\([^"]*\\)".*/\\1/' "$bundle/config.json")
[ -x "$root/bin/busybox" ]
export root
exec unshare --mount --pid --fork --propagation slave /bin/sh -ec '
    mount --rbind "$root" "$root"
    cd "$root"
    pivot_root . .
    /bin/busybox umount -l .
    exec /bin/busybox sh -c "cd /; mount -t proc proc /proc; echo pid \\$\\$ > /etc/made-by-hook"
'
"""


@under("", "runc")
async def test_a_hook_enters_the_containers_root_as_nvidias_does_for_ldconfig(world: World) -> None:
    hook = Hook(stage="createContainer", path=script(world, "enters", ENTERS))
    said = await world.say("a", "cat /etc/made-by-hook; ls -d /proc/1", hooks=(hook,))
    assert said == ["pid 1", "/proc/1"]


async def test_in_a_user_namespace_what_a_hook_makes_is_its_roots(world: World) -> None:
    for directory in (world.root, world.root / "exec"):
        directory.chmod(0o711)
    (world.root / "changes").unlink(missing_ok=True)
    text = CHANGES.partition("mkdir")[0]
    hook = Hook(stage="createContainer", path=script(world, "changes", text))
    mapped = (IdMapping(container_id=0, host_id=300_000, size=65_536),)
    given = world.layer("given")
    (given / "file").write_text("a bind\n")
    said = await world.say(
        "a",
        "stat -c %u /copied; touch /copied && echo mine",
        hooks=(hook,),
        mounts=(BundleMount(target="/given", source=str(given)),),
        namespaces=Namespaces(uid_mappings=mapped, gid_mappings=mapped),
    )
    assert said == ["0", "mine"]


async def test_start_container_runs_in_the_container_as_its_user(world: World) -> None:
    words = (
        "sh",
        "-c",
        "id -u > /tmp/user; cat > /tmp/state; grep CapEff /proc/self/status >> /tmp/user",
    )
    hook = Hook(stage="startContainer", path="/bin/sh", args=words)
    said = await world.say("a", "cat /tmp/user /tmp/state", hooks=(hook,), user="app")
    assert said[:2] == ["1000", "CapEff:\t0000000000000000"]
    assert json.loads(said[2])["status"] == "created"


FAILURES = {
    "it says why": ("echo no such GPU >&2; exit 3", 0, r"hook #0 \(.*\): exit status 3: no such GPU"),
    "it takes too long": (
        "echo waiting; sleep 60 & wait", 1, r"hook #0 \(.*\): timed out after 1 seconds: waiting",
    ),
}  # fmt: skip


@pytest.mark.parametrize("stage", ["createRuntime", "createContainer"])
@pytest.mark.parametrize(("text", "seconds", "reason"), FAILURES.values(), ids=FAILURES)
async def test_a_hook_that_fails_fails_the_start(
    world: World, stage: str, text: str, seconds: int, reason: str
) -> None:
    hook = Hook(stage=stage, path=script(world, "fails", text), timeout_seconds=seconds)
    with pytest.raises(SystemFailureError, match=f"error running {stage} {reason}"):
        await world.say("a", "true", hooks=(hook,))
    assert left_bundles(world) == []


async def test_a_start_does_not_wait_for_host_hooks_that_were_killed(world: World) -> None:
    hook = Hook(stage="createRuntime", path=script(world, "kills", "kill -9 $PPID; sleep 60"))
    with pytest.raises(SystemFailureError, match="the host's hooks were killed"):
        await world.say("a", "true", hooks=(hook,))


async def test_a_hook_that_writes_a_lot_is_heard_to_its_end(world: World) -> None:
    hook = Hook(
        stage="createContainer",
        path=script(world, "talks", "yes | head -c 3000000; echo end; exit 1"),
    )
    with pytest.raises(SystemFailureError, match=r"end$"):
        await world.say("a", "true", hooks=(hook,))
