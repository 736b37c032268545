"""The settings of a service that takes the place of another one in a deploy, against a real API."""

import pytest

from common.labels.validation import settings_in
from common.model.stack import STACK_LABEL
from tests.cli.swarmctl.compose.test_recreated_settings import (
    ALL,
    MAINTENANCE,
    NONE,
    UNRELATED,
    command,
    deploy,
    remove,
)
from tests.cli.swarmctl.compose.test_settings import (
    ALLOW,
    FAILOVER,
    OFFICE,
    PAGE,
    ROUTE,
    STANDBY,
    shop,  # noqa: F401 - a fixture
)

OTHER_ROUTE, BOTH_ROUTES = UNRELATED["labels"], {"swarmd.route": "shop.test:80,other.test:80"}
HOME = {ALLOW: "198.51.100.0/24"}
WRITER = {"image": "a:1", "volumes": ["data:/data"]}


def web_with(labels):
    return {"web": {**WRITER, "deploy": {"labels": labels}}}


def for_route(labels):
    return {f"{name}.shop.test": text for name, text in labels.items()}


SET = [deploy("web"), command("web", ALL)]
CASES = {  # what happens, the last deploy, and the settings of its service
    "renamed": ([*SET, command("web", MAINTENANCE)], {"name": "www"}, ALL | MAINTENANCE),
    "renamed twice": ([*SET, deploy("www")], {"name": "w3"}, ALL),
    "deployed again after the rename": ([*SET, deploy("www")], {"name": "www"}, ALL),
    "renamed with its route": (SET, {"name": "www", "labels": OTHER_ROUTE}, ALL),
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
        [*SET, deploy("www", others=web_with({})), command("www", for_route({ALLOW: None}))],
        {"name": "web", "others": {"www": WRITER}},
        FAILOVER,
    ),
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
    expected = f"service shop_www gets the settings of service shop_web: {ALLOW}, {PAGE};"
    assert expected in (await shop.deploy(name="www")).err
    assert (await shop.deploy(name="www")).out.endswith("No changes to stack shop.\n")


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
