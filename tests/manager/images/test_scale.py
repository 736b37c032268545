"""The cost of tracking images as a swarm grows.

Memory is measured for the largest swarm: 10,000 nodes with 50 images each, 100,000 layers in all. Work is counted in
interpreter steps for two small swarms, and must grow no faster than the swarm.
"""

import gc
import os
import random
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from common.protocol.image_messages import HeldImage, HeldImages, pack_keys, unpack_keys
from manager.images.catalog import Catalog
from manager.images.copies import COPIES_MIN
from manager.images.downloads import Downloads
from tests.support.builders import service, state_of
from tests.support.image_agents import ImageLeader, node_of
from tests.support.known_images import made
from tests.support.steps import counting_steps, steps
from tests.support.virtual_time import run_virtually

NODES_MAX = 10_000
IMAGES_PER_NODE, LAYERS_PER_IMAGE = 50, 5
BYTES_MAX = 150 * 1024 * 1024
SMALL, GROWTH = 50, 4


def assert_linear(cost: Callable[[int], int]) -> None:
    """``cost`` gives the steps for a number of nodes. Quadratic work would grow by ``GROWTH`` squared."""
    assert 0 < cost(SMALL * GROWTH) <= 1.25 * GROWTH * cost(SMALL)


def resident_bytes() -> int:
    gc.collect()
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def messages(nodes: int, images_per_node: int = 10) -> Sequence[HeldImages]:
    """What each node tells first; ten nodes tell the same. Some images are on most nodes, many on few."""
    rng, digits = random.Random(1), 10**8
    one = made("app:1")
    images: list[HeldImage] = []
    keys: list[list[int]] = []
    for number in range(2 * nodes):
        digest = f"sha256:{digits + number:064x}"
        names = (f"docker.io/library/app{number}:1", f"docker.io/library/app{number}@{digest}")
        images.append(replace(one, id=digest, manifest=digest, names=names))
        first = number * LAYERS_PER_IMAGE
        keys.append([hash((layer, "layer")) % 2**64 for layer in range(first, first + 5)])
    told = []
    for _ in range(nodes // 10):
        chosen = [int(len(images) * rng.random() ** 3) for _ in range(images_per_node)]
        layers = [key for number in chosen for key in keys[number]]
        told.append(
            HeldImages(images=tuple(images[number] for number in chosen), layers=pack_keys(layers))
        )
    return told * 10


def take_all(catalog: Catalog, reports: Sequence[HeldImages]) -> None:
    for number, message in enumerate(reports):
        catalog.take(f"node{number}", message)


def test_the_catalog_of_the_largest_swarm_fits_in_memory() -> None:
    reports, catalog = messages(NODES_MAX, IMAGES_PER_NODE), Catalog()
    before = resident_bytes()
    take_all(catalog, reports)
    assert resident_bytes() - before <= BYTES_MAX


def test_all_nodes_report_their_images_after_a_change_of_leader() -> None:
    def cost(nodes: int) -> int:
        reports, catalog = messages(nodes), Catalog()
        return steps(lambda: take_all(catalog, reports))

    assert_linear(cost)


def test_layers_are_looked_up_and_all_nodes_disconnect() -> None:
    def cost(nodes: int) -> int:
        reports, catalog = messages(nodes), Catalog()
        take_all(catalog, reports)
        keys = unpack_keys(reports[0].layers)[:20]

        def work() -> None:
            assert all(map(catalog.layers.count, keys))
            for number in range(nodes):
                catalog.forget(f"node{number}")
            assert not any(map(catalog.layers.count, keys))

        return steps(work)

    assert_linear(cost)


def test_all_nodes_download_a_layer_at_once() -> None:
    def cost(nodes: int) -> int:
        downloads = Downloads(Catalog().layers, random.Random(1))

        def roll_out() -> None:
            for number in range(nodes):
                downloads.sources(1, f"node{number}")
            for number in range(nodes):
                downloads.end(1, f"node{number}")

        return steps(roll_out)

    assert_linear(cost)


def test_a_look_at_the_images_of_all_services() -> None:
    """None of them is in a registry, which is the worst case."""

    def cost(count: int) -> int:
        reports = messages(count)
        images = list(dict.fromkeys(image for message in reports for image in message.images))
        pinned = [images[number % len(images)].names[1] for number in range(2 * count)]
        services = [service(name=f"s{number}", image=image) for number, image in enumerate(pinned)]
        nodes = [node_of(f"{'wm'[number < 5]}{number}") for number in range(count)]

        async def look() -> int:
            leader = ImageLeader(state_of([*nodes, *services]))
            async with leader.leading():
                for node, message in zip(nodes, reports, strict=True):
                    leader.sharing.handle(leader.connect(node.id), message)
                keeping = leader.sharing._keeping
                first = await keeping.look()
                assert sum(map(len, first.values())) == COPIES_MIN * len(set(pinned))

                with counting_steps() as counted:
                    second = await keeping.look()
                assert second == first
                return counted()

        return run_virtually(look)

    assert_linear(cost)
