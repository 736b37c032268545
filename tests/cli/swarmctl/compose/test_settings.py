"""Settings outlive deploys and rollbacks, and ``stack plan`` predicts the deploy, against a real API."""

import asyncio
import json
from dataclasses import replace

import pytest
from aiohttp import web

from cli.swarmctl.client import Client
from cli.swarmctl.compose import run
from cli.swarmctl.compose.check import Forecast
from cli.swarmctl.compose.plan import Plan
from cli.swarmctl.compose.run import Options, Planner, Waiting, deploy
from cli.swarmctl.compose.text import plan_text
from common.engine_api.application import engine_application
from common.features import PROTECTION, SUPPORTED
from common.labels.validation import settings_in
from common.model.service import Outcome
from common.services.revisions import current_revision
from manager.api import services
from manager.orchestrator import transitions
from manager.orchestrator.convergence import Convergence
from manager.services.stacks import apply, history, releases
from manager.store.changes import Update
from tests.support.api_swarm import NOW, api_swarm

ALLOW, PAGE, AUTH = (f"swarmd.route.{one}" for one in ("allow", "maintenance", "basic-auth"))
OFFICE, ROUTE = {ALLOW: "192.0.2.0/24"}, {"swarmd.route": "shop.test:80"}
STANDBY, LOSS = "swarmd.volume.standby", "swarmd.volume.failover-max-loss"
FAILOVER = {STANDBY: "1m", LOSS: "5m", "swarmd.disconnect.stop-after": "30s"}
OPTIONS = Options(resolve="never", prunes=True)


class Shop:
    """The stack shop with its service shop_web. No loop runs."""

    def __init__(self, swarm, client, folder, capsys):
        self.swarm, self.client, self._folder, self._capsys = swarm, client, folder, capsys
        self.state = swarm.store.state
        self.top = {}
        """Further top-level keys of its files."""

    @property
    def service(self):
        return self.swarm.service("shop_web")

    @property
    def settings(self):
        labels = self.service.spec.labels
        return {name: labels[name] for name in (ALLOW, PAGE, AUTH, *FAILOVER) if name in labels}

    def _planner(self, image="a:1", labels=None, name="web", others=None, **keys):
        service = {"image": image, "deploy": {"labels": ROUTE | (labels or {})}, **keys}
        files = {
            "services": {name: {"volumes": ["data:/data"], **service}, **(others or {})},
            "volumes": {"data": {}},
            **self.top,
        }
        return Planner(self.client, self._folder.load(json.dumps(files)), OPTIONS)

    async def plan(self, *args, **keys):
        """Its text and its warnings."""
        _, found = await asyncio.to_thread(
            lambda: self._planner(*args, **keys).checked_plan(is_preview=True)
        )
        return plan_text(found), self._capsys.readouterr().err

    async def deploy(self, *args, **keys):
        """Its output and its warnings. The release succeeds."""
        await asyncio.to_thread(
            lambda: deploy(self.client, self._planner(*args, **keys), Waiting(waits=False))
        )
        for service in list(self.state.services.values()):
            await self.store(transitions.succeeded(service))
        latest, outcome = history.history_of(self.state, "shop")[-1], Convergence(Outcome.SUCCEEDED)
        await self.swarm.store.propose(releases.ended(self.state, latest, outcome, str))
        return self._capsys.readouterr()

    async def store(self, item):
        await self.swarm.store.propose([Update(object=item)])

    async def update(self, labels, query="", edit=lambda _: None):
        """As ``docker service update``; None removes a label. Returns the warnings, or the error."""
        _, found = await self.swarm.call("GET", "/services/shop_web")
        spec = found["Spec"]
        spec["Labels"] = {name: text for name, text in (spec["Labels"] | labels).items() if text}
        edit(spec)
        path = f"/services/shop_web/update?version={self.service.version}{query}"
        status, answer = await self.swarm.call("POST", path, json=spec)
        return "\n".join(answer["Warnings"]) if status == 200 else f"refused: {answer}"

    async def roll_back(self):
        return await self.update({}, "&rollback=previous")

    async def roll_stack_back(self):
        _, release = await self.swarm.call("POST", "/swarmd/stacks/shop/rollback")
        found = history.history_of(self.state, "shop")
        await self.swarm.store.propose(
            apply.advance(self.state, found[-1], NOW, lambda: "n" * 25).changes
        )
        return "\n".join(release["Warnings"])


@pytest.fixture
async def shop(monkeypatch, tmp_path, folder, capsys):
    monkeypatch.setattr(services, "ALLOCATION_WAIT_SECONDS", 0.0)
    async with api_swarm() as swarm:
        runner = web.AppRunner(engine_application(swarm.endpoints(), server="swarmd/test"))
        await runner.setup()
        await web.UnixSite(runner, str(tmp_path / "api.sock")).start()
        made = Shop(swarm, Client(f"unix://{tmp_path}/api.sock", {}), folder, capsys)
        await made.store(replace(made.state.cluster(), features=SUPPORTED))
        yield made
        await runner.cleanup()


async def test_what_a_command_has_set_survives_files_that_never_had_it(shop):
    await shop.deploy()
    await shop.update(OFFICE | FAILOVER)
    await shop.store(transitions.succeeded(shop.service))
    before = shop.service
    text, _ = await shop.plan()
    assert text.startswith(
        "No changes.\nService shop_web keeps settings that are not in the files: "
    )
    for _ in range(2):
        assert (await shop.deploy()).out.endswith("No changes to stack shop.\n")
    assert (shop.service.spec_version, shop.service.revisions) == (
        before.spec_version,
        before.revisions,
    )
    assert "swarmd." not in (await shop.plan("a:2"))[0].partition("\n\n")[0]
    await shop.deploy("a:2")
    assert shop.settings == OFFICE | FAILOVER


async def test_a_client_that_sends_its_files_as_they_are_restarts_nothing(shop, monkeypatch):
    monkeypatch.setattr(Plan, "may_keep_settings", lambda _: False)  # as release 0.3.0
    await shop.deploy()
    await shop.update(FAILOVER)
    number = current_revision(shop.service).number
    await shop.deploy()
    assert (shop.settings, current_revision(shop.service).number) == (FAILOVER, number)


async def test_files_that_adopt_a_setting_can_remove_it(shop):
    await shop.deploy()
    await shop.update(OFFICE)
    assert (await shop.deploy(labels=OFFICE)).out.endswith("No changes to stack shop.\n")
    assert f"the deploy removes the setting {ALLOW}" in (await shop.deploy()).err
    assert shop.settings == {}
    await shop.update(OFFICE)
    await shop.deploy()
    assert shop.settings == OFFICE


DEPLOYS = {
    "a removal": ({}, "removes the setting swarmd.route.allow"),
    "no volume": ({"volumes": []}, "swarmd.volume.standby=1m ends"),
    "a slow stop": ({"stop_grace_period": "10m"}, "might not fail over"),
    "a rename": ({"name": "www"}, "takes over shop.test from service shop_web, without its"),
    "a rename that keeps settings": (
        {"name": "www"},
        "gets the settings of service shop_web: swarmd.disconnect",
    ),
    "an anonymous volume": (
        {"labels": OFFICE, "volumes": ["data:/data", "/x"]},
        "anonymous volume",
    ),
    "no change": ({"labels": {"swarm.route.sticky": "true"}}, "did you mean swarmd.route.sticky"),
}


@pytest.mark.parametrize("case", DEPLOYS)
async def test_a_plan_has_the_warnings_of_the_deploy(shop, case):
    keys, expected = DEPLOYS[case]
    await shop.deploy(**keys if case == "no change" else {"labels": OFFICE})
    await shop.update(FAILOVER)
    _, planned = await shop.plan(**keys)
    assert expected in planned
    assert sorted(planned.splitlines()) == sorted((await shop.deploy(**keys)).err.splitlines())


async def test_a_plan_counts_an_update_that_the_deploy_would_resume(shop):
    await shop.deploy()
    await shop.store(transitions.failed(shop.service, (), NOW, "due to a crash", rolls_back=False))
    text, _ = await shop.plan()
    assert text == (
        "~ service shop_web: resume its paused or failed update\n\n0 to create, 1 to change, 0 to remove."
    )


async def test_the_files_of_release_0_3_0_are_known_from_its_last_release(shop):
    await shop.deploy(labels={PAGE: "true"})
    (release,) = history.history_of(shop.state, "shop")
    await shop.store(replace(release, members=(replace(release.members[0], file_settings=None),)))
    await shop.store(replace(shop.service, file_settings=None))
    await shop.update(OFFICE)
    assert f"Labels.{PAGE}: - true" in (await shop.plan())[0]
    await shop.deploy()
    assert shop.settings == OFFICE


async def test_a_leader_of_release_0_3_0_does_not_turn_kept_settings_into_those_of_the_files(shop):
    features = SUPPORTED[: SUPPORTED.index(PROTECTION)]
    await shop.store(replace(shop.state.cluster(), features=features))
    await shop.deploy()
    await shop.update(OFFICE | FAILOVER)
    for image in ("a:2", "a:3", "a:3"):
        await shop.deploy(image)
        assert shop.settings == OFFICE | FAILOVER
        for release in history.history_of(shop.state, "shop"):
            members = tuple(replace(one, file_settings=None) for one in release.members)
            reworded = tuple(text.upper() for text in release.warnings)
            await shop.store(replace(release, members=members, warnings=reworded))
        await shop.store(replace(shop.service, file_settings=None))


async def test_a_leader_of_release_0_3_0_finds_the_present_settings_in_the_target_of_a_rollback(
    shop,
):
    features = SUPPORTED[: SUPPORTED.index(PROTECTION)]
    await shop.store(replace(shop.state.cluster(), features=features))
    await shop.deploy(labels={PAGE: "true"})
    await shop.deploy("a:2")
    await shop.update(OFFICE)
    await shop.swarm.call("POST", "/swarmd/stacks/shop/rollback?to=1")
    (member,) = history.history_of(shop.state, "shop")[0].members
    assert settings_in(member.spec.labels) == OFFICE
    assert member.spec.task_template.container_spec.image == "a:1"


async def test_a_deploy_through_a_manager_of_release_0_3_0_warns_of_what_it_removes(
    shop, monkeypatch
):
    await shop.deploy(labels=OFFICE)
    expected = f"removes the setting {ALLOW}, because this manager is older than 0.4.0"
    assert expected not in (await shop.plan())[1]
    monkeypatch.setattr(run, "forecast", lambda *_, **__: Forecast())
    assert expected in (await shop.plan())[1]


async def test_a_password_without_its_secret_closes_the_route_and_blocks_no_update(shop):
    await shop.deploy()
    _, secret = await shop.swarm.call(
        "POST", "/secrets/create", json={"Name": "users", "Data": "YTpi"}
    )
    file = {"Name": "users", "UID": "0", "GID": "0", "Mode": 0o444}

    def with_secrets(*ids):
        found = [{"SecretID": one, "SecretName": "users", "File": file} for one in ids]
        return lambda spec: spec["TaskTemplate"]["ContainerSpec"].update(Secrets=found)

    await shop.update({AUTH: "users"}, edit=with_secrets(secret["ID"]))
    assert "has no secret users" in await shop.update({}, edit=with_secrets())
    closed = "every request for shop.test is refused"
    assert closed in await shop.roll_back()
    assert closed in await shop.update({"team": "a"})
    assert "has no secret other" in await shop.update({AUTH: "other"})
    assert closed not in await shop.update({}, edit=with_secrets(secret["ID"]))
    assert closed in (await shop.deploy("a:2")).err
    assert shop.settings == {AUTH: "users"}


@pytest.mark.parametrize("labels", [OFFICE, FAILOVER], ids=["in place", "with a revision"])
async def test_a_rollback_undoes_an_update_of_only_settings(shop, labels):
    await shop.deploy()
    await shop.update(labels)
    assert f"the rollback removes the setting {next(iter(labels))}" in await shop.roll_back()
    assert shop.settings == {}


@pytest.mark.parametrize("labels", [OFFICE, FAILOVER], ids=["in place", "with a revision"])
async def test_a_rollback_keeps_the_settings_of_an_update_that_changed_more(shop, labels):
    await shop.deploy()
    await shop.update(labels | {"team": "a"})
    assert "the rollback keeps the present settings" in await shop.roll_back()
    assert (shop.settings, "team" in shop.service.spec.labels) == (labels, False)


async def test_a_rollback_of_the_stack_keeps_the_present_settings(shop):
    await shop.deploy(labels={PAGE: "true"})
    await shop.deploy("a:2", labels=OFFICE)
    assert "the rollback keeps the present settings" in await shop.roll_stack_back()
    assert (shop.service.spec.task_template.container_spec.image, shop.settings) == ("a:1", OFFICE)


async def test_the_setting_of_a_failed_deploy_outlasts_its_rollback_until_the_next_deploy(shop):
    await shop.deploy()
    await asyncio.to_thread(
        lambda: deploy(shop.client, shop._planner("a:2", OFFICE), Waiting(waits=False))
    )
    await shop.store(transitions.failed(shop.service, (), NOW, "due to a crash", rolls_back=True))
    assert (shop.service.spec.task_template.container_spec.image, shop.settings) == ("a:1", OFFICE)
    await shop.deploy()
    assert shop.settings == {}


async def test_a_rollback_of_a_rename_names_the_access_rule_that_it_keeps(shop):
    await shop.deploy()
    await shop.deploy(name="www", labels=OFFICE)
    assert f"keeps the present settings: {ALLOW}=" in await shop.roll_stack_back()


async def test_a_whole_spec_changes_settings_with_a_warning_for_each(shop):
    await shop.deploy(labels=OFFICE | {PAGE: "true"})
    warnings = await shop.update({ALLOW: "all", PAGE: None})
    assert f"the update changes the setting {ALLOW}=192.0.2.0/24 to all" in warnings
    assert f"the update removes the setting {PAGE}=true" in warnings
    assert "setting" not in await shop.update({ALLOW: None}, "&changesSettings=1")
    assert shop.settings == {}
