"""What is read out of a registry's answers: words, headers, challenges."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.regex_steps import RegexSteps
from worker.images.registry import responses
from worker.images.registry.challenge import (
    Challenge,
    choose,
    merge_scopes,
    parse_challenges,
    scopes_for,
)
from worker.images.registry.responses import (
    WORDS_CHARACTERS_MAX,
    next_page,
    range_start,
    readable,
    received_bytes,
    refusal,
    warnings_of,
)

WORDS = {
    "the protocol's errors": (
        b'{"errors": [{"code": "TAG_INVALID", "message": "a"}, {"code": "DENIED"}]}',
        "tag invalid: a, denied",
    ),
    "a token server's error": (b'{"details": "incorrect username or password"}', "incorrect user"),
    "a page's title": (b"<html><title>403 &amp; out</title><p>x</p></html>", "403 & out"),
    "a page without title": (b"<style>p {}</style><h1>Go</h1><p>away</p>", "Go away"),
    "plain text": (b"too\r\nmany\trequests\0", "too many requests"),
    "the status where there is nothing": (b"", "403 Forbidden"),
    "the status where there is only JSON": (b"[1]", "[1]"),
    "no signed address": (b"see https://s3.test/x?X-Amz-Signature=1&b=2 now", "see https://s3"),
    "no user of an address": (b"https://ann:secret@r.test/x failed", "https://r.test/x failed"),
    "no token": (b"Bearer eyJhbGciOi.J9-_x= is too old", "Bearer *** is too old"),
}


@pytest.mark.parametrize(("body", "words"), WORDS.values(), ids=WORDS)
def test_an_error_is_told_by(body: bytes, words: str) -> None:
    reported = refusal(403, body).words
    assert reported.startswith(words)
    assert not {"secret", "Signature", "eyJ"} & set(reported.replace("=", " ").split())


@given(st.binary(max_size=3000), st.integers(100, 999))
def test_whatever_comes_is_told_in_one_bounded_printable_line(body: bytes, status: int) -> None:
    words = refusal(status, body).words
    assert 0 < len(words) <= WORDS_CHARACTERS_MAX + 1
    assert words.isprintable()


SLOW_PARTS = ["<script", "http://", "<", "Bearer ", "http://a@"]


@pytest.mark.parametrize("part", SLOW_PARTS)
def test_the_work_on_an_error_body_is_bounded(part: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Some of the patterns are quadratic, so they must see only the start of the body."""
    read = 128
    monkeypatch.setattr(responses, "READ_CHARACTERS_MAX", read)
    steps = RegexSteps(limit=read**2)
    steps.watch(responses, monkeypatch)
    refusal(403, part.encode() * 65_536)
    assert steps.count > 0


@pytest.mark.parametrize("part", SLOW_PARTS)
def test_a_link_header_is_read_in_linear_time(part: str, monkeypatch: pytest.MonkeyPatch) -> None:
    link = part * 200
    steps = RegexSteps(limit=10 * len(link))
    steps.watch(responses, monkeypatch)
    assert next_page(link) == ""
    assert steps.count > 0


@given(st.text(alphabet="abc", min_size=1), st.text())
def test_a_secret_is_never_readable(secret: str, text: str) -> None:
    assert f"<{secret}>" not in readable(f"{text}<{secret}>{text}", [secret])


@given(st.text())
def test_any_header_can_be_read(value: str) -> None:
    range_start(value)
    received_bytes(value)
    next_page(value)
    warnings_of([value])
    parse_challenges([value])


def test_headers_say_where_to_go_on() -> None:
    assert range_start("bytes 100-199/200") == 100
    assert range_start("bytes */200") is None
    assert received_bytes("0-99") == 100
    assert received_bytes("bytes=0-99") == 100
    assert received_bytes("5-99") is None
    assert next_page('</a?last=x>; rel="prev", </b?last=y>; rel="next"') == "/b?last=y"
    assert next_page("</c>; rel=next") == "/c"
    assert next_page('</a>; rel="prev"') == ""
    assert warnings_of(['299 - "moves \\"soon\\""', '199 - "x"']) == ('moves "soon"',)


CHALLENGES = {
    "a token": (
        ['Bearer realm="https://a.test/t?x=1,2",service="r",scope="repository:a/b:pull,push"'],
        Challenge(
            scheme="bearer",
            parameters={
                "realm": "https://a.test/t?x=1,2",
                "service": "r",
                "scope": "repository:a/b:pull,push",
            },
        ),
    ),
    "a password": (['BASIC realm="x"'], Challenge(scheme="basic", parameters={"realm": "x"})),
    "a token rather than a password": (
        ['Basic realm="x", Bearer realm=y'],
        Challenge(scheme="bearer", parameters={"realm": "y"}),
    ),
    "one of several headers": (
        ["Negotiate YII=", "Basic"],
        Challenge(scheme="basic", parameters={}),
    ),
    "nothing that is known": (["Negotiate, Digest a=b"], None),
    "nothing": ([], None),
}


@pytest.mark.parametrize(("headers", "wanted"), CHALLENGES.values(), ids=CHALLENGES)
def test_a_registry_wants(headers: list[str], wanted: Challenge | None) -> None:
    assert choose(parse_challenges(headers)) == wanted


OURS = ("repository:a/b:pull,push", "repository:base:pull")
SCOPES = {
    "ours where nothing is said": ("", OURS),
    "all that we need of what is said": ("repository:a/b:pull", OURS),
    "what is said where the registry has another name for it": (
        "repository:x/a/b:pull",
        ("repository:x/a/b:pull", "repository:base:pull"),
    ),
}


@pytest.mark.parametrize(("said", "asked"), SCOPES.values(), ids=SCOPES)
def test_the_scope_asked_for_is(said: str, asked: tuple[str, ...]) -> None:
    assert scopes_for(Challenge(scheme="bearer", parameters={"scope": said}), OURS) == asked


RESOURCES = st.sampled_from(["repository:a", "repository:b:5000/c", "registry:catalog"])
ACTIONS = st.lists(st.sampled_from(["pull", "push", "*"]), min_size=1).map(",".join)
SCOPE_LISTS = st.lists(st.tuples(RESOURCES, ACTIONS).map(":".join))


@given(SCOPE_LISTS)
def test_each_resource_has_one_scope_and_merging_again_changes_nothing(scopes: list[str]) -> None:
    merged = merge_scopes(scopes)
    resources = [scope.rpartition(":")[0] for scope in merged]
    assert len(resources) == len(set(resources))
    assert merge_scopes(merged) == merged
