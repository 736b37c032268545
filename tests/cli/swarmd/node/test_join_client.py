import asyncio
import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from cli.swarmd.node import join
from cli.swarmd.node.join import RETRY_SECONDS_MAX, ask_any, join_raft
from cli.swarmd.node.manager_client import (
    ANSWER_BYTES_MAX,
    ELECTION_SECONDS_MAX,
    LeaderlessError,
    MisdirectedError,
    RefusedError,
    ask,
    ask_after_election,
)
from cli.swarmd.node.state_directory import Membership
from common.engine_api.application import error_response
from common.engine_api.http import json_response
from common.error_codes import ErrorCode
from common.errors import (
    ForbiddenError,
    InvalidInputError,
    NoLeaderError,
    SwarmdError,
    UnavailableError,
)
from common.model.node import Availability, NodeDescription
from common.pki.files import Tls
from common.pki.tokens import new_token
from manager.api.interfaces import JoinRequest
from manager.raft.membership import Peer, RaftStatus
from tests.support.fake_clock import FakeClock
from tests.support.pki import contexts, files_of, identity, root_of
from tests.support.raft_status import status_of

DOWN = UnavailableError("cannot be reached")
Answers = dict[str, str | SwarmdError]

ANSWERED: dict[str, tuple[Answers, str, list[str]]] = {
    "the first answers": ({"a": "yes", "b": "no"}, "yes", ["a"]),
    "the first is down": ({"a": DOWN, "b": "yes"}, "yes", ["a", "b"]),
    "another one leads": ({"a": MisdirectedError("c"), "c": "yes"}, "yes", ["a", "c"]),
    "nobody is known to lead there": ({"a": MisdirectedError(""), "b": "yes"}, "yes", ["a", "b"]),
    "who is said to lead is down": (
        {"a": MisdirectedError("c"), "c": DOWN, "b": "yes"},
        "yes",
        ["a", "c", "b"],
    ),
}


class Managers:
    def __init__(self, answers: Answers) -> None:
        self.answers = answers
        self.asked: list[str] = []

    async def ask(self, manager: str) -> str:
        self.asked.append(manager)
        answer = self.answers[manager]
        if isinstance(answer, SwarmdError):
            raise answer
        return answer


@pytest.mark.parametrize(("answers", "expected", "asked"), ANSWERED.values(), ids=ANSWERED)
async def test_asks_until_one_answers(answers: Answers, expected: str, asked: list[str]) -> None:
    managers = Managers(answers)
    known = [name for name in answers if name != "c"]
    assert await ask_any(known, managers.ask) == expected
    assert managers.asked == asked


REFUSED: dict[str, tuple[Answers, type[SwarmdError], str]] = {
    "none can be reached": ({"a": DOWN}, UnavailableError, "could not reach any manager"),
    "the token is wrong": ({"a": RefusedError(403, "no")}, ForbiddenError, "no"),
    "the request is wrong": ({"a": RefusedError(400, "what")}, InvalidInputError, "what"),
    "managers send each other in a circle": (
        {"a": MisdirectedError("a")},
        UnavailableError,
        "could not reach any manager",
    ),
}


@pytest.mark.parametrize(("answers", "kind", "message"), REFUSED.values(), ids=REFUSED)
async def test_gives_up(answers: Answers, kind: type[SwarmdError], message: str) -> None:
    with pytest.raises(kind, match=message):
        await ask_any(list(answers), Managers(answers).ask)


NO_LEADER = {
    "by its code": lambda: error_response(503, "any words", ErrorCode.NO_LEADER),
    "by an earlier release": lambda: json_response({"message": str(NoLeaderError())}, status=503),
}


@pytest.mark.parametrize("response", NO_LEADER.values(), ids=NO_LEADER)
async def test_a_missing_leader_is_recognized(
    tmp_path: Path, response: Callable[[], web.Response]
) -> None:
    async def handle(_request: web.Request) -> web.Response:
        return response()

    serving, asking = contexts(files_of(tmp_path, identity("m1")))
    application = web.Application()
    application.router.add_get("/", handle)
    server = TestServer(application)
    await server.start_server(ssl=serving)
    try:
        with pytest.raises(LeaderlessError):
            await ask_any(
                [f"127.0.0.1:{server.port}"], lambda one: ask(one, "/", asking, seconds_max=10)
            )
    finally:
        await server.close()


async def test_a_response_in_pieces_is_read_whole_up_to_the_limit(tmp_path: Path) -> None:
    async def handle(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        await response.write(b"a")
        await asyncio.sleep(0.01)  # lets the client read the first piece
        await response.write(b"b" * (int(request.match_info["size"]) - 1))
        return response

    serving, asking = contexts(files_of(tmp_path, identity("m1")))
    application = web.Application()
    application.router.add_get("/{size}", handle)
    server = TestServer(application)
    await server.start_server(ssl=serving)
    try:
        address = f"127.0.0.1:{server.port}"
        body = await ask(address, f"/{ANSWER_BYTES_MAX}", asking, seconds_max=10)
        assert len(body) == ANSWER_BYTES_MAX
        with pytest.raises(UnavailableError, match="exceeds"):
            await ask(address, f"/{ANSWER_BYTES_MAX + 1}", asking, seconds_max=10)
    finally:
        await server.close()


async def test_a_join_waits_for_an_election_but_not_for_ever():
    clock, electing, lost = (
        FakeClock(),
        Managers({"a": NoLeaderError()}),
        Managers({"a": NoLeaderError()}),
    )
    joins = [
        asyncio.create_task(ask_after_election(["a"], one.ask, clock)) for one in (electing, lost)
    ]
    await clock.advance(2)
    electing.answers["a"] = "yes"
    await clock.advance(ELECTION_SECONDS_MAX)
    assert joins[0].result() == "yes"
    assert "does not have a leader" in str(joins[1].exception())
    with pytest.raises(UnavailableError, match="cannot be reached"):
        await ask_after_election(["a"], Managers({"a": DOWN}).ask, clock)


ME = Peer(member_id="a" * 16, node_id="node", address="host:2377")
LISTED = status_of(ME, last_index=9, commit=3, applied=3)


@dataclass
class Around:
    clock: FakeClock = field(default_factory=FakeClock)
    rng: random.Random = field(default_factory=lambda: random.Random(1))


@dataclass
class Joiner:
    membership: Membership
    tls: Tls


@dataclass
class RaftMember:
    seen: Iterator[RaftStatus]

    def status(self) -> RaftStatus:
        return next(self.seen)


async def test_it_has_not_joined_before_its_addition_is_committed(tmp_path: Path) -> None:
    """The leader that wrote it may be gone, and the next one reverse it: it goes on asking."""
    seen = iter([LISTED, LISTED, replace(LISTED, is_member=True)])
    membership = Membership(node_id="node", address="host", member_id=ME.member_id)
    joiner = Joiner(membership, Tls(files_of(tmp_path, identity("node"))))
    deps = Around()
    added = asyncio.create_task(join_raft(joiner, RaftMember(seen), deps))
    for _ in range(2):
        await deps.clock.advance(RETRY_SECONDS_MAX)
    assert await asyncio.wait_for(added, 30) == [ME.address]
    assert next(seen, None) is None


async def test_a_join_waits_for_a_slow_commit_and_only_once_for_a_dead_manager(monkeypatch):
    root, asked, commit_seconds = root_of().certificate, [], 10

    async def answer(manager, path, *_, seconds_max):
        asked.append(manager)
        if manager == "dead" or (path == "/ca/certificate" and seconds_max < commit_seconds):
            raise DOWN
        issued = b'{"NodeID": "n", "ClusterID": "c", "Role": "worker", "Certificate": ""}'
        return root if path == "/ca/root" else issued

    monkeypatch.setattr(join, "ask", answer)
    request = JoinRequest(
        listen_addr="",
        advertise_addr="",
        data_path_addr="",
        remote_addrs=("dead", "slow"),
        join_token=str(new_token(root)),
        availability=Availability.ACTIVE,
    )
    issued = await join.request_identity(request, "", NodeDescription(), FakeClock())
    assert (issued.node_id, asked) == ("n", ["dead", "slow", "slow"])
