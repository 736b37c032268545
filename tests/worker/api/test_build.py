"""``POST /build`` and its relatives, before a builder that does what it is told."""

import asyncio
import base64
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from common.errors import InvalidInputError
from tests.support.archives import file, hardlink, tar
from tests.support.fake_builder import IMAGE_ID, Build, steps
from tests.support.local_node import Node, local_node
from tests.support.privileges import needs_root
from worker.api.build import keep_bytes
from worker.build.interfaces import BuildFailedError, CacheRecord

pytestmark = needs_root

CONTEXT = tar(file("Dockerfile", b"FROM x\n"), file("a", b"1"))


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with local_node(tmp_path) as made:
        yield made


async def build(node: Node, data: bytes = CONTEXT, **query: str) -> list[dict[str, Any]]:
    status, text = await node.send("POST", "/build", data, **query)
    assert status == 200, text
    return [json.loads(line) for line in text.splitlines()]


def stream(messages: list[dict[str, Any]]) -> str:
    return "".join(message.get("stream", "") for message in messages)


async def three_steps(one: Build) -> None:
    first, second, third = steps("FROM x", "RUN make", "COPY a b")
    tell = one.progress
    tell.planned([first, second, third])
    tell.ended(first, image_id="sha256:1111111111112222")
    tell.started(second)
    tell.output(second, 1, "ü".encode()[:1])
    tell.output(second, 1, "ü".encode()[1:] + b"bersetzt\n")
    tell.ended(second, image_id="222222222222")
    tell.started(third)
    tell.ended(third, image_id="333333333333", is_cached=True)


async def test_the_text_of_dockers_classic_builder(node: Node) -> None:
    node.builder.script = three_steps

    messages = await build(node, t="web:1")

    assert stream(messages) == (
        "Step 1/3 : FROM x\n"
        " ---> 111111111111\n"
        "Step 2/3 : RUN make\n"
        " ---> Running in 000000000000\n"
        "übersetzt\n"
        " ---> Removed intermediate container 000000000000\n"
        " ---> 222222222222\n"
        "Step 3/3 : COPY a b\n"
        " ---> Using cache\n"
        " ---> 333333333333\n"
        "Successfully built abababababab\n"
        "Successfully tagged web:1\n"
    )
    assert {"aux": {"ID": IMAGE_ID}} in messages


async def test_only_the_id_when_asked_to_be_quiet(node: Node) -> None:
    node.builder.script = three_steps

    assert await build(node, q="1") == [{"aux": {"ID": IMAGE_ID}}, {"stream": f"{IMAGE_ID}\n"}]


async def test_steps_side_by_side_are_shown_in_the_order_of_the_file(node: Node) -> None:
    async def script(one: Build) -> None:
        first, second = steps("RUN a", "RUN b")
        one.progress.planned([first, second])
        one.progress.output(second, 1, b"from b\n")
        one.progress.output(first, 1, b"from a\n")
        one.progress.ended(second)
        one.progress.ended(first)

    node.builder.script = script
    text = stream(await build(node))

    assert text.index("from a") < text.index("Step 2/2") < text.index("from b")


async def test_a_failed_command_is_told_in_dockers_words(node: Node) -> None:
    async def script(one: Build) -> None:
        first, second = steps("RUN sleep 9", "RUN false")
        one.progress.planned([first, second])
        one.progress.started(first)
        one.progress.output(second, 2, b"the reason\n")
        one.progress.failed(second, "it failed")
        raise BuildFailedError("it failed", exit_code=1, line=2, command="/bin/sh -c false")

    node.builder.script = script
    messages = await build(node)

    said = "The command '/bin/sh -c false' returned a non-zero code: 1"
    assert "the reason\n" in stream(messages)
    assert messages[-1] == {"errorDetail": {"message": said, "code": 1, "line": 2}, "error": said}
    assert "the reason\n" in stream(await build(node, q="1"))


async def test_a_wrong_dockerfile_is_an_error_response(node: Node) -> None:
    async def script(_one: Build) -> None:
        raise InvalidInputError("dockerfile parse error line 2: unknown instruction: RUNN")

    node.builder.script = script
    status, text = await node.send("POST", "/build", CONTEXT)

    assert status == 400
    assert json.loads(text)["message"] == "dockerfile parse error line 2: unknown instruction: RUNN"


async def test_steps_for_a_display(node: Node) -> None:
    node.builder.script = three_steps

    events = [
        message["build"] for message in await build(node, progress="steps") if "build" in message
    ]

    assert events[0]["steps"][1] == {"number": 2, "name": "[2/3] RUN make", "line": 2, "end": 2}
    assert {"output": 2, "text": "bersetzt\n"} not in events
    assert events[-1] == {"ended": 3, "cached": True}


# ------------------------------------------------------------------------------------------ files

IGNORED = {
    "what is not ignored is copied": ("", {"Dockerfile", "a", ".dockerignore"}),
    "the Dockerfile": ("Dockerfile", {"a", ".dockerignore"}),
    "both": ("Dockerfile\n.dockerignore", {"a"}),
    "clients leave out the rest": ("a", {"Dockerfile", "a", ".dockerignore"}),
}


@pytest.mark.parametrize("case", IGNORED)
async def test_ignored_files_of_an_archive(node: Node, case: str) -> None:
    rules, names = IGNORED[case]

    async def script(one: Build) -> None:
        assert await one.context.read(one.options.dockerfile) == b"FROM x\n"
        assert {path.name for path in (await one.context.directory(["."])).iterdir()} == names

    node.builder.script = script
    files = (file("Dockerfile", b"FROM x\n"), file("a"), file(".dockerignore", rules.encode()))
    await build(node, tar(*files))


async def test_a_dockerfile_from_outside_is_not_copied(node: Node) -> None:
    async def script(one: Build) -> None:
        assert await one.context.read(".dockerfile.17ab") == b"FROM y"
        assert [path.name for path in (await one.context.directory(["."])).iterdir()] == ["a"]

    node.builder.script = script
    await build(
        node, tar(file(".dockerfile.17ab", b"FROM y"), file("a")), dockerfile=".dockerfile.17ab"
    )


async def test_a_hostile_archive_is_refused_before_the_build(node: Node) -> None:
    status, text = await node.send("POST", "/build", tar(hardlink("evil", "../../etc/passwd")))

    assert (status, "invalid archive" in text) == (400, True)
    assert node.builder.builds == []
    assert list((node.root / "images/tmp").iterdir()) == []


# ----------------------------------------------------------------------------------------- ending


async def forever(one: Build) -> None:
    one.progress.started(steps("RUN sleep 1000")[0])
    await asyncio.Event().wait()


async def test_a_build_ends_with_its_client(node: Node) -> None:
    node.builder.script = forever
    async with node.client.post("/build", data=CONTEXT) as answer:
        assert b"sleep 1000" in await answer.content.readline()

    async with asyncio.timeout(10):
        await node.builder.cancelled.wait()


async def test_a_build_is_cancelled_by_its_id(node: Node) -> None:
    node.builder.script = forever
    async with node.client.post("/build", data=CONTEXT, params={"buildid": "b1"}) as answer:
        await answer.content.readline()
        again, text = await node.send("POST", "/build", CONTEXT, buildid="b1")
        assert (await node.send("POST", "/build/cancel", id="b1"))[0] == 200
        last = json.loads(await answer.content.readline())

    assert last["error"] == "the build was cancelled"
    assert "already in progress" in text, again
    assert (await node.send("POST", "/build/cancel", id="b1"))[0] == 200
    assert (await node.send("POST", "/build/cancel"))[0] == 400


# ---------------------------------------------------------------------------------------- secrets

SESSION = "0123456789abcdef" * 2


async def test_secrets_and_keys_come_when_a_step_asks(node: Node) -> None:
    found: dict[str, Any] = {}

    async def script(one: Build) -> None:
        found["token"] = await one.secrets.secret("token")
        found["none"] = await one.secrets.secret("none")
        found["no agent"] = await one.secrets.ssh_agent("other")
        place = found["socket"] = await one.secrets.ssh_agent("default")
        assert place is not None
        reader, writer = await asyncio.open_unix_connection(place)
        for message in (b"\x0b", b"\x13"):  # list the keys; remove them all
            writer.write(len(message).to_bytes(4, "big") + message)
            size = int.from_bytes(await reader.readexactly(4), "big")
            found[f"answer to {message[0]}"] = await reader.readexactly(size)
        writer.close()

    answers = {
        ("secret", "token"): b"hidden",
        ("agent", "default"): b"",
        ("ssh", "default"): b"\x0c\0\0\0\0",
    }

    async def answering() -> None:
        reader, writer = await asyncio.open_connection(node.client.host, node.client.port)
        head = f"POST /build/session?id={SESSION} HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n"
        writer.write(f"{head}Connection: Upgrade\r\nUpgrade: tcp\r\n\r\n".encode())
        assert b"101" in await reader.readuntil(b"\r\n\r\n")
        opened.set()
        while line := await reader.readline():
            question = json.loads(line)
            data = answers.get((question["ask"], question["id"]))
            text = None if data is None else base64.b64encode(data).decode()
            writer.write(json.dumps({"data": text}).encode() + b"\n")
        writer.close()

    node.builder.script = script
    opened = asyncio.Event()
    async with asyncio.timeout(20), asyncio.TaskGroup() as group:
        group.create_task(answering())
        await opened.wait()
        messages = await build(node, session=SESSION)

    socket = found.pop("socket")
    assert "error" not in messages[-1], messages
    assert found == {
        "token": b"hidden",
        "none": None,
        "no agent": None,
        "answer to 11": b"\x0c\0\0\0\0",
        "answer to 19": b"\x05",
    }
    assert not socket.parent.exists()


async def test_a_session_that_is_not_there(node: Node) -> None:
    assert (await node.send("POST", "/build", CONTEXT, session=SESSION))[0] == 400
    assert (await node.send("POST", "/build/session", id="x"))[0] == 400


# ------------------------------------------------------------------------------------------ cache


def record(name: str, **more: Any) -> CacheRecord:
    given = {"type": "regular", "in_use": False, "is_shared": False, "size_bytes": 10, **more}
    return CacheRecord(
        id=name, description=f"RUN {name}", created_at=1.0, last_used_at=2.0, use_count=3, **given
    )


async def test_the_cache_is_shown_and_pruned(node: Node) -> None:
    node.builder.records = [record("a"), record("b", type="exec.cachemount", parents=("a",))]
    found = await node.get("/system/df")
    assert found["BuildCache"][1] == {
        "ID": "b",
        "Parents": ["a"],
        "Type": "exec.cachemount",
        "Description": "RUN b",
        "InUse": False,
        "Shared": False,
        "Size": 10,
        "CreatedAt": "1970-01-01T00:00:01.000000000Z",
        "LastUsedAt": "1970-01-01T00:00:02.000000000Z",
        "UsageCount": 3,
    }

    wanted = json.dumps({"type": ["exec.cachemount"], "until": ["1h"]})
    _, text = await node.send("POST", "/build/prune", all="1", filters=wanted)

    assert json.loads(text) == {"CachesDeleted": ["b"], "SpaceReclaimed": 10}
    (options,) = node.builder.pruned
    assert (options.all, options.ids, options.unused_for_seconds) == (True, {"b"}, 3600.0)
    (event,) = [one for one in node.events.past(0, 1e12) if one.type == "builder"]
    assert (event.action, event.attributes) == ("prune", {"reclaimed": "10"})


KEPT = {
    "nothing is asked": ((100, 0, 0, 0), 0),
    "a part is reserved": ((100, 30, 0, 0), 30),
    "no more than": ((100, 0, 40, 0), 40),
    "the disk lacks some": ((100, 0, 0, 25), 75),
    "the stricter of two": ((100, 0, 90, 25), 75),
    "the reserve comes first": ((100, 80, 40, 60), 80),
    "the disk has enough": ((100, 0, 0, -5), 0),
}


@pytest.mark.parametrize("case", KEPT)
def test_how_much_of_the_cache_stays(case: str) -> None:
    (total, reserved, most, missing), expected = KEPT[case]

    assert keep_bytes(total, reserved=reserved, most=most, missing=missing) == expected
