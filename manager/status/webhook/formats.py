"""Writes a notification in the format of its receiver, within that receiver's size limit. Pure.

Lines quote logs and commit messages, so no format lets them become markup, a labelled link or a mention.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, assert_never
from urllib.parse import parse_qs, urlsplit

from common.model.engine_json import rfc3339, shown_time
from common.model.webhook import Alert, Format, Notification, ReleaseSummary
from manager.status.problems.problem import ROUTE_FAILING, ObjectType, Severity
from manager.status.webhook.alerts import (
    TEXT_CHARACTERS_MAX,
    by_urgency,
    for_people,
    is_incident,
    key_of,
)

LINES_MAX: Final = 15
TEXT_BYTES_MAX: Final = 4000
"""Slack splits a message at 4,000 characters, and ntfy refuses 4,096 bytes. The others accept more."""
DISCORD_BYTES_MAX: Final = 2000
_SUPPRESS_EMBEDS: Final = 4
_BREAK: Final = "\N{ZERO WIDTH SPACE}"
_URLS: Final = {
    Format.SLACK: r"hooks\.slack(-gov)?\.com/services/.+",
    Format.DISCORD: r"(\w+\.)?discord(app)?\.com/api/(v\d+/)?webhooks/\d+/[^/]+/?",
    Format.TEAMS: r"[^/]+\.api\.powerplatform\.com/powerautomate/.+",
    Format.GOOGLE_CHAT: r"chat\.googleapis\.com/.+",
    Format.NTFY: r"ntfy\.[^/]+/[\w-]+",
    Format.MATTERMOST: r".+/hooks/[a-z0-9]{26}",
}
"""Host and path. Slack's workflows, Discord's ``/slack`` and Azure's Logic Apps take the JSON format."""
_HEADINGS: Final = {
    "succeeded": "Deployed",
    "failed": "Deploy failed",
    "rolled-back": "Rolled back",
}


@dataclass(frozen=True, slots=True)
class Message:
    """The body and the headers of a POST request."""

    body: bytes
    headers: Mapping[str, str]


def format_of(url: str) -> Format:
    """The format that the service at this URL accepts."""
    parts = urlsplit(url)
    if parse_qs(parts.query).keys() & {"tpl", "template"}:  # ntfy fills its templates from JSON
        return Format.JSON
    address = f"{parts.hostname}{parts.path}"
    return next((name for name, one in _URLS.items() if re.fullmatch(one, address)), Format.JSON)


def message_of(
    format_: Format, notification: Notification, swarm_id: str, still_open: Sequence[Alert] = ()
) -> Message:
    """A notification without changes is a test. An object with an open problem is not called resolved."""
    title, lines = f"Swarm {swarm_id[:12]}", _lines(notification, still_open)
    body: dict[str, Any]
    match format_:
        case Format.JSON:
            body = {"text": _fit(title, lines, _escaped), **_fields(notification, swarm_id)}
        case Format.SLACK:
            body = {"text": _fit(title, lines, _escaped)}
            body |= dict.fromkeys(("mrkdwn", "unfurl_links", "unfurl_media"), False)
        case Format.DISCORD:
            body = {
                "content": _fit(title, lines, _code_block, DISCORD_BYTES_MAX),
                "allowed_mentions": {"parse": []},
                "flags": _SUPPRESS_EMBEDS,
            }
        case Format.GOOGLE_CHAT:
            body = {"text": _fit(title, lines, _code_block)}
        case Format.MATTERMOST:
            # Any receiver may have such a path, and Mattermost ignores fields that it does not know.
            body = {"text": _fit(title, lines, _code_block), **_fields(notification, swarm_id)}
        case Format.TEAMS:
            body = _adaptive_card(_fit(title, lines, str).splitlines())
        case Format.NTFY:
            headers = {"Content-Type": "text/plain; charset=utf-8"}
            if any(one.severity == Severity.CRITICAL for one in notification.appeared):
                headers["X-Priority"] = "high"
            return Message(_fit(title, lines, str).encode(), headers)
        case _:
            assert_never(format_)
    return Message(json.dumps(body).encode(), {"Content-Type": "application/json"})


def _lines(notification: Notification, still_open: Sequence[Alert]) -> list[str]:
    failing, shown = {key_of(alert)[:2] for alert in still_open}, for_people(notification)
    lines = [
        *map(_describe_appeared, by_urgency(shown.appeared)),
        *(_describe_cleared(one, is_failing=key_of(one)[:2] in failing) for one in shown.cleared),
        *map(_describe_release, shown.releases),
    ] or [*_without_news(notification, still_open)]
    printable = ("".join(one if one.isprintable() else " " for one in line) for line in lines)
    return [" ".join(line.split()) for line in printable]


def _without_news(notification: Notification, still_open: Sequence[Alert]) -> Iterator[str]:
    """The text of a test, or of changes within incidents."""
    ids = {one.incident for one in (*notification.appeared, *notification.cleared)}
    incidents = [one for one in still_open if is_incident(one) and one.id in ids]
    if not ids:
        yield "Test: problems of this swarm will be reported here."
    yield from (f"Details: {_describe(one)}" for one in incidents)
    known = (*still_open, *notification.cleared, *notification.appeared)
    names = {one.id: one.name for one in known if one.type == ObjectType.NODE.value}
    for key in sorted(ids - {one.id for one in incidents}):  # not announced yet, or resolved
        kinds = (
            *(one.kind for one in notification.appeared if one.incident == key),
            *(f"{one.kind} resolved" for one in notification.cleared if one.incident == key),
        )
        yield f"Details: node {names.get(key) or key}: {', '.join(dict.fromkeys(kinds))}"


def _fit(
    title: str, lines: Sequence[str], escape: Callable[[str], str], bytes_max: int = TEXT_BYTES_MAX
) -> str:
    """The title and as many lines as fit. A single line loses its middle, so that its severity and command remain."""
    shown = list(lines[:LINES_MAX])
    while True:
        left_out = len(lines) - len(shown)
        more = [f"… and {left_out} more changes"] if left_out else []
        text = "\n".join([title, escape("\n".join([*shown, *more]))])
        if len(text.encode()) <= bytes_max:
            return text
        last = shown.pop()
        if not shown:
            kept = len(last) * 2 // 5
            shown = [f"{last[:kept]}…{last[-kept:]}"]


def _escaped(text: str) -> str:
    """Slack reads ``<…>`` as markup, and Mattermost ``@name`` and ``[label](url)``."""
    text = text.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    return text.replace("@", f"@{_BREAK}").replace("](", f"]{_BREAK}(")


def _code_block(text: str) -> str:
    """Mattermost replaces ``<…>`` before it looks for code blocks, and no escape works inside one."""
    text = text.replace("`", f"`{_BREAK}").replace("@", f"@{_BREAK}")
    text = text.replace("<", "\N{FULLWIDTH LESS-THAN SIGN}")
    return f"```\n{text}\n```"


def _adaptive_card(lines: Iterable[str]) -> dict[str, Any]:
    """Unlike a ``TextBlock``, a ``TextRun`` is not Markdown. It does expand ``{{DATE(…)}}``."""
    runs = ({"type": "TextRun", "text": re.sub(r"\{(?=\{)", "{" + _BREAK, line)} for line in lines)
    card = {
        "type": "AdaptiveCard",
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "version": "1.2",
        "msteams": {"width": "Full"},
        "body": [{"type": "RichTextBlock", "inlines": [run]} for run in runs],
    }
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "content": card}
    return {"type": "message", "attachments": [attachment]}


def _fields(notification: Notification, swarm_id: str) -> dict[str, Any]:
    return {
        "id": notification.id,
        "time": rfc3339(int(shown_time(notification.created_at))),
        "swarm": swarm_id,
        "appeared": _rendered(notification.appeared),
        "cleared": _rendered(notification.cleared),
        "releases": [_rendered_release(one) for one in notification.releases],
    }


def _describe(alert: Alert) -> str:
    state = "" if alert.state in ("", alert.kind) else f" ({alert.state})"
    if is_incident(alert):
        shown = alert.state if alert.state.startswith("down") else f"{alert.kind}{state}"
        return " - ".join([f"node {alert.name}: {shown}", *alert.reasons])
    subject = f"{alert.type} {alert.name}".strip()
    reasons = map(_defanged, alert.reasons) if alert.kind == ROUTE_FAILING else alert.reasons[:1]
    return " - ".join([f"{subject}: {alert.kind}{state}", *reasons])


def _defanged(reason: str) -> str:
    """Any client chooses paths. They are percent-encoded, but chats would still link ``/a.com`` and format ``/_a_``."""
    return re.sub(
        r"(?<= )/\S*", lambda path: path[0].replace(".", "[.]").replace("_", "%5F"), reason
    )


def _describe_appeared(alert: Alert) -> str:
    severity = f" [{alert.severity}]" if alert.severity else ""
    command = f" Next: {alert.command}" if alert.command else ""
    return f"Problem: {_describe(alert)}{severity}{command}"


def _describe_release(release: ReleaseSummary) -> str:
    noun = "release" if release.type == "stack" else "revision"
    author = f" by {release.author}" if release.author else ""
    subject = f"{release.type} {release.name}, {noun} {release.number}{author}"
    details = (release.message, ", ".join(release.images), release.reason)
    parts = [subject, *(text[:TEXT_CHARACTERS_MAX] for text in details if text)]
    return f"{_HEADINGS[release.outcome]}: {' - '.join(parts)}"


def _describe_cleared(alert: Alert, *, is_failing: bool) -> str:
    if is_failing:
        return f"Changed: {_describe(alert)} no longer applies, but another problem does"
    return f"Resolved: {_describe(alert)}"


def _rendered(alerts: Sequence[Alert]) -> list[dict[str, Any]]:
    return [
        {
            "type": alert.type,
            "id": alert.id,
            "name": alert.name,
            "kind": alert.kind,
            "state": alert.state,
            "reasons": alert.reasons,
            "severity": alert.severity,
            "command": alert.command,
            "incident": alert.incident,
        }
        for alert in alerts
    ]


def _rendered_release(release: ReleaseSummary) -> dict[str, Any]:
    return {
        "type": release.type,
        "name": release.name,
        "number": release.number,
        "outcome": release.outcome,
        "author": release.author,
        "message": release.message,
        "commit": release.commit,
        "reason": release.reason,
        "images": release.images,
    }
