"""The settings of a service that the rollback of its stack recreates, against a real API."""

import asyncio
from dataclasses import replace

import pytest

from common.features import PROTECTION, SUPPORTED
from common.labels.validation import settings_in
from common.model.service import Service
from common.model.stack import STACK_LABEL
from manager.services.stacks import apply, history, setting_records
from tests.cli.swarmctl.compose.test_settings import (
    FAILOVER,
    OFFICE,
    PAGE,
    shop,  # noqa: F401 - a fixture
)
from tests.support.api_swarm import NOW

ALL, MAINTENANCE = OFFICE | FAILOVER, {PAGE: "true"}
NONE = dict.fromkeys(ALL | MAINTENANCE)
UNRELATED = {"volumes": [], "labels": {"swarmd.route": "other.test:80"}}


def deploy(name, labels=None, **keys):
    return lambda stack: stack.deploy(name=name, labels=labels, **keys)


def command(name, labels):
    async def run(stack):
        _, found = await stack.swarm.call("GET", f"/services/shop_{name}")
        spec = found["Spec"]
        spec["Labels"] = {key: text for key, text in (spec["Labels"] | labels).items() if text}
        path = f"/services/shop_{name}/update?version={found['Version']['Index']}"
        assert (await stack.swarm.call("POST", path, json=spec))[0] == 200

    return run


def remove(name):
    return lambda stack: stack.swarm.call("DELETE", f"/services/shop_{name}")


async def renamed_by_docker(stack):
    _, found = await stack.swarm.call("GET", "/services/shop_web")
    spec = found["Spec"] | {"Name": "shop_www"}
    spec["Labels"] = {key: text for key, text in spec["Labels"].items() if key not in NONE}
    await remove("web")(stack)
    assert (await stack.swarm.call("POST", "/services/create", json=spec))[0] == 201


async def forget_removals(stack):
    await stack.store(replace(stack.state.stacks["shop"], removed=()))


async def roll_back_to_first(stack):
    """Returns the warnings."""
    _, release = await stack.swarm.call("POST", "/swarmd/stacks/shop/rollback?to=1")
    while not (found := history.history_of(stack.state, "shop"))[-1].is_submitted:
        changes = apply.advance(stack.state, found[-1], NOW, lambda: "n" * 25).changes
        await stack.swarm.store.propose(changes)
    return "\n".join(release["Warnings"])


CASES = {  # the first file's settings, what follows, the settings at the end, and those that count as the files'
    "set on the successor": ({}, [deploy("www"), command("www", ALL)], ALL, {}),
    "in the successor's file": ({}, [deploy("www", ALL)], ALL, ALL),
    "removed from the successor": (ALL, [deploy("www", ALL), command("www", NONE)], {}, ALL),
    "dropped by the successor's file": (MAINTENANCE, [deploy("www")], {}, {}),
    "dropped by the rename alone": (
        {},
        [deploy("web", image="a:2"), command("web", ALL), deploy("www")],
        ALL,
        {},
    ),
    "dropped by the rename, then set and removed": (
        {},
        [command("web", ALL), deploy("www"), command("www", OFFICE), command("www", NONE)],
        {},
        {},
    ),
    "dropped by Docker's CLI": ({}, [command("web", ALL), renamed_by_docker], ALL, {}),
    "dropped by Docker's CLI, and updated since": (
        {},
        [command("web", ALL), renamed_by_docker, command("www", MAINTENANCE)],
        MAINTENANCE,
        {},
    ),
    "removed between two renames": (
        {},
        [command("web", ALL), deploy("www"), command("www", NONE), deploy("w3")],
        {},
        {},
    ),
    "removed without a record": (
        OFFICE,
        [command("web", MAINTENANCE), remove("web"), forget_removals],
        OFFICE,
        OFFICE,
    ),
    "a removed successor": ({}, [deploy("www"), command("www", ALL), remove("www")], ALL, {}),
    "set before the removal": ({}, [command("web", ALL), remove("web")], ALL, {}),
    "ended before the removal": (
        MAINTENANCE,
        [command("web", NONE), remove("web")],
        {},
        MAINTENANCE,
    ),
    "an unrelated service": (
        ALL,
        [deploy("www", **UNRELATED), command("www", MAINTENANCE)],
        ALL,
        ALL,
    ),
    "a successor for the route alone": (
        ALL,
        [deploy("www", MAINTENANCE, volumes=[])],
        FAILOVER | MAINTENANCE,
        FAILOVER | MAINTENANCE,
    ),
}


@pytest.mark.parametrize("case", CASES)
async def test_a_recreated_service_gets_the_latest_settings(shop, case):  # noqa: F811
    first, steps, expected, in_files = CASES[case]
    await shop.deploy(labels=first)
    for step in steps:
        await step(shop)
    warnings = await roll_back_to_first(shop)
    assert [one.spec.name for one in shop.state.services.values()] == ["shop_web"]
    assert settings_in(shop.service.spec.labels) == expected
    assert shop.service.file_settings == tuple(sorted(in_files))
    assert ("the rollback keeps the present settings" in warnings) == (expected != first)
    assert "takes over" not in warnings


async def test_the_records_are_bounded(shop, monkeypatch):  # noqa: F811
    monkeypatch.setattr(setting_records, "RECORDS_MAX", 2)
    for name in "abcd":
        await shop.deploy(name=name, labels=OFFICE)
    assert [one.name for one in shop.state.stacks["shop"].removed] == ["shop_b", "shop_c"]
    monkeypatch.setattr(setting_records, "RECORDS_BYTES_MAX", 200)
    await shop.deploy(name="e", labels=OFFICE)
    assert [one.name for one in shop.state.stacks["shop"].removed] == ["shop_d"]


@pytest.mark.parametrize(("labels", "lacking"), [({}, ""), (OFFICE, PROTECTION)])
async def test_nothing_is_recorded_without_settings_or_the_feature(shop, labels, lacking):  # noqa: F811
    features = tuple(one for one in SUPPORTED if one != lacking)
    await shop.store(replace(shop.state.cluster(), features=features))
    await shop.deploy(labels=labels)
    await shop.deploy(name="www")
    assert shop.state.stacks["shop"].removed == ()


async def test_concurrent_removals_are_all_recorded(shop):  # noqa: F811
    await shop.deploy(labels=OFFICE)
    names = [f"s{number}" for number in range(20)]
    for name in names:
        spec = replace(shop.service.spec, name=f"shop_{name}", labels={STACK_LABEL: "shop"})
        await shop.swarm.add(Service(id=name, spec=spec))
    responses = await asyncio.gather(*(remove(name)(shop) for name in names))
    assert [one for one in responses if one[0] != 200] == []
    assert len(shop.state.stacks["shop"].removed) == len(names)
