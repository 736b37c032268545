"""``swarmctl webhook`` against a receiver on loopback."""

from dataclasses import replace

import pytest

from common.features import METRICS
from common.model.webhook import WEBHOOK_ID, Alert, Webhook
from manager.store.changes import Update
from tests.support.chat_services import SERVICES
from tests.support.webhook_receiver import SECRET, webhook_receiver


@pytest.fixture
def receiver():
    with webhook_receiver() as made:
        yield made


async def test_set_tests_the_url_and_never_shows_it(swarm, swarmctl, receiver):
    url = receiver.url.replace("//", f"//user:{SECRET}@")
    assert await swarmctl("webhook", "set", url, "--delay", "30s") == (
        0,
        f"Problems are reported to {receiver.origin} after 30s. It has accepted a test message.\n",
        "",
    )
    assert (await swarmctl("webhook", "test"))[0] == 0
    assert receiver.paths == [f"/hooks/{SECRET}"] * 2
    assert "Test: " in receiver.calls[0]["text"]
    shown = (await swarmctl("webhook", "inspect", "--format", "json"))[1]
    assert receiver.origin in shown
    assert SECRET not in shown + repr(swarm.store.state.webhooks)
    assert (await swarmctl("webhook", "rm"))[0] == 0
    assert "no webhook is set" in (await swarmctl("webhook", "inspect"))[2]


@pytest.mark.parametrize("status", [307, 404, 500])
async def test_a_url_that_fails_the_test_is_not_stored(swarm, swarmctl, receiver, status):
    receiver.status = status
    code, _, err = await swarmctl("webhook", "set", receiver.url)
    assert (code, f"status {status}" in err, SECRET in err) == (1, True, False)
    assert (len(receiver.paths), swarm.store.state.webhooks) == (1, {})
    assert (await swarmctl("webhook", "set", "--no-test", receiver.url))[0] == 0
    assert (len(receiver.paths), len(swarm.store.state.webhooks)) == (1, 1)


async def test_a_receiver_that_is_gone_is_named_without_the_secret(swarmctl):
    with webhook_receiver() as gone:
        url = gone.url
    code, _, err = await swarmctl("webhook", "set", url)
    assert (code, "connection refused" in err, SECRET in err) == (1, True, False)


@pytest.mark.parametrize(
    "url",
    [
        "",
        SECRET,
        f"file:///{SECRET}",
        f"http:///{SECRET}",
        f"http://h:99999/{SECRET}",
        f"http://h/\n{SECRET}",
        "http://h/" + "x" * 3000,
    ],
)
async def test_an_invalid_url_is_refused_without_quoting_it(swarm, url):
    status, message = await swarm.call("POST", "/swarmd/webhook?test=false", json={"URL": url})
    assert (status, message.startswith("invalid webhook URL"), SECRET in message) == (
        400,
        True,
        False,
    )


async def test_only_a_new_receiver_gets_the_open_problems_again(swarm, swarmctl, receiver):
    await swarmctl("webhook", "set", receiver.url)
    known = replace(
        swarm.store.state.webhooks[WEBHOOK_ID], announced=(Alert(type="node", id="n", kind="down"),)
    )
    await swarm.store.propose([Update(object=known)])
    for words, expected in (([receiver.url], 1), (["--delay", "5m"], 1), ([f"{receiver.url}2"], 0)):
        assert (await swarmctl("webhook", "set", *words))[0] == 0
        assert len(swarm.store.state.webhooks[WEBHOOK_ID].announced) == expected
    assert swarm.store.state.webhooks[WEBHOOK_ID].delay_seconds == 300


async def test_releases_are_announced_until_that_is_turned_off(swarmctl, receiver):
    for words, expected in (
        ([receiver.url], "false"),
        (["--releases"], "true"),
        (["--delay", "5m"], "true"),
        ([f"{receiver.url}2"], "true"),
        (["--releases=false"], "false"),
    ):
        assert (await swarmctl("webhook", "set", *words))[0] == 0
        assert (await swarmctl("webhook", "inspect", "-f", "{{.Releases}}"))[1] == f"{expected}\n"


async def test_releases_wait_for_all_managers_to_support_them(swarm, swarmctl, receiver):
    cluster = replace(swarm.store.state.cluster(), features=(METRICS,))
    await swarm.store.propose([Update(object=cluster)])
    code, _, err = await swarmctl("webhook", "set", "--releases", receiver.url)
    assert (code, "needs the feature outcomes" in err, receiver.paths) == (1, True, [])


async def test_it_waits_for_all_managers_to_support_it(swarm, swarmctl, receiver):
    await swarm.store.propose([Update(object=replace(swarm.store.state.cluster(), features=()))])
    assert "needs the feature metrics" in (await swarmctl("webhook", "set", receiver.url))[2]
    assert (receiver.paths, "webhook" in swarm.store.state.objects()) == ([], False)


@pytest.mark.parametrize("name", SERVICES)
async def test_each_service_accepts_the_test_message_in_its_format(swarmctl, receiver, name):
    receiver.read = SERVICES[name]
    code, out, _ = await swarmctl("webhook", "set", "--format", name, receiver.url)
    assert (code, f"in the format {name}" in out) == (0, True)
    for words in (["set", receiver.url], ["test"]):
        assert (await swarmctl("webhook", *words))[0] == 0
    assert ["Test: problems" in text for text in receiver.calls] == [True] * 3


async def test_only_a_new_url_selects_a_format(swarm, swarmctl, receiver):
    stored, new = (f"{receiver.origin}/hooks/{letter * 26}" for letter in "ab")
    await swarm.add(Webhook(id=WEBHOOK_ID, url=stored))
    for url in (stored, new, receiver.url):
        assert (await swarmctl("webhook", "set", url))[0] == 0
    assert ["```" in call["text"] for call in receiver.calls] == [False, True, False]
    assert "use one of json, slack" in (await swarmctl("webhook", "set", "--format", "irc"))[2]


async def test_the_heartbeat_url_is_tested_kept_secret_and_removed(swarm, swarmctl, receiver):
    await swarmctl("webhook", "set", receiver.url)
    with webhook_receiver() as monitor:
        monitor.status = 404
        code, _, err = await swarmctl("webhook", "set", "--heartbeat", monitor.url)
        assert (code, f"heartbeat to {monitor.origin} failed" in err) == (1, True)
        monitor.status = 200
        shown = (await swarmctl("webhook", "set", "--heartbeat", monitor.url))[1]
        assert (await swarmctl("webhook", "test"))[0] == 0
    assert (len(monitor.paths), monitor.calls) == (3, [])
    shown += (await swarmctl("webhook", "inspect"))[1] + repr(swarm.store.state.webhooks)
    assert (shown.count(monitor.origin), SECRET in shown + err) == (2, False)
    assert (await swarmctl("webhook", "set", "--heartbeat", ""))[0] == 0
    assert swarm.store.state.webhooks[WEBHOOK_ID].heartbeat_url == ""


async def test_a_test_after_a_dropped_message_has_open_problems_sent_again(
    swarm, swarmctl, receiver
):
    announced = (Alert(type="node", id="n", kind="down"),)
    await swarm.add(Webhook(id=WEBHOOK_ID, url=receiver.url, announced=announced, error="dropped"))
    assert (await swarmctl("webhook", "test"))[0] == 0
    stored = swarm.store.state.webhooks[WEBHOOK_ID]
    assert (stored.announced, stored.error) == ((), "")


async def test_formats_and_heartbeats_wait_for_all_managers(swarm, swarmctl, receiver):
    cluster = replace(swarm.store.state.cluster(), features=(METRICS,))
    await swarm.store.propose([Update(object=cluster)])
    for words in (["--format", "ntfy"], ["--heartbeat", receiver.url]):
        assert "feature outcomes" in (await swarmctl("webhook", "set", receiver.url, *words))[2]
    assert (await swarmctl("webhook", "set", f"{receiver.origin}/hooks/{'a' * 26}"))[0] == 0
    assert "appeared" in receiver.calls[0]
