"""``docker ps --filter``."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from common.engine_api.filters import Filters
from common.errors import InvalidInputError, NotFoundError
from common.model.container_spec import ContainerSpec
from tests.support.archives import docker_archive, file, tar
from tests.support.local_node import local_node
from tests.support.privileges import needs_root
from worker.api.container_filters import ContainerFilter
from worker.containers.record import (
    Container,
    ContainerConfig,
    ContainerState,
    HostOptions,
    MountPoint,
    PortBinding,
)
from worker.network.attachment import Join

CONTAINER = Container(
    id="c1",
    image_id="sha256:1",
    created_at=0.0,
    state=ContainerState.RUNNING,
    config=ContainerConfig(
        name="web",
        spec=ContainerSpec(image="web:1"),
        network="app",
        joins=(Join(network_id="f00dfeed", network_name="app"),),
        host=HostOptions(exposed_ports=("80/tcp", "53/udp")),
    ),
    ports=(PortBinding(port=80, host_port=8080),),
    mounts=(
        MountPoint(type="bind", source="/srv/", destination="/www"),
        MountPoint(type="volume", name="data", source="/volumes/data", destination="/data"),
    ),
)


def unknown(name: str) -> Any:
    raise NotFoundError(name)


def matcher(text: str) -> ContainerFilter:
    pairs = (item.partition("=") for item in text.split())
    return ContainerFilter(
        Filters({key: frozenset({value}) for key, _, value in pairs}), unknown, unknown
    )


MATCHES = {
    "publish=8080": True,
    "publish=8000-8100/tcp": True,
    "publish=80": False,
    "publish=8080/udp": False,
    "expose=80": True,
    "expose=50-60/udp": True,
    "expose=8080": False,
    "publish=1 expose=80": True,
    "network=app": True,
    "network=f00d": True,
    "network=ap": False,
    "network=": False,
    "volume=/srv": True,
    "volume=/www": True,
    "volume=data": True,
    "volume=/volumes/data": False,
    "volume=": False,
    "is-task=false": True,
    "is-task=1": False,
    "status=removing": False,
    "ancestor=gone:1": False,
}


@pytest.mark.parametrize("text", MATCHES)
def test_matches(text: str) -> None:
    assert matcher(text).accepts(CONTAINER) is MATCHES[text]


def test_exited_matches_only_a_container_that_stays_exited() -> None:
    exited = replace(CONTAINER, state=ContainerState.EXITED, finished_at=1.0, exit_code=3)
    assert matcher("exited=3").accepts(exited)
    assert not matcher("exited=3").accepts(replace(exited, state=ContainerState.RESTARTING))


@pytest.mark.parametrize(
    "text",
    [
        *("status=rubbish", "health=fine", "exited=x", "is-task=maybe", "expose=x"),
        *(f"publish={ports}" for ports in ("", "0", "65536", "90-80", "80/icmp", "80:80")),
    ],
)
def test_an_invalid_value_is_refused_without_any_container(text: str) -> None:
    with pytest.raises(InvalidInputError, match=f"invalid filter '{text}'"):
        matcher(text)


@needs_root
async def test_ancestor_matches_derived_images(tmp_path: Path) -> None:
    layers = {name: tar(file(name, b"x")) for name in ("a", "b", "c")}
    async with local_node(tmp_path) as node:
        for name, parts in {"base": "a", "child": "ab", "grandchild": "abc", "other": "b"}.items():
            archive = docker_archive([layers[one] for one in parts], tags=(f"{name}:1",), config={})
            assert (await node.send("POST", "/images/load", archive))[0] == 200
            spec = ContainerSpec(image=f"{name}:1", command=("x",))
            await node.engine.create(ContainerConfig(name=name, spec=spec))

        async def listed(image: str) -> list[str]:
            filters = json.dumps({"ancestor": [image]})
            found = await node.get("/containers/json", all="1", filters=filters)
            return sorted(one["Names"][0] for one in found)

        assert await listed("base:1") == ["/base", "/child", "/grandchild"]
        assert await listed("child:1") == ["/child", "/grandchild"]
