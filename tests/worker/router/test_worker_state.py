"""A change costs a router only the commands for what has changed."""

from common.protocol.network_records import HostRecord, RouterRecord, ServedRoute, record_key
from common.routes.labels import Route
from tests.worker.router.test_pool import task
from worker.router.map_sources import MapSources
from worker.router.peers import Peers
from worker.router.runtime_api import AWAIT_THREADS
from worker.router.table import RouteTable
from worker.router.worker_state import WorkerState


def host(name, service_id):
    served = ServedRoute(route=Route(host=name, port=80), service_id=service_id, expects_task=True)
    return HostRecord(host=name, routes=(served,))


def test_the_first_task_of_a_service_moves_no_host_and_changes_only_its_own_entries():
    table = RouteTable()

    def put(*records):
        by_key = {record_key(one): one for one in records}
        return table.update(by_key, by_key)

    put(host("a.test", "s"), host("b.test", "other"))
    sources = MapSources(table=table, peers=Peers(), logins=None, is_drained=False)
    state = WorkerState(sources, RouterRecord())

    touched = put(task(1, "a.test:80"))
    servers, moved = state.assign(table, touched, 0)
    commands = state.commands(sources, servers, touched.hosts)
    assert moved == set()
    assert [one.split()[2:4] for one in commands if " map " in one] == [
        ["resumed.map", "s/a.test"],
        ["hosts.map", "a.test"],
    ]
    assert state.assign(table, put(host("c.test", "new")), 0)[1] == {"c.test"}


def test_a_wildcard_changes_after_the_names_that_come_and_before_those_that_go():
    table, old = RouteTable(), {"host/old.a.test": host("old.a.test", "s")}
    table.update(old, old)
    sources = MapSources(table=table, peers=Peers(), logins=None, is_drained=False)
    state = WorkerState(sources, RouterRecord())

    new = {f"host/{name}": host(name, "s") for name in ("*.a.test", "www.a.test")}
    touched = table.update(new, {*old, *new})
    commands = state.commands(sources, state.assign(table, touched, 0)[0], touched.hosts)
    steps = [
        one if one == AWAIT_THREADS else one.split()[3] for one in commands if "resumed" not in one
    ]
    assert steps == ["www.a.test", AWAIT_THREADS, "*.a.test", AWAIT_THREADS, "old.a.test"]
