"""Which problems the webhook announces, and when."""

import json
import random
from dataclasses import replace

import pytest

from common.model.webhook import Alert, Format, Notification, ReleaseSummary, Webhook
from manager.status.webhook.alerts import ANNOUNCED_PER_TYPE_MAX, Debouncer, smaller, with_pending
from manager.status.webhook.formats import message_of

WEBHOOK = Webhook(id="default", url="", delay_seconds=3)
TIMELINES = {
    "a short problem is not announced": ("aaa.....", []),
    "a lasting one is announced once, and cleared": ("aaaaaa......", ["3+a", "9-a"]),
    "a short recovery clears nothing": ("aaaa..aaa..aaa", ["3+a"]),
    "changing kinds count as one failure": ("ababababab....", ["3+b", "13-b"]),
    "a lasting new kind replaces the old one": ("aaaabbbbbb", ["3+a", "7+b", "7-a"]),
    "a failure is not cleared by changing its kind": ("aaaabcbcbcbc", ["3+a"]),
    "a warning that becomes critical is announced again": ("aaaaAAAAAAaaaaAAAAA", ["3+a", "7+a"]),
    "a short critical period is not": ("aaaaAAaaAAaa", ["3+a"]),
    "a new leader repeats nothing": ("aaaa|aaaaaa", ["3+a"]),
    "a new leader clears what the old one announced": ("aaaa|....", ["3+a", "8-a"]),
    "an incomplete list clears nothing": ("aaaa??????....", ["3+a", "13-a"]),
}
"""The kind of a service's problem in each second; in upper case it is critical. ``|`` is a failover."""


def payload(*arguments):
    return json.loads(message_of(Format.JSON, *arguments).body)


def play(timeline):
    debouncer, webhook, calls = Debouncer(), WEBHOOK, []
    for second, kind in enumerate(timeline):
        if kind == "|":
            debouncer = Debouncer()
            continue
        severity = "critical" if kind.isupper() else "warning"
        alerts = (
            [Alert(type="service", id="web", kind=kind.lower(), severity=severity)]
            if kind.isalpha()
            else []
        )
        appeared, cleared = debouncer.observe(
            alerts, webhook, second, unsure=["service"] * (kind == "?")
        )
        webhook = with_pending(
            webhook, Notification(id="", appeared=tuple(appeared), cleared=tuple(cleared))
        )
        calls += [
            f"{second}{sign}{one.kind}"
            for sign, alerts in (("+", appeared), ("-", cleared))
            for one in alerts
        ]
    return calls


@pytest.mark.parametrize(("timeline", "expected"), TIMELINES.values(), ids=TIMELINES)
def test_timelines(timeline, expected):
    assert play(timeline) == expected


@pytest.mark.parametrize("seed", range(30))
def test_announcements_and_clearings_alternate_and_end_with_the_truth(seed):
    rng = random.Random(seed)
    calls = play("".join(rng.choice("ab.|?") * rng.randint(1, 6) for _ in range(40)) + "a" * 5)
    for kind, is_open in (("a", 1), ("b", 0)):
        signs = "".join(call[-2] for call in calls if call[-1] == kind)
        assert signs == "+-" * (len(signs) // 2) + "+" * is_open


def test_many_problems_of_one_type_are_bounded_and_hide_no_other():
    debouncer, webhook = Debouncer(), WEBHOOK
    alerts = [
        *(Alert(type="volume", id=str(n), kind="k") for n in range(500)),
        Alert(type="node", id="n", kind="down"),
    ]
    for second in range(20):
        appeared, _ = debouncer.observe(alerts, webhook, second)
        webhook = with_pending(webhook, Notification(id="", appeared=tuple(appeared)))
        assert len(payload(webhook.pending, "s")["text"].splitlines()) <= 17
    assert len(webhook.announced) == ANNOUNCED_PER_TYPE_MAX + 1
    assert webhook.announced[-1].type == "node"


def test_a_service_whose_problem_has_changed_is_not_called_resolved():
    web, db = (Alert(type="service", id=name, name=name, kind="failed") for name in ("web", "db"))
    body = payload(Notification(id="n", cleared=(web, db)), "s", [replace(web, kind="crash-loop")])
    assert body["text"].splitlines()[1:] == [
        "Changed: service web: failed no longer applies, but another problem does",
        "Resolved: service db: failed",
    ]


def test_the_text_has_severities_commands_and_releases():
    down = Alert(
        type="node",
        id="n",
        name="w1",
        kind="down",
        severity="warning",
        command="swarmctl node ps n",
    )
    release = ReleaseSummary(
        type="stack",
        name="shop",
        number=3,
        outcome="failed",
        author="ci",
        message="<@all>",
        images=("api:3",),
        reason="exit 1",
    )
    appeared = down, replace(down, name="w2", severity="critical")
    body = payload(Notification(id="n", appeared=appeared, releases=(release,)), "s")
    assert body["text"].splitlines()[1:] == [
        "Problem: node w2: down [critical] Next: swarmctl node ps n",
        "Problem: node w1: down [warning] Next: swarmctl node ps n",
        "Deploy failed: stack shop, release 3 by ci - &lt;@\u200ball&gt; - api:3 - exit 1",
    ]
    assert {"severity": "warning", "command": down.command}.items() <= body["appeared"][0].items()
    assert body["releases"][0]["message"] == "<@all>"


def test_the_text_has_no_markup_of_a_task():
    alert = Alert(
        type="service",
        id="i",
        name="web",
        kind="failed",
        state="0/1 running",
        reasons=("<!channel>\n@all & co",),
    )
    body = payload(
        Notification(id="n", appeared=(alert,), cleared=(replace(alert, state="", reasons=()),)),
        "s",
    )
    assert body["text"].splitlines() == [
        "Swarm s",
        "Problem: service web: failed (0/1 running) - &lt;!channel&gt; @\u200ball &amp; co",
        "Resolved: service web: failed",
    ]
    assert body["appeared"][0]["reasons"] == list(alert.reasons)


@pytest.mark.parametrize("seed", range(20))
def test_smaller_messages_shrink_to_one_change_and_lose_none(seed):
    rng = random.Random(seed)
    appeared, cleared = (
        tuple(
            Alert(type=kind, id=str(n), kind="k", severity=rng.choice(["warning", "critical"]))
            for n in range(rng.randrange(1, 50))
        )
        for kind in ("service", "node")
    )
    releases = tuple(
        ReleaseSummary(type="stack", name="s", number=n, outcome="failed") for n in range(seed)
    )
    whole = Notification(id="n", appeared=appeared, cleared=cleared, releases=releases)
    parts = list(smaller(whole))
    for part, rest in parts:
        assert sorted(part.appeared + rest.appeared, key=lambda one: int(one.id)) == list(appeared)
        assert (part.cleared + rest.cleared, part.releases + rest.releases) == (cleared, releases)
    last = parts[-1][0]
    assert (last.size, len(parts) <= 4) == (1, True)
    assert last.appeared[0].severity == min(one.severity for one in appeared)
