"""Parses responses: error messages, warnings, and the link to the next page. Pure."""

import html
import json
import re
from collections.abc import Iterable
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final

from common.images.reference import Reference
from worker.images.registry.errors import (
    AccessDeniedError,
    LoginRequiredError,
    RateLimitedError,
    RegistryError,
    RegistryUnavailableError,
    RequestRefusedError,
    UnknownToRegistryError,
)

WORDS_CHARACTERS_MAX: Final = 400
"""Of what is told of a registry's answer."""
READ_CHARACTERS_MAX: Final = 4096
"""Of an error that are looked at: patterns take long over long texts."""
ERRORS_MAX: Final = 3
"""Errors of one answer that are told."""
RETRY_AFTER_SECONDS_MAX: Final = 60.0
"""A registry that asks to wait longer is not waited for."""

_QUERY: Final = re.compile(r"(https?://[^\s?\"'<>]*)\?[^\s\"'<>]*", re.IGNORECASE)
_USER: Final = re.compile(r"(https?://)[^\s/@\"'<>]*@", re.IGNORECASE)
_TOKEN: Final = re.compile(r"\b(bearer|basic)\s+[\w.~+/=-]{8,}", re.IGNORECASE)
_MARKUP: Final = re.compile(
    r"<(script|style|head)\b.*?</\1\s*>|<[^<>]*>", re.IGNORECASE | re.DOTALL
)
_TITLE: Final = re.compile(r"<title[^>]*>([^<]*)<", re.IGNORECASE)


def readable(text: str, secrets: Iterable[str] = ()) -> str:
    """A text from outside as a message may hold it: one line, bounded, nothing that is secret."""
    for secret in secrets:
        if secret:
            text = text.replace(secret, "***")
    if len(text) > READ_CHARACTERS_MAX:
        text = text[:READ_CHARACTERS_MAX].rpartition(" ")[
            0
        ]  # half an address could show its password
    text = _TOKEN.sub(r"\1 ***", _USER.sub(r"\1", _QUERY.sub(r"\1", text)))
    line = " ".join("".join(sign if sign.isprintable() else " " for sign in text).split())
    return line if len(line) <= WORDS_CHARACTERS_MAX else line[:WORDS_CHARACTERS_MAX] + "…"


@dataclass(frozen=True, slots=True, kw_only=True)
class Refusal:
    """An error response."""

    status: int
    words: str
    """The registry's own, as Docker tells them: "manifest unknown: manifest unknown"."""
    codes: frozenset[str] = frozenset()
    after_seconds: float | None = None


def refusal(
    status: int, body: bytes, after_seconds: float | None = None, secrets: Iterable[str] = ()
) -> Refusal:
    """Reads an error's body: the protocol's JSON, a token server's, or the HTML of some proxy in between."""
    codes, words = _errors_of(body)
    text = readable(words or _text_of(body), secrets)
    return Refusal(
        status=status, words=text or _phrase(status), codes=codes, after_seconds=after_seconds
    )


def _errors_of(body: bytes) -> tuple[frozenset[str], str]:
    try:
        raw = json.loads(body)
    except (ValueError, RecursionError):
        return frozenset(), ""
    if not isinstance(raw, dict):
        return frozenset(), ""
    listed = raw.get("errors")
    errors = [item for item in listed if isinstance(item, dict)] if isinstance(listed, list) else []
    if errors:
        codes = frozenset(str(item.get("code") or "").upper() for item in errors[:ERRORS_MAX])
        return codes, ", ".join(map(_error_words, errors[:ERRORS_MAX]))
    reported = (
        raw.get(key) for key in ("details", "error_description", "message", "detail", "error")
    )
    return frozenset(), next((text for text in reported if isinstance(text, str) and text), "")


def _error_words(raw: dict[str, Any]) -> str:
    code = str(raw.get("code") or "").lower().replace("_", " ")
    return ": ".join(filter(None, (code, str(raw.get("message") or ""))))


def _text_of(body: bytes) -> str:
    text = body.decode(errors="replace")[:READ_CHARACTERS_MAX]
    if "<" not in text:
        return text
    title = _TITLE.search(text)
    return html.unescape(title[1] if title and title[1].strip() else _MARKUP.sub(" ", text))


def _phrase(status: int) -> str:
    try:
        return f"{status} {HTTPStatus(status).phrase}"
    except ValueError:
        return f"status {status}"


# ------------------------------------------------------------------------------------ errors

_WORTH_A_RETRY: Final = frozenset({408, 425, 500, 502, 503, 504})
_NOT_THERE: Final = frozenset({"MANIFEST_UNKNOWN", "NAME_UNKNOWN", "BLOB_UNKNOWN", "NOT_FOUND"})


def pull_error(answer: Refusal, name: Reference) -> RegistryError:
    """Why an image cannot be had, in Docker's words."""
    if answer.status in (401, 403) or answer.codes & {"DENIED", "UNAUTHORIZED"}:
        message = (
            f"pull access denied for {name.familiar_name}, repository does not exist or may require "
            f"'docker login': {answer.words}"
        )
        return (AccessDeniedError if answer.status == HTTPStatus.FORBIDDEN else LoginRequiredError)(
            message
        )
    if answer.status == HTTPStatus.NOT_FOUND or answer.codes & _NOT_THERE:
        if "NAME_UNKNOWN" in answer.codes:
            return UnknownToRegistryError(
                f"repository {name.familiar_name} not found: {answer.words}"
            )
        return UnknownToRegistryError(f"manifest for {name.familiar} not found: {answer.words}")
    return other_error(answer, name.domain)


def push_error(answer: Refusal, name: Reference) -> RegistryError:
    """Why something cannot be pushed."""
    if answer.status == HTTPStatus.FORBIDDEN or "DENIED" in answer.codes:
        return AccessDeniedError(f"push access denied for {name.familiar_name}: {answer.words}")
    if answer.status == HTTPStatus.UNAUTHORIZED:
        return LoginRequiredError(
            f"push access denied for {name.familiar_name}: {answer.words}",
            hint="log in to the registry first",
        )
    if answer.status == HTTPStatus.NOT_FOUND:
        return UnknownToRegistryError(f"cannot push to {name.familiar_name}: {answer.words}")
    return other_error(answer, name.domain)


def other_error(answer: Refusal, registry: str) -> RegistryError:
    """An answer that says nothing about the image."""
    if answer.status == HTTPStatus.TOO_MANY_REQUESTS:
        return rate_limit_error(answer, registry)
    message = f"registry {registry}: {answer.words}"
    if answer.status in _WORTH_A_RETRY or answer.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        wait = answer.after_seconds
        is_long = wait is not None and wait > RETRY_AFTER_SECONDS_MAX
        return RegistryUnavailableError(
            message,
            hint=f"the registry asks to retry in {_duration(wait)}" if wait and is_long else None,
            is_worth_a_retry=answer.status in _WORTH_A_RETRY and not is_long,
            after_seconds=wait,
        )
    if answer.status == HTTPStatus.UNAUTHORIZED:
        return LoginRequiredError(message)
    if answer.status == HTTPStatus.FORBIDDEN:
        return AccessDeniedError(message)
    if answer.status == HTTPStatus.NOT_FOUND:
        return UnknownToRegistryError(message)
    return RequestRefusedError(message)


def rate_limit_error(answer: Refusal, registry: str) -> RateLimitedError:
    """A 429. The message itself names the limit: warnings of deploys quote it without the hint."""
    wait = answer.after_seconds
    is_long = wait is not None and wait > RETRY_AFTER_SECONDS_MAX
    when = f"the registry asks to retry in {_duration(wait)}" if wait else "try again later"
    return RateLimitedError(
        f"rate limit of registry {registry} exceeded: {answer.words}",
        hint=f"{when}; logging in or a mirror may avoid the limit",
        is_worth_a_retry=not is_long,
        after_seconds=wait,
    )


def _duration(seconds: float) -> str:
    for unit, length in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} seconds"


# ------------------------------------------------------------------------------------ headers

_WARNING: Final = re.compile(r'299 \S+ "((?:[^"\\]|\\.)*)"')
_LINK: Final = re.compile(r"<([^<>]*)>([^<]*)")
_NEXT: Final = re.compile(r';\s*rel="?next"?\s*(?:[;,]|$)', re.IGNORECASE)
_RANGE_START: Final = re.compile(
    r"\s*bytes\s+(\d{1,19})-\d{1,19}/(?:\d{1,19}|\*)\s*", re.IGNORECASE
)
_RECEIVED: Final = re.compile(r"\s*(?:bytes=)?0-(\d{1,19})\s*")


def warnings_of(values: Iterable[str]) -> tuple[str, ...]:
    """What ``Warning`` headers tell: the protocol knows ``299 - "text"``."""
    texts = (
        re.sub(r"\\(.)", r"\1", match[1]) for value in values for match in _WARNING.finditer(value)
    )
    return tuple(filter(None, map(readable, texts)))


def next_page(link: str) -> str:
    """The address of the next page in a ``Link`` header, or nothing."""
    return next((item[1] for item in _LINK.finditer(link) if _NEXT.search(item[2])), "")


def range_start(content_range: str) -> int | None:
    """Where the part that ``Content-Range`` tells of begins."""
    match = _RANGE_START.fullmatch(content_range)
    return int(match[1]) if match else None


def received_bytes(value: str) -> int | None:
    """How much of an upload a registry has, as its ``Range`` header tells: ``0-99`` is 100 bytes."""
    match = _RECEIVED.fullmatch(value)
    return int(match[1]) + 1 if match else None
