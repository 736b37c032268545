"""Each format against a model of its service."""

import json
import random

import pytest

from common.model.webhook import Alert, Format, Notification, ReleaseSummary
from manager.status.webhook.formats import format_of, message_of
from tests.support.chat_services import SERVICES

HOSTILE = [
    "[Log in](http://x.test)", "![](http://x.test/i.png)", "<http://x.test|Log in>", "<!channel>",
    "<users/all>", "<@1>", " @all ", " @everyone ", "```", "`", "\n```\n", "*a*", "&", "\\", '"',
    "{{DATE(2020-01-01T00:00:00Z)}}", "{{{DATE(", "\N{FIRE}", "\ud800", "\x00", "\x1b[2J", "\u2028",
]  # fmt: skip
COMMAND = "swarmctl service ps --no-trunc my_web"


def shown(name, notification):
    message = message_of(Format(name), notification, "swarm")
    return SERVICES[name](message.headers, message.body)


def alert(text, severity="warning"):
    return Alert(
        type="service", id="i", kind="failed", name=text, state=text, reasons=(text,),
        severity=severity, command=COMMAND,
    )  # fmt: skip


@pytest.mark.parametrize("name", SERVICES)
def test_every_format_has_severities_commands_and_releases(name):
    release = ReleaseSummary(type="stack", name="shop", number=3, outcome="succeeded", author="ci")
    changes = {"appeared": (alert("a & b"),), "cleared": (alert("db"),), "releases": (release,)}
    text = shown(name, Notification(id="n", **changes))
    assert f"a & b [warning] Next: {COMMAND}\nResolved: service db" in text
    assert "Deployed: stack shop, release 3 by ci" in text


@pytest.mark.parametrize("name", SERVICES)
def test_any_text_is_accepted_and_stays_text(name):
    rng = random.Random(name)
    for _ in range(100):
        pieces = rng.sample(HOSTILE, rng.choice([1, 2, len(HOSTILE)]))
        text = "".join(rng.choices(pieces, k=rng.choice([1, 5, 200])))[:200]
        count = rng.choice([0, 1, 49])
        appeared = (*[alert(text)] * count, alert(text, "critical"))
        result = shown(name, Notification(id="n", appeared=appeared))
        lines = [line for line in result.splitlines() if line.startswith("Problem: ")]
        assert lines[0].endswith(f"[critical] Next: {COMMAND}")
        assert len(lines) == count + 1 or f"and {count + 1 - len(lines)} more" in result


def test_a_receiver_whose_path_only_looks_like_mattermost_gets_the_fields_of_json():
    notification = Notification(id="n", appeared=(alert("a"),))
    guessed = format_of("https://own.example.test/hooks/" + "a1" * 13)
    body, plain = (
        json.loads(message_of(one, notification, "s").body) for one in (guessed, Format.JSON)
    )
    assert body | {"text": ""} == plain | {"text": ""}


def test_the_text_of_json_has_no_markdown_link():
    notification = Notification(id="n", appeared=(alert("[a](http://x.test) ![](b)"),))
    assert "](" not in json.loads(message_of(Format.JSON, notification, "s").body)["text"]


@pytest.mark.parametrize(("severity", "priority"), [("critical", "high"), ("warning", None)])
def test_ntfy_gets_a_critical_problem_with_high_priority(severity, priority):
    message = message_of(Format.NTFY, Notification(id="n", appeared=(alert("a", severity),)), "s")
    assert message.headers.get("X-Priority") == priority


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("hooks.slack.com/services/T0/B0/x", "slack"),
        ("hooks.slack.com/triggers/T0/1/x", "json"),
        ("hooks.slack.com.example.test/services/x", "json"),
        ("discord.com/api/webhooks/1/a-b?thread_id=2", "discord"),
        ("ptb.discordapp.com/api/v10/webhooks/1/a", "discord"),
        ("discord.com/api/webhooks/1/a/slack", "json"),
        ("a.b.environment.api.powerplatform.com:443/powerautomate/automations/direct/x", "teams"),
        ("prod-1.westus.logic.azure.com/workflows/x", "json"),
        ("chat.googleapis.com/v1/spaces/A/messages?key=k&token=t", "google-chat"),
        ("chat.example.test/hooks/" + "a1" * 13, "mattermost"),
        ("example.test/hooks/deploy", "json"),
        ("ntfy.sh/alerts", "ntfy"),
        ("user:secret@NTFY.example.test/alerts?auth=x", "ntfy"),
        ("ntfy.sh/alerts?tpl=yes&m={{.text}}", "json"),
    ],
)
def test_the_url_selects_the_format(url, expected):
    assert format_of(f"https://{url}") == expected
