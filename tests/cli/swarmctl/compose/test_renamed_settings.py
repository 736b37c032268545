"""The settings of a service that takes the place of another one in a deploy, against a real API."""

from dataclasses import replace

import pytest

from common.labels.validation import settings_in
from common.model.service import Outcome
from common.model.stack import STACK_LABEL
from common.services.revisions import current_revision
from manager.api.stacks import RELEASE_HEADER
from manager.orchestrator import transitions
from manager.services.stacks import history, setting_records
from tests.cli.swarmctl.compose.test_recreated_settings import (
    ALL,
    MAINTENANCE,
    NONE,
    UNRELATED,
    command,
    deploy,
    remove,
    roll_back_to_first,
)
from tests.cli.swarmctl.compose.test_settings import (
    ALLOW,
    FAILOVER,
    LOSS,
    OFFICE,
    PAGE,
    ROUTE,
    STANDBY,
    shop,  # noqa: F401 - a fixture
)
from tests.support.api_swarm import NOW

OTHER_ROUTE, BOTH_ROUTES = UNRELATED["labels"], {"swarmd.route": "shop.test:80,other.test:80"}
HOME = {ALLOW: "198.51.100.0/24"}
LIMIT, LEASE = {"swarmd.update.max-error-rate": "2%"}, {"swarmd.disconnect.stop-after": "30s"}
WRITER = {"image": "a:1", "volumes": ["data:/data"]}


def web_with(labels):
    return {"web": {**WRITER, "deploy": {"labels": labels}}}


def for_route(labels):
    return {f"{name}.shop.test": text for name, text in labels.items()}


async def interrupted_after_prune(stack):
    _, release = await stack.swarm.call("POST", "/swarmd/stacks/shop/deploy")
    await stack.swarm.call("DELETE", "/services/shop_web", headers={RELEASE_HEADER: release["ID"]})
    await stack.swarm.call("POST", f"/swarmd/releases/{release['ID']}/fail")


async def fail_last_release(stack):
    *_, release = history.history_of(stack.state, "shop")
    await stack.store(replace(release, outcome=Outcome.FAILED, is_submitted=True))
    await stack.store(
        transitions.failed(stack.swarm.service("shop_broken"), (), NOW, "", rolls_back=False)
    )


async def forget_releases(stack):
    await stack.swarm.call("DELETE", "/swarmd/stacks/shop")


REOPENED = OFFICE | {PAGE: None}
BROKEN = {"broken": {"image": "a:1"}}
PEERS = {"cron": WRITER, "idle": {"image": "a:1"}}
SET = [deploy("web"), command("web", ALL)]
CASES = {  # what happens, the last deploy, and the settings of its service
    "renamed": ([*SET, command("web", MAINTENANCE)], {"name": "www"}, ALL | MAINTENANCE),
    "renamed twice": ([*SET, deploy("www")], {"name": "w3"}, ALL),
    "deployed again after the rename": ([*SET, deploy("www")], {"name": "www"}, ALL),
    "renamed with its route": (SET, {"name": "www", "labels": OTHER_ROUTE}, FAILOVER),
    "renamed with a further route": (SET, {"name": "www", "labels": BOTH_ROUTES}, ALL),
    "renamed with an error limit": ([*SET, command("web", LIMIT)], {"name": "www"}, ALL | LIMIT),
    "recreated with another route": (
        [*SET, command("web", LIMIT), remove("web")],
        {"name": "web", "labels": OTHER_ROUTE},
        ALL | LIMIT,
    ),
    "recreated with other data": (
        [*SET, remove("web")],
        {"name": "web", "volumes": ["/srv:/data"]},
        OFFICE | LEASE,
    ),
    "recreated together with another writer": (
        [deploy("web", others=PEERS), command("web", ALL), remove("web"), remove("cron")],
        {"name": "web", "others": PEERS},
        ALL,
    ),
    "recreated": ([*SET, remove("web")], {"name": "web"}, ALL),
    "removed, then deployed under another name": ([*SET, remove("web")], {"name": "www"}, ALL),
    "the new file decides": (SET, {"name": "www", "labels": HOME}, FAILOVER | HOME),
    "dropped by the file": ([deploy("web", ALL)], {"name": "www"}, {}),
    "a standby from the file that the failover needs": (
        [deploy("web", {STANDBY: "1m"}), command("web", FAILOVER)],
        {"name": "www"},
        FAILOVER,
    ),
    "removed between two renames": (
        [*SET, deploy("www"), command("www", NONE)],
        {"name": "web"},
        {},
    ),
    "recreated after a rename that has failed": (
        [
            deploy("web", OFFICE),
            deploy("www", others=BROKEN),
            fail_last_release,
            command("www", ALL),
            remove("www"),
        ],
        {"name": "www", "others": BROKEN},
        ALL,
    ),
    "unrelated": (SET, {"name": "www", **UNRELATED}, {}),
    "renamed beside another writer": (
        [deploy("web", others={"cron": WRITER}), command("web", ALL)],
        {"name": "www", "others": {"cron": WRITER}},
        ALL,
    ),
    "renamed together with another writer": (
        [deploy("web", others={"cron": WRITER, "zz": WRITER}), command("web", ALL)],
        {"name": "www", "others": {"a": WRITER}},
        ALL,
    ),
    "joins the successor": (
        [*SET, deploy("www")],
        {
            "name": "more",
            "labels": OTHER_ROUTE,
            "others": {"www": {**WRITER, "deploy": {"labels": ROUTE}}},
        },
        {},
    ),
    "a route moves to a new service": (
        [*SET, command("web", MAINTENANCE)],
        {"name": "www", "labels": BOTH_ROUTES, "others": web_with({})},
        for_route(OFFICE | MAINTENANCE),
    ),
    "a route moves to a service that has no other": (
        SET,
        {"name": "www", "others": web_with({})},
        OFFICE,
    ),
    "a route moves to an existing service": (
        [deploy("www", OTHER_ROUTE, others=web_with(ROUTE)), command("web", OFFICE)],
        {"name": "www", "labels": BOTH_ROUTES, "others": web_with({})},
        for_route(OFFICE),
    ),
    "a route moves in two deploys": (
        [*SET, deploy("www", OTHER_ROUTE, others=web_with({}))],
        {"name": "www", "labels": BOTH_ROUTES, "others": web_with({})},
        for_route(OFFICE),
    ),
    "a route that was opened moves back": (
        [*SET, deploy("www", others=web_with({})), command("www", {ALLOW: None})],
        {"name": "web", "others": {"www": WRITER}},
        FAILOVER,
    ),
    "a route that a successor has closed moves on": (
        [deploy("web"), command("web", MAINTENANCE), deploy("www"), command("www", REOPENED)],
        {"name": "w3", "volumes": [], "others": {"www": WRITER}},
        OFFICE,
    ),
    "renamed beside another writer by an interrupted deploy": (
        [deploy("web", others={"cron": WRITER}), command("web", ALL), interrupted_after_prune],
        {"name": "www", "others": {"cron": WRITER}},
        ALL,
    ),
    "renamed in a stack without releases": ([*SET, forget_releases], {"name": "www"}, ALL),
    "the file decides about a route that moves": (
        SET,
        {"name": "www", "labels": HOME, "others": web_with({})},
        HOME,
    ),
}


@pytest.mark.parametrize("case", CASES)
async def test_a_service_gets_what_commands_have_set_on_its_predecessor(shop, case):  # noqa: F811
    steps, last, expected = CASES[case]
    for step in steps:
        await step(shop)
    _, planned = await shop.plan(**last)
    warnings = (await shop.deploy(**last)).err
    assert settings_in(shop.swarm.service(f"shop_{last['name']}").spec.labels) == expected
    about_settings = [
        sorted(line for line in text.splitlines() if "setting" in line)
        for text in (planned, warnings)
    ]
    assert about_settings[0] == about_settings[1]


async def test_a_rename_names_the_settings_that_it_keeps(shop):  # noqa: F811
    await shop.deploy()
    await shop.update(OFFICE | MAINTENANCE)
    expected = f"service shop_www gets the settings of service shop_web: {ALLOW}=192.0.2.0/24, {PAGE}=true;"
    assert expected in (await shop.deploy(name="www")).err
    assert (await shop.deploy(name="www")).out.endswith("No changes to stack shop.\n")


async def test_a_rename_of_both_service_and_route_names_the_settings_that_stay_behind(shop):  # noqa: F811
    await shop.deploy()
    await shop.update(OFFICE)
    expected = f"has the data of service shop_web but other routes, so it does not get {ALLOW}"
    assert expected in (await shop.deploy(name="www", labels=OTHER_ROUTE)).err


async def test_a_command_closes_a_route_on_both_of_its_owners_without_a_restart(shop):  # noqa: F811
    await shop.deploy(volumes=[])
    await shop.swarm.add(
        transitions.created("www", replace(shop.service.spec, name="shop_www"), NOW)
    )
    assert "refused" not in await shop.update(OFFICE)
    other = shop.swarm.service("shop_www")
    assert (settings_in(other.spec.labels), current_revision(other).number) == (OFFICE, 1)


async def test_dockers_cli_is_warned_when_its_new_service_opens_a_route(shop):  # noqa: F811
    await shop.deploy()
    await shop.update(OFFICE)
    await remove("web")(shop)
    spec = {
        "Name": "shop_www",
        "Labels": ROUTE | {STACK_LABEL: "shop"},
        "TaskTemplate": {"ContainerSpec": {"Image": "a:1"}},
    }
    _, response = await shop.swarm.call("POST", "/services/create", json=spec)
    expected = f"service shop_www takes over shop.test from service shop_web, without its {ALLOW}"
    assert expected in response["Warnings"]
    assert settings_in(shop.swarm.service("shop_www").spec.labels) == {}


@pytest.mark.parametrize("in_file", [{}, OFFICE])
async def test_stack_rm_warns_of_a_route_that_only_a_command_had_closed(shop, in_file):  # noqa: F811
    await shop.deploy(labels=in_file)
    await shop.update(OFFICE)
    await shop.swarm.call("DELETE", "/swarmd/stacks/shop")
    _, response = await remove("web")(shop)
    assert (f"shop_web is removed with its setting {ALLOW}" in str(response)) == (not in_file)


async def test_stack_rm_warns_of_a_failover_that_only_a_command_had_set(shop):  # noqa: F811
    await shop.deploy()
    await shop.update(FAILOVER)
    await forget_releases(shop)
    assert LOSS in str((await remove("web")(shop))[1])


@pytest.mark.parametrize("prunes", [False, True], ids=["service rm", "prune"])
async def test_a_rename_in_two_steps_warns_of_the_failover_that_ends(shop, prunes):  # noqa: F811
    await shop.deploy(others={"www": WRITER})
    await shop.update(FAILOVER)
    expected = "service shop_www also writes to volume shop_data, but lacks these settings of service shop_web"
    if prunes:
        assert expected in (await shop.plan(name="www"))[1]
        assert expected in (await shop.deploy(name="www")).err
    else:
        assert expected in str((await remove("web")(shop))[1])


async def test_a_deploy_warns_of_a_path_that_leaves_a_closed_route(shop):  # noqa: F811
    await shop.deploy()
    await shop.update(OFFICE)
    api = {"api": {"image": "a:1", "deploy": {"labels": {"swarmd.route": "shop.test/api:80"}}}}
    expected = f"shop_api takes over shop.test/api from service shop_web, without its {ALLOW}"
    assert expected in (await shop.deploy(others=api)).err
    assert "takes over" not in (await shop.plan(others=api))[1]


async def test_the_limit_of_records_costs_a_rename_no_setting(shop, monkeypatch):  # noqa: F811
    monkeypatch.setattr(setting_records, "RECORDS_MAX", 1)
    await shop.deploy(name="last", **UNRELATED, others=web_with({}))
    await shop.update(FAILOVER)
    _, planned = await shop.plan(name="www")
    assert "gets the settings" in planned
    assert LOSS in planned
    assert sorted(planned.splitlines()) == sorted((await shop.deploy(name="www")).err.splitlines())


@pytest.mark.parametrize("labels", [ROUTE, OTHER_ROUTE], ids=["moved", "dropped"])
async def test_a_route_that_a_stack_rollback_returns_stays_closed(shop, labels):  # noqa: F811
    await shop.deploy()
    await shop.update(OFFICE | MAINTENANCE)
    await shop.deploy(name="www", labels=labels, volumes=[], others=web_with({}))
    assert "takes over" not in await roll_back_to_first(shop)
    assert settings_in(shop.service.spec.labels) == for_route(OFFICE | MAINTENANCE)


async def test_a_route_that_a_stack_rollback_took_returns_closed(shop):  # noqa: F811
    await shop.deploy(labels=OTHER_ROUTE)
    await shop.deploy(labels=BOTH_ROUTES)
    await shop.update(for_route(OFFICE), "&changesSettings=1")
    await roll_back_to_first(shop)
    await shop.deploy(labels=BOTH_ROUTES)
    assert settings_in(shop.service.spec.labels) == for_route(OFFICE)


async def test_a_deploy_warns_when_a_closed_path_falls_to_an_open_route(shop):  # noqa: F811
    admin = {
        "admin": {"image": "a:1", "deploy": {"labels": {"swarmd.route": "shop.test/admin:80"}}}
    }
    await shop.deploy(others=admin)
    await command("admin", OFFICE)(shop)
    expected = f"shop_web takes over shop.test/admin from service shop_admin, without its {ALLOW}"
    assert expected not in (await shop.plan("a:2", others=admin))[1]
    assert expected not in (await shop.plan(labels=OFFICE))[1]
    assert expected in (await shop.plan())[1]
    assert expected in (await shop.deploy()).err


@pytest.mark.parametrize("query", ["", "&changesSettings=1"])
async def test_a_change_for_all_routes_names_a_route_that_has_its_own_setting(shop, query):  # noqa: F811
    await shop.deploy()
    await shop.update(for_route(OFFICE))
    expected = f"route shop.test keeps its own setting {ALLOW}.shop.test=192.0.2.0/24"
    assert expected in await shop.update(HOME, query)
    assert expected not in await shop.update(MAINTENANCE, query)
