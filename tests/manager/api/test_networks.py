"""Networks of the cluster by the API, beside those of the node that answers."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

import pytest

from common.model.endpoint import Endpoint, VirtualIp
from common.model.network import IpamConfig, Network, NetworkSpec
from common.model.node import Node, NodeDescription
from common.model.task import (
    NetworkAttachment,
    NetworkAttachmentConfig,
    NetworkAttachmentSpec,
    Task,
    TaskSpec,
    TaskState,
    TaskStatus,
)
from manager.api import services
from manager.store.changes import SetDesiredState, Update
from tests.support.api_swarm import ApiSwarm, api_swarm, service_body, task_of
from tests.support.fake_clock import settle

Json = dict[str, Any]


@pytest.fixture
async def swarm() -> AsyncIterator[ApiSwarm]:
    async with api_swarm() as made:
        yield made


@pytest.fixture
async def worker() -> AsyncIterator[ApiSwarm]:
    async with api_swarm(is_manager=False) as made:
        yield made


async def create(swarm: ApiSwarm, name: str = "app", **more: Any) -> tuple[int, Any]:
    return await swarm.call(
        "POST", "/networks/create", json={"Name": name, "Driver": "overlay", **more}
    )


def allocated(name: str = "app", **more: Any) -> Network:
    spec = NetworkSpec(name=name, **more)
    subnets = (IpamConfig(subnet="10.0.1.0/24", gateway="10.0.1.1"),)
    return Network(id=f"{name}-id", spec=spec, subnets=subnets, vni=4097)


async def test_a_network_of_the_cluster_is_made_listed_inspected_and_removed(
    swarm: ApiSwarm,
) -> None:
    ipam = {"Config": [{"Subnet": "10.7.0.0/24", "Gateway": "10.7.0.1"}]}
    status, answer = await create(
        swarm, IPAM=ipam, Attachable=True, Labels={"a": "b"}, Options={"encrypted": ""}
    )
    assert status == 201
    shown = await swarm.get("/networks/app")
    assert shown["Id"] == answer["Id"]
    assert (shown["Scope"], shown["Driver"], shown["Attachable"]) == ("swarm", "overlay", True)
    assert shown["IPAM"]["Config"] == ipam["Config"]
    listed = await swarm.get("/networks")
    assert [one["Name"] for one in listed] == ["bridge", "app"]
    assert (await swarm.call("DELETE", "/networks/app"))[0] == 204
    assert await swarm.call("GET", "/networks/app") == (404, "network app not found")


async def test_a_network_of_the_cluster_may_be_each_nodes_own(swarm: ApiSwarm) -> None:
    config_from = {"Network": "here"}
    await create(swarm, Driver="macvlan", Scope="swarm", ConfigFrom=config_from)
    shown = await swarm.get("/networks/app")
    assert (shown["Driver"], shown["Scope"], shown["ConfigFrom"]) == (
        "macvlan",
        "swarm",
        config_from,
    )


async def test_the_allocated_subnet_and_vni_are_shown(swarm: ApiSwarm) -> None:
    await swarm.add(allocated())
    shown = await swarm.get("/networks/app")
    assert shown["IPAM"]["Config"] == [{"Subnet": "10.0.1.0/24", "Gateway": "10.0.1.1"}]
    assert shown["Options"] == {"com.docker.network.driver.overlay.vxlanid_list": "4097"}


REFUSED: dict[str, tuple[Json, int, str]] = {
    "no name": ({"Name": ""}, 400, "name is required"),
    "a bad name": ({"Name": "a b"}, 400, "invalid network name 'a b'"),
    "a name of blanks": ({"Name": " ", "Driver": "bridge"}, 400, "name is required"),
    "a predefined name": ({"Name": "host"}, 403, "operation is not permitted on predefined host"),
    "an unknown option": ({"Options": {"encrpyted": ""}}, 400, "unknown option encrpyted"),
    "an MTU that is none": (
        {"Options": {"com.docker.network.driver.mtu": "x"}},
        400,
        "com.docker.network.driver.mtu: invalid MTU 'x'",
    ),
    "an offload that is neither on nor off": (
        {"Options": {"swarmd.checksum-offload": "of"}},
        400,
        'swarmd.checksum-offload: invalid value "of": use on or off',
    ),
    "a subnet with host bits": (
        {"IPAM": {"Config": [{"Subnet": "10.0.0.1/24"}]}},
        400,
        "invalid subnet '10.0.0.1/24'",
    ),
    "a gateway elsewhere": (
        {"IPAM": {"Config": [{"Subnet": "10.0.0.0/24", "Gateway": "10.1.0.1"}]}},
        400,
        "address 10.1.0.1 is not within the subnet 10.0.0.0/24",
    ),
    "a range without its subnet": (
        {"IPAM": {"Config": [{"IPRange": "10.0.0.0/25"}]}},
        400,
        "an address range, gateway or auxiliary address requires a subnet",
    ),
    "overlapping subnets": (
        {"IPAM": {"Config": [{"Subnet": "10.0.0.0/24"}, {"Subnet": "10.0.0.0/16"}]}},
        400,
        "subnets 10.0.0.0/24 and 10.0.0.0/16 overlap",
    ),
    "IPv6 that is not enabled": (
        {"IPAM": {"Config": [{"Subnet": "fd00::/64"}]}},
        400,
        "subnet fd00::/64 is an IPv6 subnet, but IPv6 is not enabled",
    ),
    "another IPAM driver": ({"IPAM": {"Driver": "x"}}, 404, "could not find IPAM driver x"),
    "a config-only network": (
        {"ConfigOnly": True},
        403,
        "configuration network can only contain network specific fields",
    ),
    "an overlay after a configuration": (
        {"ConfigFrom": {"Network": "here"}},
        501,
        "overlay networks cannot use a configuration network (--config-from)",
    ),
    "a configuration beside another's": (
        {
            "Driver": "macvlan",
            "Scope": "swarm",
            "ConfigFrom": {"Network": "here"},
            "Options": {"parent": "eth0"},
        },
        403,
        "user specified configurations are not supported",
    ),
    "another driver of the cluster": (
        {"Driver": "bridge", "Scope": "swarm"},
        501,
        "swarm-scoped networks with the bridge driver are not supported",
    ),
}


@pytest.mark.parametrize("name", REFUSED)
async def test_refuses(swarm: ApiSwarm, name: str) -> None:
    more, status, message = REFUSED[name]
    body = {"Name": "app", "Driver": "overlay", **more}
    found = await swarm.call("POST", "/networks/create", json=body)
    assert found[0] == status
    assert found[1].startswith(message)


@pytest.mark.parametrize(
    "option", ["encrypted", "swarmd.checksum-offload=off", "com.docker.network.driver.mtu=1200"]
)
async def test_takes_each_option_that_there_is(swarm: ApiSwarm, option: str) -> None:
    name, _, value = option.partition("=")
    assert (await create(swarm, Options={name: value}))[0] == 201
    assert (await swarm.get("/networks/app"))["Options"][name] == value


@pytest.mark.parametrize("driver", ["overlay", "bridge"])
async def test_keeps_options_that_are_the_users_own_and_says_so(
    swarm: ApiSwarm, driver: str
) -> None:
    status, answer = await create(swarm, Driver=driver, Options={"com.example.team": "a"})
    assert (status, answer["Warning"]) == (201, "ignored options: com.example.team")


async def test_an_option_may_ask_for_ipv6(swarm: ApiSwarm) -> None:
    options = {"com.docker.network.enable_ipv6": "true"}
    await create(swarm, "six", Options=options)
    await create(swarm, "four", Options=options, EnableIPv6=False)
    assert [(await swarm.get(f"/networks/{name}"))["EnableIPv6"] for name in ("six", "four")] == [
        True,
        False,
    ]


@pytest.mark.parametrize("second", ["overlay", "bridge"])
@pytest.mark.parametrize("first", ["overlay", "bridge"])
async def test_one_name_is_given_once(swarm: ApiSwarm, first: str, second: str) -> None:
    assert (await create(swarm, Driver=first))[0] == 201
    assert await create(swarm, Driver=second) == (409, "network with name app already exists")


async def test_a_subnet_that_another_network_has_is_refused(swarm: ApiSwarm) -> None:
    await swarm.add(allocated())
    ipam = {"Config": [{"Subnet": "10.0.0.0/8"}]}
    body = {"Name": "other", "Driver": "overlay", "IPAM": ipam}
    status, message = await swarm.call("POST", "/networks/create", json=body)
    assert (status, message[:60]) == (
        403,
        "Pool overlaps with other one on this address space: subnet 1",
    )
    assert message.endswith(" of network app")


async def test_a_network_that_a_container_is_on_stays(swarm: ApiSwarm) -> None:
    network = allocated()
    spec = TaskSpec(
        runtime="attachment",
        networks=(NetworkAttachmentConfig(target=network.id),),
        network_attachment_spec=NetworkAttachmentSpec(container_id="c" * 64),
    )
    node = Node(id="n1", description=NodeDescription(hostname="w1"))
    await swarm.add(network, node, Task(id="place", spec=spec, node_id="n1"))
    answer = await swarm.call("DELETE", f"/networks/{network.id}")
    where = "container cccccccccccc on node w1"
    assert answer == (400, f"network app is in use by task place ({where})")
    assert (await swarm.call("POST", "/networks/prune"))[1] == {"NetworksDeleted": None}


async def test_answers_once_the_network_has_its_subnet(
    swarm: ApiSwarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(services, "ALLOCATION_WAIT_SECONDS", 10.0)
    async with asyncio.TaskGroup() as group:
        creating = group.create_task(create(swarm))
        async with swarm.store.watch() as watch:
            await anext(watch)
        [made] = [one for one in swarm.store.state.networks.values() if one.spec.name == "app"]
        await settle()
        assert not creating.done()
        await swarm.store.propose([Update(object=replace(made, subnets=allocated().subnets))])
    assert creating.result()[0] == 201


async def test_a_network_that_waits_for_a_subnet_is_made_and_says_why(
    swarm: ApiSwarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(services, "ALLOCATION_WAIT_SECONDS", 10.0)
    async with asyncio.TaskGroup() as group:
        creating = group.create_task(create(swarm))
        async with swarm.store.watch() as watch:
            await anext(watch)
        [made] = swarm.store.state.networks.values()
        await swarm.store.propose([Update(object=replace(made, err="none is free"))])
    status, answer = creating.result()
    assert (status, answer["Warning"]) == (201, "network app has no subnet yet: none is free")


async def test_a_worker_makes_no_network_of_the_cluster(worker: ApiSwarm) -> None:
    status, message = await create(worker)
    assert (status, message[:34]) == (403, "This node is not a swarm manager: ")


async def test_a_worker_shows_the_networks_of_the_cluster_that_it_takes_part_in(
    worker: ApiSwarm,
) -> None:
    worker.engine.told = [allocated(), allocated("ingress", ingress=True)]
    listed = await worker.get("/networks")
    assert [(one["Name"], one["Scope"]) for one in listed] == [
        ("bridge", "local"),
        ("app", "swarm"),
        ("ingress", "swarm"),
    ]
    for reference in ("app", "app-id", "app-i"):
        shown = await worker.get(f"/networks/{reference}", verbose="true")
        assert (shown["Id"], shown["Driver"], shown["Containers"]) == ("app-id", "overlay", {})
    assert (await worker.call("GET", "/networks/app", params={"scope": "local"}))[0] == 404
    assert (await worker.call("GET", "/networks/other"))[0] == 404
    taken = (409, "network with name app already exists")
    assert await create(worker, Driver="bridge") == taken
    status, message = await worker.call("DELETE", "/networks/app")
    assert (status, message[:34]) == (503, "This node is not a swarm manager. ")


async def test_a_container_of_a_worker_joins_also_what_the_worker_does_not_know_yet(
    worker: ApiSwarm,
) -> None:
    worker.engine.told = [allocated()]
    body = {"Container": "c"}
    for reference in ("app", "far"):
        await worker.call("POST", f"/networks/{reference}/connect", json=body)
    assert worker.engine.own_networks.joined == [("app-id", "app", body), ("far", "far", body)]


async def test_what_a_service_uses_stays(swarm: ApiSwarm) -> None:
    await create(swarm)
    service = await swarm.create(Networks=[{"Target": "app"}])
    assert service
    status, message = await swarm.call("DELETE", "/networks/app")
    assert (status, message) == (400, "network app is in use by service web")
    assert (await swarm.call("POST", "/networks/prune"))[1] == {"NetworksDeleted": None}
    await swarm.call("DELETE", "/services/web")
    assert (await swarm.call("POST", "/networks/prune"))[1] == {"NetworksDeleted": ["app"]}


async def test_what_tasks_are_on_stays_until_an_update_has_replaced_them(swarm: ApiSwarm) -> None:
    """A rollback would need it, too."""
    await swarm.add(allocated())
    await swarm.create(Networks=[{"Target": "app"}])
    place = NetworkAttachment(network_id="app-id", addresses=("10.0.1.5/24",))
    task = replace(task_of(swarm.service(), 1), networks=(place,))
    await swarm.add(task)
    query = {"version": str(swarm.service().version)}
    updated = await swarm.call(
        "POST", "/services/web/update", params=query, json=service_body(Networks=[])
    )
    assert updated[0] == 200
    assert await swarm.call("DELETE", "/networks/app") == (
        400,
        f"network app is in use by task {task.id} of service web",
    )
    assert (await swarm.call("POST", "/networks/prune"))[1] == {"NetworksDeleted": None}
    assert await swarm.get("/networks", filters='{"dangling": ["true"]}') == []
    await swarm.store.propose([SetDesiredState(task_id=task.id, state=TaskState.SHUTDOWN)])
    assert (await swarm.call("DELETE", "/networks/app"))[0] == 204


async def test_only_ports_on_every_node_hold_the_ingress_network(swarm: ApiSwarm) -> None:
    await swarm.add(allocated("ingress", ingress=True))
    on_its_node = {"TargetPort": 80, "PublishedPort": 81, "PublishMode": "host"}
    await swarm.create(name="near", EndpointSpec={"Ports": [on_its_node]})
    await swarm.create(name="far", port=8080)
    assert [*(await swarm.get("/networks/ingress", verbose="true"))["Services"]] == ["far"]
    assert await swarm.call("DELETE", "/networks/ingress") == (
        400,
        "ingress network cannot be removed because service far depends on it",
    )
    await swarm.call("DELETE", "/services/far")
    assert (await swarm.call("DELETE", "/networks/ingress"))[0] == 204


async def test_prunes_only_what_was_made_long_enough_ago(swarm: ApiSwarm) -> None:
    await create(swarm, "old")
    await swarm.clock.advance(3600.0)
    await create(swarm, "new")
    until = {"filters": '{"until": ["10m"]}'}
    assert (await swarm.call("POST", "/networks/prune", params=until))[1] == {
        "NetworksDeleted": ["old"]
    }


async def test_a_service_names_networks_by_name_or_id(swarm: ApiSwarm) -> None:
    await swarm.add(allocated(), allocated("back"), allocated("ingress", ingress=True))
    given = [{"Target": "app"}, {"Target": "back-id", "Aliases": ["b"]}]
    await swarm.create(Networks=given)
    networks = swarm.service().spec.task_template.networks
    assert [(one.target, one.aliases) for one in networks] == [("app-id", ()), ("back-id", ("b",))]


async def test_a_service_names_no_network_that_is_not_there_or_not_for_it(swarm: ApiSwarm) -> None:
    await swarm.add(allocated("ingress", ingress=True))
    for target, status, message in (
        ("no", 404, "network no not found"),
        ("ingress", 400, "Service cannot be explicitly attached to the ingress network"),
    ):
        body = service_body(Networks=[{"Target": target}])
        found = await swarm.call("POST", "/services/create", json=body)
        assert found[0] == status
        assert found[1].startswith(message)


async def test_where_a_task_is_is_shown_with_it(swarm: ApiSwarm) -> None:
    place = NetworkAttachment(network_id="app-id", addresses=("10.0.1.5/24",))
    status = TaskStatus(state=TaskState.RUNNING)
    await swarm.add(allocated(), Task(id="t1", service_id="s", networks=(place,), status=status))
    [shown] = (await swarm.get("/tasks/t1"))["NetworksAttachments"]
    assert shown["Addresses"] == ["10.0.1.5/24"]
    assert shown["Network"]["Spec"]["Name"] == "app"


async def test_a_container_joins_and_leaves_by_the_name_of_a_network_of_the_cluster(
    swarm: ApiSwarm,
) -> None:
    await swarm.add(allocated())
    body = {"Container": "c"}
    assert (await swarm.call("POST", "/networks/app/connect", json=body))[0] == 200
    assert swarm.engine.own_networks.joined == [("app-id", "app", body)]
    assert (await swarm.call("POST", "/networks/app/disconnect", json=body))[0] == 200
    assert swarm.engine.own_networks.joined == []


async def test_a_container_leaves_also_a_network_that_is_gone(swarm: ApiSwarm) -> None:
    body = {"Container": "c"}
    swarm.engine.own_networks.joined = [("gone", "gone", body)]
    assert (await swarm.call("POST", "/networks/gone/connect", json=body))[0] == 404
    assert (await swarm.call("POST", "/networks/gone/disconnect", json=body))[0] == 200
    assert swarm.engine.own_networks.joined == []


async def test_what_is_on_it_in_full(swarm: ApiSwarm) -> None:
    await swarm.add(allocated())
    await swarm.create(Networks=[{"Target": "app"}])
    service = swarm.service()
    vip = VirtualIp(network_id="app-id", addr="10.0.1.2/24")
    await swarm.store.propose(
        [Update(object=replace(service, endpoint=Endpoint(virtual_ips=(vip,))))]
    )
    place = NetworkAttachment(network_id="app-id", addresses=("10.0.1.5/24",))
    task = replace(task_of(swarm.service(), 1), networks=(place,))
    await swarm.add(task)

    shown = (await swarm.get("/networks/app", verbose="true"))["Services"]

    assert shown["web"]["VIP"] == "10.0.1.2"
    assert [(one["Name"], one["EndpointIP"]) for one in shown["web"]["Tasks"]] == [
        (f"web.1.{task.id}", "10.0.1.5")
    ]
    assert "Services" not in await swarm.get("/networks/app")


async def test_within_the_swarm_a_network_of_every_node_is_named_by_its_name(
    swarm: ApiSwarm,
) -> None:
    """Docker's client asks there for what ``service create --network host`` names, and sends the id."""
    shown = await swarm.get("/networks/bridge", scope="swarm")
    assert (shown["Id"], shown["Scope"]) == ("bridge", "swarm")
    body = service_body(Networks=[{"Target": shown["Id"]}])
    assert (await swarm.call("POST", "/services/create", json=body))[0] == 201
    await swarm.call("POST", "/networks/create", json={"Name": "mine", "Driver": "bridge"})
    assert (await swarm.call("GET", "/networks/mine", params={"scope": "swarm"}))[0] == 404


async def test_a_service_names_no_network_of_one_node(swarm: ApiSwarm) -> None:
    await swarm.call("POST", "/networks/create", json={"Name": "mine", "Driver": "bridge"})
    body = service_body(Networks=[{"Target": "mine"}])
    status, message = await swarm.call("POST", "/services/create", json=body)
    assert status == 403
    assert message.startswith("The network mine cannot be used with services. Only networks")


async def test_a_service_has_aliases_that_can_be_asked_for(swarm: ApiSwarm) -> None:
    await swarm.call("POST", "/networks/create", json={"Name": "app", "Driver": "overlay"})
    body = service_body(Networks=[{"Target": "app", "Aliases": ["a\nb"]}])
    answer = await swarm.call("POST", "/services/create", json=body)
    assert answer == (400, "invalid network-scoped alias: 'a\\nb'")


async def test_a_place_that_is_no_task_is_shown_where_it_is_asked_for(swarm: ApiSwarm) -> None:
    await swarm.add(Task(id="t1", spec=TaskSpec(runtime="attachment")))
    assert await swarm.get("/tasks") == []
    [shown] = await swarm.get("/tasks", filters='{"runtime": ["attachment"]}')
    assert shown["Spec"]["Runtime"] == "attachment"


@pytest.mark.parametrize(("pattern", "expected"), [("app", ["app", "my_app"]), ("^app$", ["app"])])
async def test_a_list_by_name(swarm: ApiSwarm, pattern: str, expected: list[str]) -> None:
    await swarm.add(allocated(), allocated("back"))
    await create(swarm, "my_app", Driver="bridge")
    found = await swarm.get("/networks", filters=f'{{"name": ["{pattern}"]}}')
    assert sorted(one["Name"] for one in found) == expected


@pytest.mark.parametrize(("value", "expected"), [("true", ["app"]), ("false", ["bridge", "back"])])
async def test_those_that_nothing_uses(swarm: ApiSwarm, value: str, expected: list[str]) -> None:
    await swarm.add(allocated(), allocated("back"))
    await swarm.create(Networks=[{"Target": "back"}])
    found = await swarm.get("/networks", filters=f'{{"dangling": ["{value}"]}}')
    assert [one["Name"] for one in found] == expected


@pytest.mark.parametrize("name", ["dangling", "type"])
async def test_filters_refuse_values_that_nothing_has(swarm: ApiSwarm, name: str) -> None:
    answer = await swarm.call("GET", "/networks", params={"filters": f'{{"{name}": ["costum"]}}'})
    assert (answer[0], answer[1].partition(" (")[0]) == (400, f"invalid filter '{name}'")
