"""Rollouts of an image to many nodes, whatever happens meanwhile; ``SWARMD_IMAGE_SEEDS=7:9`` repeats runs."""

import asyncio
import os
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from integration.support.exhaustive import IS_EXHAUSTIVE
from tests.simulation.image_fleet import LAYERS, MIB, Fleet, Node
from tests.support.virtual_time import run_virtually

NODES_MAX = int(os.environ.get("SWARMD_IMAGE_NODES", "200"))
"""``./test.sh chaos --only simulation`` runs 1,000."""
SEEDS = "0:3" if IS_EXHAUSTIVE else "0:1"


def seeds() -> range:
    first, _, end = os.environ.get("SWARMD_IMAGE_SEEDS", SEEDS).partition(":")
    return range(int(first), int(end))


def roll_out(fleet: Fleet, *events: Callable[[], Coroutine[Any, Any, None]]) -> float:
    return run_virtually(lambda: fleet.roll_out(*(event() for event in events)))


def left(fleet: Fleet) -> list[Node]:
    return [node for node in fleet.nodes.values() if not node.is_lost]


def check_all_have_it(fleet: Fleet) -> None:
    assert [node.error for node in left(fleet) if node.error] == []
    assert all(node.images for node in left(fleet))


@pytest.mark.parametrize("nodes", [100, NODES_MAX])
def test_a_rollout_takes_little_longer_than_one_pull(nodes: int) -> None:
    fleet = Fleet(nodes)
    seconds = roll_out(fleet)
    check_all_have_it(fleet)
    assert [*fleet.sent.values()] == [1] * len(LAYERS)
    assert seconds < 2 * fleet.one_pull_seconds()


def test_an_image_that_was_loaded_on_one_node_comes_to_all() -> None:
    fleet = Fleet(100)
    fleet.load("w50")
    roll_out(fleet)
    check_all_have_it(fleet)
    assert not fleet.sent


@pytest.mark.parametrize("seed", seeds())
def test_nodes_are_lost_in_the_middle(seed: int) -> None:
    """Also those that fetch from the registry: another one does it then."""
    fleet = Fleet(100, seed=seed)
    fetched = 0

    async def lose() -> None:
        nonlocal fetched
        for _ in range(4):
            await asyncio.sleep(fleet.one_pull_seconds() / 5)
            fetching = [name for name, count in fleet.fetching.items() if count]
            others = fleet.rng.sample([node.node_id for node in left(fleet)], 4)
            for name in {*fetching[:1], *others}:
                fetched += fleet.fetching.pop(name, 0)
                fleet.lose(name)

    roll_out(fleet, lose)
    check_all_have_it(fleet)
    assert sum(fleet.sent.values()) <= len(LAYERS) + fetched


@pytest.mark.parametrize("seed", seeds())
@pytest.mark.parametrize("is_local", [False, True])
def test_the_leader_changes_in_the_middle(seed: int, *, is_local: bool) -> None:
    fleet = Fleet(100, seed=seed, layer_bytes=64 * MIB, piece_bytes=4 * MIB)
    if is_local:
        fleet.load("w50")

    async def change() -> None:
        await asyncio.sleep(fleet.rng.uniform(0.0, fleet.one_pull_seconds() / 2))
        await fleet.change_leader()

    seconds = roll_out(fleet, change)
    check_all_have_it(fleet)
    assert sum(fleet.sent.values()) <= (0 if is_local else len(LAYERS))
    assert seconds < 2 * fleet.one_pull_seconds()


@pytest.mark.parametrize("seed", seeds())
def test_some_nodes_lie(seed: int) -> None:
    fleet = Fleet(60, seed=seed)
    liars = fleet.rng.sample([*fleet.nodes.values()], 6)
    for node in liars:
        node.lies = True
    roll_out(fleet)
    check_all_have_it(fleet)


def test_the_registry_is_away() -> None:
    fleet = Fleet(20)
    fleet.is_registry_away = True
    roll_out(fleet)
    assert {node.error for node in left(fleet)} == {"the registry cannot be reached"}


def test_the_only_node_that_has_it_is_lost() -> None:
    fleet = Fleet(20)
    fleet.load("w5")

    async def lose() -> None:
        await asyncio.sleep(0.1)
        fleet.lose("w5")

    roll_out(fleet, lose)
    assert {node.error for node in left(fleet)} == {
        "no registry has the image, and no node that has it can be reached"
    }
