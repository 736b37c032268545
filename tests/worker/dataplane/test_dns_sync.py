"""What name servers are told of the managers' records."""

import random
from dataclasses import replace

from common.protocol.network_records import Record, ServiceRecord, record_key
from worker.dataplane.dns_sync import DnsSync, place_of, places_of
from worker.dns.name_servers import NameServers
from worker.network.attachment import Attachment
from worker.network.builtin import BRIDGE_ID


def table(*names: str) -> dict[str, Record]:
    records = [
        ServiceRecord(service_id=name, network_id="n", name=name, virtual_ips=("10.0.0.2",))
        for name in names
    ]
    return {record_key(record): record for record in records}


async def test_names_follow_the_records() -> None:
    servers = NameServers(random.Random(1))
    part = DnsSync(servers)
    await part.sync(table("web"), table("web").keys())
    assert servers.names.find(["n"], "web")
    assert await part.differences() == []
    await part.sync(table("other"), {*table("web"), *table("other")})
    assert servers.names.find(["n"], "web") is None
    servers.names.update({}, table("other").keys())
    assert await part.differences() == [("n", "service/n/other differs from the managers' record")]
    await part.check()
    assert await part.differences() == []


async def test_what_an_earlier_membership_left_is_forgotten_with_the_first_records() -> None:
    servers = NameServers(random.Random(1))
    await DnsSync(servers).sync(table("old"), table("old").keys())
    await DnsSync(servers).sync(table("web"), table("web").keys())
    assert servers.names.find(["n"], "old") is None
    assert servers.names.find(["n"], "web")
    servers.forget_records()
    assert servers.names.find(["n"], "web") is None


async def test_aliases_on_a_network_of_the_cluster_are_for_the_managers_to_say() -> None:
    own = Attachment(network_id="n", address="172.18.0.2", names=("one", "db"), aliases=("db",))
    assert place_of(own).names == ("one", "db")
    assert place_of(replace(own, task_id="t")).names == ("one",)
    assert place_of(replace(own, task_id="t")).is_clusters


def test_networks_have_the_say_in_the_order_of_their_names() -> None:
    networks = [("2", "front"), ("1", "ingress"), (BRIDGE_ID, "bridge"), ("3", "back")]
    attachments = [Attachment(network_id=one, network=name) for one, name in networks]
    assert [place.network_id for place in places_of(attachments)] == ["3", BRIDGE_ID, "2", "1"]


def test_the_default_bridge_has_names_for_links_alone() -> None:
    names = NameServers(random.Random(1)).names
    found = Attachment(network_id=BRIDGE_ID, address="172.17.0.2", names=("db", "0123"))
    names.set_local("c1", places_of([found]))
    assert names.find([BRIDGE_ID], "db") is None
    assert names.find_linked(BRIDGE_ID, "0123") is not None
    names.set_local("c1", ())
    assert names.find_linked(BRIDGE_ID, "0123") is None
