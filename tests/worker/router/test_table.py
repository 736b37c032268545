"""Which records make the requests of a service wait."""

import pytest

from common.model.endpoint import PortConfig
from common.protocol.network_records import (
    EndpointRecord,
    HostRecord,
    RouterRecord,
    ServedRoute,
    record_key,
)
from common.routes.labels import routes_of
from worker.router.table import RouteTable


def host(service, name="", **fields):
    name = name or f"{service}.test"
    (route,) = routes_of({"swarmd.route": f"{name}:80"})
    served = ServedRoute(route=route, service_id=service, **{"expects_task": True, **fields})
    return HostRecord(host=name, routes=(served,))


def endpoint(service, number=1, *, is_serving=True):
    return EndpointRecord(
        task_id=f"t{number}",
        network_id="ingress",
        node_id="n1",
        service_id=service,
        addresses=(f"10.0.0.{number}/24",),
        is_serving=is_serving,
        ports=(PortConfig(name=f"{service}.test", target_port=80),),
    )


def put(table, *records):
    by_key = {record_key(one): one for one in records}
    return table.update(by_key, by_key).hosts


def test_only_the_first_and_the_last_task_touch_a_host():
    table = RouteTable()
    put(table, host("a"), host("b"))
    changes = [(1, True), (2, True), (1, False), (2, False)]
    touched = [put(table, endpoint("a", n, is_serving=is_on)) for n, is_on in changes]
    assert (touched, table.is_queued("a")) == ([{"a.test"}, set(), set(), {"a.test"}], True)


def test_all_hosts_of_a_service_stop_queuing_with_its_first_record():
    table = RouteTable()
    put(table, host("a"), host("a", "other.test"))
    assert put(table, host("a", expects_task=False)) == {"a.test", "other.test"}


def test_requests_wait_once_a_service_expects_a_task_and_has_none():
    table = RouteTable()
    put(table, host("a", expects_task=False), host("b", expects_task=False))
    assert put(table, host("a"), endpoint("a"), host("b")) == {"a.test", "b.test"}
    assert (table.is_queued("a"), table.is_queued("b")) == (False, True)
    assert put(table, endpoint("a", is_serving=False)) == {"a.test"}
    assert table.is_queued("a")


@pytest.mark.parametrize(
    ("old", "new", "follows"),
    [
        ({"stack": "shop"}, {"stack": "shop"}, True),
        ({"stack": "shop"}, {"stack": "other"}, False),
        ({"stack": "shop"}, {"stack": "shop", "users": ("ann",)}, False),
        ({}, {}, False),
    ],
)
def test_waiting_requests_follow_a_route_only_within_a_stack_and_under_equal_rules(
    old, new, follows
):
    table = RouteTable()
    put(table, host("a", "www.test", **old))
    for _ in range(2):
        put(table, host("b", "www.test", **new))
        assert table.former_owners == ({"www.test": {"": ("a",)}} if follows else {})
    table.update({}, ["host/www.test"])
    assert not table.former_owners


def test_streams_are_ended_for_a_stopping_task_but_not_for_a_starting_one():
    table, listed = RouteTable(), []
    put(table, host("a"))
    for is_serving in (False, False, True, False, False):
        put(table, endpoint("a", is_serving=is_serving))
        listed.append(len(table.unreplaced()))
    assert listed == [0, 0, 0, 1, 1]


def test_after_a_restart_any_task_may_have_streams():
    table = RouteTable()
    put(table, RouterRecord(is_saved=True), endpoint("a", 1, is_serving=False))
    put(table, RouterRecord(), endpoint("a", 2, is_serving=False))
    assert table.unreplaced() == {"250.0.0.1", "250.0.0.2"}
