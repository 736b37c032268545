"""Dockerfiles become images, by the real runtime and overlayfs."""

import asyncio
import glob
import gzip
import hashlib
import json
import os
import random
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import web

from common.errors import SwarmdError
from integration.support.build_world import BUSYBOX, BuildNode, Seen, build_node
from tests.support.archives import chunks, entry, file, tar
from worker.build.context.contexts import Contexts
from worker.build.interfaces import BuildFailedError, BuildOptions, NoSecrets, PruneOptions
from worker.runtime.bundle import CgroupLimits, IdMapping
from worker.runtime.userns_remap import Remap

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
    pytest.mark.skipif(not BUSYBOX.exists(), reason="needs busybox-static"),
]


@pytest.fixture
async def node() -> AsyncIterator[BuildNode]:
    async with build_node() as made:
        yield made


async def test_runs_commands_copies_files_and_names_the_image(node: BuildNode) -> None:
    node.write({"page.html": "hello", "static/a.css": "a"})
    text = """FROM box:1
RUN echo built > /made && cat /made
COPY page.html static /srv/
CMD ["cat", "/srv/page.html"]
"""
    built, seen = await node.build(text, name="web:1")
    image = node.images.catalog.inspect("web:1")
    assert image.id == built.id
    assert seen.out == b"built\n"
    assert image.config.cmd == ("cat", "/srv/page.html")
    assert len(image.config.diff_ids) == 3
    assert node.leftovers() == []
    again, unchanged = await node.build(text, name="web:1")
    assert again.id == built.id
    assert len(unchanged.cached) == 2


COPIES = {
    "a file to a new name": ("COPY a.txt /b", "find /b", "/b"),
    "a file into a directory that is there": ("COPY a.txt /data", "cat /data/a.txt", "A"),
    "a file below a missing directory": ("COPY a.txt /x/y/", "cat /x/y/a.txt", "A"),
    "what a directory holds": (
        "COPY dir /d",
        "find /d | sort",
        "/d\n/d/in\n/d/in/c.txt\n/d/run.sh",
    ),
    "files that a pattern matches": ("COPY *.txt /t/", "ls /t", "a.txt\nb.txt"),
    "files at any depth": (
        "COPY --parents **/*.txt /t/",
        "find /t -type f | sort",
        "/t/a.txt\n/t/b.txt\n/t/dir/in/c.txt",
    ),
    "what follows the pivot": (
        "COPY --parents dir/./in/c.txt /t/",
        "find /t -type f",
        "/t/in/c.txt",
    ),
    "into the working directory": ("WORKDIR /w\nCOPY a.txt .", "cat /w/a.txt", "A"),
    "for a user by name": (
        "COPY --chown=web a.txt dir /u/",
        "stat -c %u:%g /u/a.txt /u/in/c.txt /u",
        "33:34\n33:34\n33:34",
    ),
    "for a number, which is the group's, too": (
        "COPY --chown=77 a.txt /u",
        "stat -c %u:%g /u",
        "77:77",
    ),
    "with rights in octal": ("COPY --chmod=640 a.txt /u", "stat -c %a /u", "640"),
    "with rights in symbols": (
        "COPY --chmod=u=rwX,go=rX dir /u",
        "stat -c %a /u/in /u/in/c.txt /u/run.sh",
        "755\n644\n755",
    ),
    "what a link leads to": ("COPY to_a /l", "stat -c %F /l; cat /l", "regular file\nA"),
    "a link in a directory as it is": (
        "COPY links /l/",
        "stat -c %N /l/up",
        "'/l/up' -> '../a.txt'",
    ),
    "with its time": ("COPY a.txt dir /l/", "stat -c %Y /l/a.txt", "1000000000"),
    "below a link of the stage": ("COPY a.txt /lib/", "cat /usr/lib/a.txt", "A"),
    "through dangling links": (
        "RUN ln -s ../n/two /one; ln -s /n/f /f; ln -s n/w /w\nCOPY a.txt /one/in/\nCOPY b.txt /f\nWORKDIR /w",
        "cat /n/two/in/a.txt /n/f; pwd -P",
        "AB/n/w",
    ),
    "to an empty target": ("WORKDIR /w\nCOPY b.txt $UNSET", "cat /w/b.txt", "B"),
    "without what is excluded below the source": (
        "COPY --exclude=*.sh dir /d",
        "find /d -type f",
        "/d/in/c.txt",
    ),
    "an archive that swaps a file and a directory": (
        "RUN mkdir -p /data/dir/in\nADD swap.tar /",
        "cat /data/old/new /data/dir",
        "ND",
    ),
    "a mount without a target, and no command": (
        "WORKDIR /w\nRUN []\nRUN --mount=type=bind cp a.txt /a",
        "cat /a",
        "A",
    ),
    "over a file": ("COPY a.txt /data/old", "cat /data/old", "A"),
    "text": ("COPY <<one <<two /t/\n1\none\n$HOME\ntwo", "cat /t/one /t/two", "1"),
    "variables": ("ARG f=a\nENV g=txt\nCOPY ${f}.$g /v", "cat /v", "A"),
    "a link of the context that leads out of it, as it is": ("COPY out /o/", "ls /o", ""),
}


async def test_copies_by_the_rules_of_dockerfiles(node: BuildNode) -> None:
    node.write({"a.txt": "A", "b.txt": "B", "dir/in/c.txt": "C", "dir/run.sh": "#!/bin/sh"})
    node.write({"swap.tar": tar(file("data/old/new", b"N"), file("data/dir", b"D"))})
    (node.context.root / "dir/run.sh").chmod(0o700)
    os.utime(node.context.root / "a.txt", (1e9, 1e9))
    (node.context.root / "to_a").symlink_to("a.txt")
    (node.context.root / "links").mkdir()
    (node.context.root / "links/up").symlink_to("../a.txt")
    (node.context.root / "out").mkdir()
    (node.context.root / "out" / "host").symlink_to("/etc/hostname")
    results = {}
    for name, (copy, look, _) in COPIES.items():
        _, seen = await node.build(f"FROM box:1\n{copy}\nRUN {look}\n")
        results[name] = seen.out.decode().strip()
    wanted = {name: said for name, (_, _, said) in COPIES.items()}
    wanted["a link of the context that leads out of it, as it is"] = "host"
    assert wanted == results
    _, seen = await node.build("FROM box:1\nCOPY *.none /x/\n")
    assert seen.warnings == ["*.none matches no file"]
    assert node.leftovers() == []


REFUSED = {
    "a file that is not there": ("COPY nothing /x", '"/nothing": not found'),
    "a file outside of the context": (
        "COPY ../../../etc/hostname /x",
        '"/etc/hostname": not found',
    ),
    "what a link outside of the context leads to": ("COPY leak /x", '"/leak": not found'),
    "a file in place of a directory": ("COPY leak2 /data/old/x", "cannot copy to non-directory"),
    "a user that is not there": ("COPY --chown=nobody leak2 /x", "unable to find user nobody"),
    "a directory in place of a file": ("COPY tree /", "cannot copy to non-directory"),
    "a loop of links": ("RUN ln -s l /l\nCOPY leak2 /l/", "too many levels of symbolic links"),
    "the stage itself": ("FROM box:1 AS a\nCOPY --from=a /x /x", "circular dependency"),
    "a later stage": (
        "FROM box:1 AS a\nCOPY --from=b /x /x\nFROM a AS b",
        "needs to be defined before",
    ),
    "a mount on the root": ("RUN --mount=type=bind true", 'invalid mount target "/"'),
    "a truncated archive": ("ADD cut.tar /", "invalid archive"),
    "all rights": ("RUN --security=insecure true", "--security=insecure is not allowed"),
    "a command that fails": ("RUN exit 3", "exit code: 3"),
    "a program that is not there": ('RUN ["/nothing"]', "no such file"),
    "an unknown instruction": ("RUNN true", "unknown instruction"),
}


async def test_says_why_a_build_fails_and_leaves_nothing(node: BuildNode) -> None:
    (node.context.root / "leak").symlink_to("/etc/hostname")
    node.write({"leak2": "x", "tree/data/old/x": "x"})
    node.write({"cut.tar": tar(file("a"), file("b", bytes(5000)))[:3000]})
    for name, (line, why) in REFUSED.items():
        with pytest.raises(SwarmdError) as raised:
            await node.build(f"FROM box:1\n{line}\n")
        assert why in str(raised.value), name
    assert node.leftovers() == []
    assert await node.engine_runs() == frozenset()


async def test_builds_the_stages_that_the_target_needs(node: BuildNode) -> None:
    text = """ARG base=box:1
FROM ${base} AS tools
ARG base
RUN echo "base=$base" && echo tool > /tool && chown web /tool
FROM box:1 AS unneeded
RUN echo never
FROM scratch AS result
COPY --from=tools /tool /bin/busybox /
FROM tools AS check
COPY --from=result /tool /copied
RUN stat -c %u /copied && cat /tool
FROM result
"""
    built, seen = await node.build(text)
    assert seen.out == b"base=box:1\n"
    assert len(node.images.catalog.inspect(built.id).config.diff_ids) == 1
    _, seen = await node.build(text, target="check", args={"base": "box:1"})
    assert seen.out.endswith(b"33\ntool\n")


async def test_mounts_files_caches_and_secrets_for_one_command(node: BuildNode) -> None:
    class Secrets(NoSecrets):
        async def secret(self, secret_id: str) -> bytes | None:
            return b"hidden" if secret_id == "key" else None

    node.write({"src/main.c": "int"})
    text = """FROM box:1 AS other
RUN mkdir /o && echo other > /o/file
FROM box:1
RUN --mount=target=/src cat /src/src/main.c && ! touch /src/x
RUN --mount=target=/src,source=src,rw touch /src/new && ls /src
RUN --mount=from=other,source=/o/file,target=/f cat /f
RUN --mount=type=cache,target=/cache,uid=33 stat -c %u /cache; echo 1 >> /cache/log; cat /cache/log
RUN --mount=type=tmpfs,target=/t,size=1m grep -c "tmpfs /t" /proc/mounts
RUN --mount=type=secret,id=key --mount=type=secret,id=key,env=KEY cat /run/secrets/key; echo; echo $KEY
RUN --mount=type=secret,id=none ls /run/secrets 2>/dev/null || echo none
"""
    built, seen = await node.build(text, secrets=Secrets())
    assert seen.out.decode().splitlines() == [
        "inttouch: /src/x: Read-only file system", "main.c", "new", "other", "33", "1", "1",
        "hidden", "hidden", "none",
    ]  # fmt: skip
    # The mounts have left nothing.
    assert len(node.images.catalog.inspect(built.id).config.diff_ids) == 1
    _, seen = await node.build(text, secrets=Secrets(), is_cached=False)
    assert b"33\n1\n1\n" in seen.out


async def test_caches_with_different_owners_are_different_caches(node: BuildNode) -> None:
    step = "RUN --mount=type=cache,target=/c,uid={} stat -c %u /c; ls /c; touch /c/mark\n"
    _, seen = await node.build(f"FROM box:1\n{step.format(33)}{step.format(44)}{step.format(33)}")
    assert seen.out.split() == [b"33", b"44", b"33", b"mark"]


PLATFORMS = {
    ("FROM scratch", "linux/arm64"): "linux/arm64",
    ("FROM scratch", "linux/arm"): "linux/arm/v7",
    ("FROM --platform=linux/s390x scratch", ""): "linux/s390x",
    ("FROM --platform=linux/arm/v6 scratch AS a\nFROM a", ""): "linux/arm/v6",
    ("FROM files", "linux/riscv64"): "linux/riscv64",
    ("FROM --platform=$BUILDPLATFORM box:1", "linux/s390x"): "linux/s390x",
}


async def test_the_image_has_the_platform_that_was_asked_for(node: BuildNode) -> None:
    found = {}
    for text, platform in PLATFORMS:
        built, seen = await node.build(text, platform=platform, contexts={"files": node.context})
        config = json.loads(built.config)
        parts = (config.get(name) for name in ("os", "architecture", "variant"))
        found[text, platform] = "/".join(filter(None, parts))
        assert bool(seen.warnings) == ("box" in text)
    assert found == PLATFORMS


async def test_a_step_that_ran_without_a_network_is_not_reused_with_one(node: BuildNode) -> None:
    text = "FROM box:1\nRUN echo network mode\n"
    outputs = [(await node.build(text, network=mode))[1].out for mode in ("none", "", "none")]
    assert outputs == [b"network mode\n", b"network mode\n", b""]


async def test_classic_clients_get_the_rules_of_the_classic_builder(node: BuildNode) -> None:
    text = "FROM box:1\nVOLUME /run\nRUN test -d /run && echo there || echo missing\n"
    assert (await node.build(text, is_classic=True))[1].out == b"there\n"
    assert (await node.build(text))[1].out == b"missing\n"
    with pytest.raises(SwarmdError, match="No image was generated"):
        await node.build("FROM scratch\n", is_classic=True)
    labelled, _ = await node.build("FROM scratch\n", is_classic=True, labels={"release": "7"})
    assert json.loads(labelled.config)["config"]["Labels"] == {"release": "7"}


async def test_the_event_loop_runs_between_the_steps_of_a_long_dockerfile(node: BuildNode) -> None:
    stages = "".join(f"FROM s{n} AS s{n + 1}\nENV K{n + 1}=${{K{n}}}x\n" for n in range(300))
    text = "FROM box:1 AS s0\n" + "".join(f"ENV A{n}=v\n" for n in range(3000)) + stages
    seen = Seen()
    options = BuildOptions(dockerfile_text=text)
    async with asyncio.TaskGroup() as group:
        building = group.create_task(node.builder.build(options, node.context, NoSecrets(), seen))
        most = before = 0
        while not building.done():
            await asyncio.sleep(0)
            most, before = max(most, len(seen.done) - before), len(seen.done)
    assert most < 50
    env = node.images.catalog.inspect(building.result().id).config.env
    assert (len(env), env[-1]) == (3301, "K300=" + "x" * 300)


async def test_kept_contexts_count_towards_the_cache(node: BuildNode) -> None:
    contexts = Contexts(node.images, node.builder.kept_contexts)

    async def send() -> list[tuple[str, int]]:
        async with contexts.sent(chunks(tar(file("large", bytes(50_000))), 65536)):
            pass
        return [(one.type, one.size_bytes) for one in await node.builder.cache()]

    assert await send() == [("source.local", 50_000)]
    assert (await node.builder.prune(PruneOptions()))[1] == 50_000
    assert await node.builder.cache() == []
    node.cache_bytes_max = 10_000
    assert await send() == []


async def test_follows_variables_users_and_heredocs(node: BuildNode) -> None:
    text = """FROM box:1
ARG who=world
ENV greeting="hello $who"
WORKDIR /srv/deep
USER web
RUN <<END
echo "$greeting"
id -u; pwd
END
RUN <<'PROGRAM'
#!/bin/busybox cat
in its own words
PROGRAM
WORKDIR own
RUN stat -c %u .
SHELL ["/bin/sh", "-ec"]
RUN echo "$0 $greeting" ; env | grep who
ONBUILD RUN echo triggered
LABEL a=b
HEALTHCHECK --interval=5s CMD true
"""
    _, seen = await node.build(text, name="base:1", args={"who": "you"}, labels={"c": "d"})
    assert seen.out.decode().splitlines() == [
        "hello you", "33", "/srv/deep", "#!/bin/busybox cat", "in its own words", "33",
        "/bin/sh hello you", "who=you",
    ]  # fmt: skip
    image = node.images.catalog.inspect("base:1").config
    assert dict(image.labels) == {"a": "b", "c": "d"}
    assert image.healthcheck is not None
    assert image.working_dir == "/srv/deep/own"
    _, seen = await node.build("FROM base:1\n")
    assert seen.out == b"triggered\n"


async def test_a_cancelled_build_ends_at_once_and_leaves_only_the_cache(node: BuildNode) -> None:
    text = "FROM box:1\nRUN touch /kept\nRUN echo running; sleep 1000\n"
    seen = Seen()

    async def run() -> None:
        options = BuildOptions(dockerfile_text=text)
        await node.builder.build(options, node.context, NoSecrets(), seen)

    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        building = group.create_task(run())
        await seen.has_output.wait()
        building.cancel()
    assert node.leftovers() == []
    assert await node.engine_runs() == frozenset()
    _, seen = await node.build("FROM box:1\nRUN touch /kept\n")
    assert seen.cached == ["RUN touch /kept"]


KILLED = {
    "RUN": ("RUN touch /here && sleep 1000", "upper/here"),
    "COPY": ("COPY many /many", "upper/many/1"),
    "the packing of a layer": ("COPY many /many", "blob"),
}


async def test_the_next_build_goes_on_after_kill_9(node: BuildNode) -> None:
    node.write({f"many/{number}": str(number) * 1000 for number in range(1500)})
    first = "FROM box:1\nRUN touch /first\n"
    await node.stop()
    steps = node.root / "build" / "containers"
    for name, (line, sign) in KILLED.items():
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "integration.support.build_world",
            str(node.root),
            node.parent,
            first + line,
        )
        async with asyncio.timeout(60):
            while not glob.glob(f"{steps}/*/{sign}"):  # noqa: PTH207 - the directory may vanish
                assert process.returncode is None, name
                await asyncio.sleep(0.001)
        process.kill()
        await process.wait()
        async with node.started():
            assert node.leftovers() == [], name
            assert await node.engine_runs() == frozenset(), name
            _, seen = await node.build(first)
            assert seen.cached == ["RUN touch /first"], name
    async with node.started():
        built, _ = await node.build(f"{first}COPY many /many\nRUN ls /many")
        assert len(node.images.catalog.inspect(built.id).config.diff_ids) == 3


async def test_the_same_sources_give_the_same_digest(node: BuildNode) -> None:
    node.write({"a": "1", "d/b": "2"})
    text = "FROM box:1\nWORKDIR /w\nCOPY . /w/c\nRUN echo 1 > new; mkdir dir; ln -s new link; rm /data/old\n"
    options = {"args": {"SOURCE_DATE_EPOCH": "1700000000"}, "is_cached": False}
    first, _ = await node.build(text, **options)
    second, _ = await node.build(text, **options)
    assert first.id == second.id
    assert first.manifest_digest == second.manifest_digest
    _, seen = await node.build(f"{text}RUN stat -c %Y new dir c/a\n", args=options["args"])
    assert seen.out == b"1700000000\n" * 3


async def test_stages_are_built_side_by_side(node: BuildNode) -> None:
    meet = (
        "RUN --mount=type=cache,target=/m touch /m/{0}; while [ ! -e /m/{1} ]; do sleep 0.01; done"
    )
    text = f"""FROM box:1 AS one
{meet.format("one", "two")}
FROM box:1 AS two
{meet.format("two", "one")}
FROM scratch
COPY --from=one /etc /one
COPY --from=two /etc /two
"""
    async with asyncio.timeout(60):
        await node.build(text)


@asynccontextmanager
async def served(directory: Path) -> AsyncIterator[str]:
    """A web server on the loopback, with the files of a directory."""
    app = web.Application()
    app.router.add_static("/", directory)
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    try:
        yield f"http://127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


async def git(*words: str, inside: Path) -> None:
    process = await asyncio.create_subprocess_exec(
        "git", "-c", "user.name=a", "-c", "user.email=a@b", *words, cwd=inside
    )
    assert await process.wait() == 0


async def test_adds_archives_urls_and_repositories(node: BuildNode, tmp_path: Path) -> None:
    archive = gzip.compress(tar(file("in/x", b"unpacked"), entry("owned", data=b"", uid=7, gid=8)))
    node.write({"files.tar.gz": archive, "plain.txt": "plain", "text.gz": gzip.compress(b"text")})
    (tmp_path / "f.txt").write_bytes(b"downloaded")
    (tmp_path / "f.tgz").write_bytes(archive)
    os.utime(tmp_path / "f.txt", (1e9, 1e9))
    work = tmp_path / "work"
    (work / "sub").mkdir(parents=True)
    (work / "sub" / "code").write_text("from git")
    (work / "leak").symlink_to("/etc")
    await git("init", "-q", inside=work)
    await git("add", ".", inside=work)
    await git("commit", "-qm", "x", inside=work)
    await git("clone", "-q", "--bare", str(work), str(tmp_path / "r.git"), inside=tmp_path)
    await git("update-server-info", inside=tmp_path / "r.git")
    digest = hashlib.sha256(b"downloaded").hexdigest()
    async with served(tmp_path) as address:
        _, seen = await node.build(f"""FROM box:1
ADD files.tar.gz plain.txt text.gz /a/
RUN cat /a/in/x /a/plain.txt; stat -c %u:%g /a/owned; ls /a
ADD {address}/f.txt /b/
RUN stat -c '%Y %a' /b/f.txt
ADD --checksum=sha256:{digest} {address}/f.txt /c
ADD {address}/f.tgz /d/
ADD --unpack {address}/f.tgz /e/
RUN cat /c; ls /d /e
ADD {address}/r.git#:sub /g
RUN cat /g/code
""")
        assert seen.out.decode().split() == [
            "unpackedplain7:8", "in", "owned", "plain.txt", "text.gz", "1000000000", "600",
            "downloaded/d:", "f.tgz", "/e:", "in", "owned", "from", "git",
        ]  # fmt: skip
        known = f"FROM box:1\nADD --checksum=sha256:{digest} {address}/f.txt /c\n"
        await node.build(known)
        wrong = {
            f"--checksum=sha256:{'0' * 64} {address}/f.txt": "digest mismatch",
            f"{address}/none": "404",
            f"{address}/r.git#:leak": "has no directory",
            f"{address}/r.git#:../..": "outside of the repository",
        }
        for words, why in wrong.items():
            with pytest.raises(SwarmdError, match=why):
                await node.build(f"FROM box:1\nADD {words} /x\n")
    _, seen = await node.build(known)  # no server is asked
    assert len(seen.cached) == 1
    assert list((node.root / "images" / "tmp").iterdir()) == []


async def test_warns_of_a_tag_that_the_swarm_has_not_stored(node: BuildNode) -> None:
    node.images.tagger.warn_of_tags = lambda names: f"{names[0]} is not stored"
    _, seen = await node.build("FROM box:1\n", name="app:1")
    assert seen.warnings == ["docker.io/library/app:1 is not stored"]


async def test_takes_steps_from_an_image_that_is_named_as_cache(node: BuildNode) -> None:
    text = "FROM box:1\nWORKDIR /w\nRUN echo one > one\nRUN echo two > two\n"
    _built, _ = await node.build(text, name="cache:1")
    await node.builder.prune(PruneOptions(all=True))
    _, seen = await node.build(f"{text}RUN cat one two\n", cache_from=("cache:1", "gone:1"))
    assert len(seen.cached) == 3
    assert seen.out == b"one\ntwo\n"
    assert "cannot import cache from gone:1" in seen.warnings[0]
    _, seen = await node.build(text)
    assert seen.cached == []  # it counts only where it is named


async def test_the_cache_is_listed_and_pruned(node: BuildNode) -> None:
    text = "FROM box:1\nRUN --mount=type=cache,target=/c seq 1000 > /c/x\nRUN seq 2000 > /x\n"
    built, _ = await node.build(text, name="a:1")
    found = {record.description: record for record in await node.builder.cache()}
    assert found["cached mount /c"].size_bytes == 3893
    assert found["RUN seq 2000 > /x"].is_shared
    await node.images.pruner.remove("a:1", force=True, is_running=lambda _: False)
    _, seen = await node.build(text)
    assert len(seen.cached) == 2
    await node.images.pruner.remove(built.id, force=True, is_running=lambda _: False)
    ids, freed = await node.builder.prune(PruneOptions(all=True))
    assert freed >= 3893 + 8893
    assert ids
    assert await node.builder.cache() == []
    node.cache_bytes_max = 10_000
    for number in range(4):
        built, _ = await node.build(f"FROM box:1\nRUN seq {1000 + number} > /x\n")
        await node.images.pruner.remove(built.id, force=True, is_running=lambda _: False)
    described = [record.description for record in await node.builder.cache()]
    assert "RUN seq 1002 > /x" in described
    assert "RUN seq 1000 > /x" not in described


async def test_a_step_of_the_clock_expires_no_cache(node: BuildNode, monkeypatch) -> None:
    built, _ = await node.build("FROM box:1\nRUN seq 77 > /x\n")
    await node.images.pruner.remove(built.id, force=True, is_running=lambda _: False)
    now = node.clock.now()
    monkeypatch.setattr(node.clock, "now", lambda: now + 3e7)
    assert await node.builder.expire_cache(3600, None) == 0
    monkeypatch.setattr(node.clock, "now", lambda: now - 3e7)
    assert await node.builder.expire_cache(1e-6, None) > 0


async def test_a_layer_may_come_twice(node: BuildNode) -> None:
    text = "FROM box:1\nRUN touch /a\nRUN touch /b\nRUN touch /a\nRUN ls /a /b\n"
    _built, seen = await node.build(text, name="a:1", args={"SOURCE_DATE_EPOCH": "1"})
    assert seen.out == b"/a\n/b\n"
    _, seen = await node.build("FROM a:1\nRUN ls /a\n")
    assert seen.out == b"/a\n"


async def test_a_fork_bomb_and_a_full_disk_end_with_a_reason(node: BuildNode) -> None:
    bomb = "FROM box:1\nRUN f() { sleep 9 & f; }; f\n"
    limits = CgroupLimits(pids=50)
    with pytest.raises(BuildFailedError):
        await node.build(bomb, limits=limits)
    runner = node.builder._pipeline()._machinery.mounts._runner
    runner.reserve_of = lambda size: size  # as if it were full
    with pytest.raises(SwarmdError, match="no space left on device"):
        await node.build("FROM box:1\nRUN sleep 1000\n")
    assert node.leftovers() == []
    assert await node.engine_runs() == frozenset()


async def test_a_step_that_is_done_anew_takes_those_after_it_with_it(node: BuildNode) -> None:
    first = "FROM box:1\nRUN cat /proc/sys/kernel/random/uuid > /id\n"
    text = f"{first}RUN cp /id /copy\n"
    await node.build(text)
    await node.build(first, is_cached=False)  # as a build that was cancelled after its first step
    _, seen = await node.build(f"{text}RUN cat /id /copy\n")
    one, other = seen.out.split()
    assert one == other


async def test_owners_are_the_same_with_user_namespaces() -> None:
    ids = (IdMapping(container_id=0, host_id=200_000, size=65536),)
    async with build_node(Remap(uids=ids, gids=ids)) as node:
        node.write({"f": "x"})
        built, seen = await node.build("""FROM box:1 AS other
RUN touch /mine && chown web /mine && cat /proc/self/uid_map
FROM box:1
COPY --from=other /mine /mine
RUN --mount=type=cache,target=/c --mount=from=other,target=/o,rw --mount=target=/f,source=f \\
  touch /o/new && stat -c %u /mine /c /o/mine /o/new /f
""")
        assert seen.out.split() == [b"0", b"200000", b"65536", b"33", b"0", b"33", b"0", b"0"]
        layer = Path(node.images.catalog.resolve(built.id).layers[0])
        assert (layer / "mine").stat().st_uid == 33


MANY = """FROM box:1 AS one
RUN echo {0} > /a
FROM box:1 AS two
RUN --mount=type=cache,target=/c,sharing=locked touch /c/{0}; sleep 0.05
COPY --from=one /a /b
FROM two
COPY many /many
RUN cat /b; ls /many | grep -c .
"""


async def test_many_builds_at_once_with_clients_that_go_away(node: BuildNode) -> None:
    """Each gets its own result, whatever is cancelled or pruned beside it."""
    node.write({f"many/{number}": "x" for number in range(100)})
    rng = random.Random(1)

    async def one(number: int, cancel_after: float | None) -> None:
        try:
            async with asyncio.timeout(cancel_after):
                _, seen = await node.build(MANY.format(number), is_cached=number % 2 == 0)
        except TimeoutError:
            await node.builder.prune(PruneOptions(all=True))
            return
        assert seen.out.split() in ([], [str(number).encode(), b"100"])

    async with asyncio.timeout(100), asyncio.TaskGroup() as group:
        for _ in range(24):
            cancel_after = rng.random() if rng.random() < 0.5 else None
            group.create_task(one(rng.randrange(4), cancel_after))
    assert node.leftovers() == []
    assert await node.engine_runs() == frozenset()
    assert list((node.root / "images" / "tmp").iterdir()) == []


async def test_named_contexts_are_files_or_images(node: BuildNode) -> None:
    node.write({"bin/busybox": BUSYBOX.read_bytes(), "text": "from the context"})
    (node.context.root / "bin/busybox").chmod(0o755)
    text = """FROM root
RUN ["/bin/busybox", "cat", "/text"]
COPY --from=box /data/old /old
RUN ["/bin/busybox", "cat", "/old"]
"""
    built, seen = await node.build(text, contexts={"root": node.context, "box": "box:1"})
    assert seen.out == b"from the context1"
    assert len(node.images.catalog.inspect(built.id).config.diff_ids) == 2
