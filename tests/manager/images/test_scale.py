"""Time and memory of the largest swarm: 10,000 nodes with 50 images each, 100,000 layers in all."""

import gc
import os
import random
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from common.protocol.image_messages import HeldImage, HeldImages, pack_keys, unpack_keys
from manager.images.catalog import Catalog
from manager.images.copies import COPIES_MIN
from manager.images.downloads import Downloads
from manager.images.keeping import LOOK_SECONDS
from tests.support.builders import service, state_of
from tests.support.image_agents import ImageLeader, node_of
from tests.support.known_images import made
from tests.support.virtual_time import run_virtually

NODES, IMAGES = 10_000, 20_000
IMAGES_PER_NODE, LAYERS_PER_IMAGE = 50, 5
SERVICES = 20_000
LOOKED_UP = 100
"""Layers that are asked for then: those of twenty images."""
SECONDS_MAX = 5.0
BYTES_MAX = 150 * 1024 * 1024


def cpu_seconds(work: Callable[[], object]) -> float:
    began = time.process_time()
    work()
    return time.process_time() - began


def resident_bytes() -> int:
    gc.collect()
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def messages() -> Sequence[HeldImages]:
    """What each node tells first; ten nodes tell the same. Some images are on most nodes, many on few."""
    rng, digits = random.Random(1), 10**8
    one = made("app:1")
    images: list[HeldImage] = []
    keys: list[list[int]] = []
    for number in range(IMAGES):
        digest = f"sha256:{digits + number:064x}"
        names = (f"docker.io/library/app{number}:1", f"docker.io/library/app{number}@{digest}")
        images.append(replace(one, id=digest, manifest=digest, names=names))
        first = number * LAYERS_PER_IMAGE
        keys.append([hash((layer, "layer")) % 2**64 for layer in range(first, first + 5)])
    told = []
    for _ in range(NODES // 10):
        chosen = [int(IMAGES * rng.random() ** 3) for _ in range(IMAGES_PER_NODE)]
        layers = [key for number in chosen for key in keys[number]]
        told.append(
            HeldImages(images=tuple(images[number] for number in chosen), layers=pack_keys(layers))
        )
    return told * 10


@pytest.mark.usefixtures("without_gc")
def test_all_nodes_tell_everything_anew_after_a_change_of_leader() -> None:
    told = messages()
    catalog = Catalog()

    def take_all() -> None:
        for number, message in enumerate(told):
            catalog.take(f"node{number}", message)

    before = resident_bytes()
    assert cpu_seconds(take_all) <= SECONDS_MAX
    assert resident_bytes() - before <= BYTES_MAX

    keys = [key for message in told[:40] for key in unpack_keys(message.layers)][:LOOKED_UP]
    assert cpu_seconds(lambda: [catalog.layers.count(key) for key in keys]) <= SECONDS_MAX
    assert all(map(catalog.layers.count, keys))

    def lose_all() -> None:
        for number in range(NODES):
            catalog.forget(f"node{number}")

    assert cpu_seconds(lose_all) <= SECONDS_MAX
    assert not any(map(catalog.layers.count, keys))


@pytest.mark.usefixtures("without_gc")
def test_all_nodes_download_an_image_at_once() -> None:
    catalog = Catalog()
    downloads = Downloads(catalog.layers, random.Random(1))
    nodes = [f"node{number}" for number in range(NODES)]

    def roll_out() -> None:
        for layer in range(LAYERS_PER_IMAGE):
            for node in nodes:
                downloads.sources(layer, node)
            for node in nodes:
                downloads.end(layer, node)

    assert cpu_seconds(roll_out) <= SECONDS_MAX


@pytest.mark.usefixtures("without_gc")
def test_a_look_at_the_images_of_all_services() -> None:
    """None of them is in a registry, which is the worst case."""
    told = messages()
    images = list(dict.fromkeys(image for message in told[:1000] for image in message.images))
    pinned = [images[number % len(images)].names[1] for number in range(SERVICES)]
    services = [service(name=f"s{number}", image=image) for number, image in enumerate(pinned)]
    nodes = [node_of(f"{'wm'[number < 5]}{number}") for number in range(NODES)]

    async def look() -> None:
        leader = ImageLeader(state_of([*nodes, *services]))
        async with leader.leading():
            for node, message in zip(nodes, told, strict=True):
                leader.sharing.handle(leader.connect(node.id), message)
            keeping = leader.sharing._keeping
            first = await keeping.look()
            began = time.process_time()
            assert await keeping.look() == first
            assert time.process_time() - began <= LOOK_SECONDS / 10
            assert sum(map(len, first.values())) == COPIES_MIN * len(set(pinned))

    run_virtually(look)
