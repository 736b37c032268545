"""Where virtual addresses lead, as the managers' records say."""

from collections.abc import Mapping
from dataclasses import replace
from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st

from common.protocol.network_records import EndpointRecord, Record, ServiceRecord, record_key
from worker.balancer.unreachable_nodes import as_suspected
from worker.balancer.virtual_rules import Row, forwardings_of
from worker.balancer.virtual_table import VirtualTable

WEB = ServiceRecord(
    service_id="web", network_id="net", name="web", virtual_ips=("10.0.1.5", "fd00::5")
)


def task(name: str, *addresses: str, node: str = "there", **changes: object) -> EndpointRecord:
    made = EndpointRecord(
        task_id=name,
        network_id="net",
        node_id=node,
        service_id="web",
        addresses=addresses,
        is_serving=True,
    )
    return replace(made, **changes)  # type: ignore[arg-type]


def keyed(*records: Record) -> Mapping[str, Record]:
    return {record_key(record): record for record in records}


def table(*records: Record) -> VirtualTable:
    made, new_roles = VirtualTable("here"), keyed(*records)
    made.update(new_roles, new_roles)
    return made


def backends(found: VirtualTable, address: str) -> list[str]:
    return [task for asked, task in forwardings_of(found.rows) if asked == address]


def test_each_family_has_the_backends_of_its_own() -> None:
    found = table(WEB, task("a", "10.0.1.7/24", "fd00:0::7/64"), task("b", "10.0.1.6/24"))
    assert backends(found, "10.0.1.5") == ["10.0.1.6", "10.0.1.7"]
    assert backends(found, "fd00::5") == ["fd00::7"]


def test_only_tasks_that_serve_are_backends() -> None:
    found = table(WEB, task("a", "10.0.1.7/24", is_serving=False))
    assert found.rows == {("idle4", "10.0.1.5"): "", ("idle6", "fd00::5"): ""}


def test_tasks_of_other_services_are_none() -> None:
    found = table(
        WEB, task("a", "10.0.1.7/24", service_id="other"), task("b", "10.0.1.8/24", service_id="")
    )
    assert backends(found, "10.0.1.5") == []


def test_own_tasks_are_known_as_such() -> None:
    found = table(WEB, task("a", "10.0.1.7/24", node="here"), task("b", "10.0.1.8/24"))
    assert [key for name, key in found.rows if name == "own4"] == ["10.0.1.7 . 10.0.1.7"]


def test_lost_tasks_are_told_from_those_that_only_stop() -> None:
    found = table(
        WEB,
        task("a", "10.0.1.7/24", "fd00::7/64", is_serving=False, is_lost=True),
        task("b", "10.0.1.8/24", is_serving=False),
    )
    assert backends(found, "10.0.1.5") == []
    assert found.lost == {"10.0.1.7", "fd00::7"}


def test_suspected_tasks_get_nothing_new_and_are_not_lost() -> None:
    found = table(WEB, as_suspected(task("a", "10.0.1.7/24")), task("b", "10.0.1.8/24"))
    assert backends(found, "10.0.1.5") == ["10.0.1.8"]
    assert (found.suspected, found.lost) == ({"10.0.1.7"}, set())
    lost = task("a", "10.0.1.7/24", is_serving=False, is_lost=True)
    found.update(keyed(lost), keyed(lost))
    assert (found.suspected, found.lost) == (set(), {"10.0.1.7"})


def test_one_of_many_that_goes_is_a_few_rows() -> None:
    many = [task(f"t{number}", f"10.0.2.{number}/16") for number in range(200)]
    found = table(WEB, *many)
    present, wanted = found.update(keyed(WEB, *many[1:]), {record_key(many[0])})
    assert wanted == {
        ("slots4", "10.0.1.5 . 0"): "10.0.2.199",  # who had the last slot
        (
            "virtual-10.0.1.5",
            "",
        ): "meta mark set numgen inc mod 199 dnat ip to ip daddr . meta mark map @slots4",
        ("vips4", "10.0.1.5"): "goto virtual-10.0.1.5",
    }
    assert present.keys() - wanted.keys() == {("slots4", "10.0.1.5 . 199")}


def test_a_record_that_says_the_same_of_addresses_changes_nothing() -> None:
    before = task("a", "10.0.1.7/24")
    found = table(WEB, before)
    records = keyed(replace(WEB, aliases=("www",)), replace(before, names=("a",)))
    assert found.update(records, records) == ({}, {})


def test_a_network_that_is_gone_has_nothing() -> None:
    new_roles = keyed(WEB, task("a", "10.0.1.7/24"))
    found = table(*new_roles.values())
    found.update({}, new_roles)
    assert (found.rows, found.is_empty) == ({}, True)


def test_a_virtual_address_that_goes_over_to_another_service_stays() -> None:
    """Managers tell of what comes in one message, and of what goes in the next."""
    api = replace(WEB, service_id="api", name="api")
    found = table(WEB)
    found.update(keyed(WEB, api), {record_key(api)})
    found.update(keyed(api), {record_key(WEB)})
    assert found.rows == table(api).rows


def test_nothing_is_left_of_an_address_that_two_records_have() -> None:
    one, other = task("a", "10.0.1.7/24"), task("b", "10.0.1.7/24")
    found = table(WEB, one)
    found.update(keyed(WEB, one, other), {record_key(other)})
    assert backends(found, "10.0.1.5") == ["10.0.1.7"]
    found.update(keyed(WEB, other), {record_key(one)})
    assert backends(found, "10.0.1.5") == ["10.0.1.7"]
    found.update(keyed(WEB), {record_key(other)})
    assert backends(found, "10.0.1.5") == []


def test_tasks_of_a_sticky_service_have_the_slots_that_they_have_after_a_restart() -> None:
    sticky, tasks = replace(WEB, is_sticky=True), [task(f"{n}", f"10.0.2.{n}/16") for n in range(9)]
    found = table(sticky, *tasks[1:])
    found.update(keyed(sticky, *tasks[1:4], *tasks[5:]), {record_key(tasks[4])})
    found.update(keyed(sticky, *tasks[:4], *tasks[5:]), {record_key(tasks[0])})
    assert found.rows == table(sticky, *tasks[:4], *tasks[5:]).rows


ADDRESSES = ("10.0.1.7", "10.0.1.8", "10.0.1.9", "fd00::7", "fd00::8")


def a_service(name: str, addresses: tuple[str, ...]) -> st.SearchStrategy[Record]:
    made = ServiceRecord(service_id=name, network_id="net", name=name, virtual_ips=addresses)
    return st.sampled_from([made, replace(made, is_sticky=True)])


def a_task(name: str, addresses: tuple[str, ...]) -> st.SearchStrategy[Record]:
    return st.builds(
        lambda node, service_id, state: task(
            name, *addresses, node=node, service_id=service_id, **state
        ),
        st.sampled_from(["here", "there"]),
        st.sampled_from(["web", "api", ""]),
        st.sampled_from([{}, {"is_serving": False}, {"is_serving": False, "is_lost": True}]),
    )


@st.composite
def moments(draw: st.DrawFn) -> Mapping[str, Record]:
    """What managers have: an address is one holder's."""
    makers = {"web": a_service, "api": a_service, "a": a_task, "b": a_task, "c": a_task}
    has: dict[str, list[str]] = {name: [] for name in makers}
    for address in ADDRESSES:
        has[draw(st.sampled_from(sorted(makers)))].append(address)
    return keyed(*(draw(makers[name](name, tuple(one))) for name, one in has.items() if one))


def forwardings(found: VirtualTable) -> object:
    """All but who has which slot."""
    others = {row: value for row, value in found.rows.items() if not row[0].startswith("slots")}
    slots = {row for row in found.rows if row[0].startswith("slots")}
    return others, slots, sorted(forwardings_of(found.rows)), found.lost, found.is_empty


@settings(deadline=None)  # the machine may be busy
@given(st.lists(moments(), max_size=5), st.randoms(use_true_random=False))
def test_message_by_message_comes_to_the_same_as_all_at_once(
    history: list[Mapping[str, Record]], rng: Random
) -> None:
    """Whatever of a difference comes first; and the rows given lead the kernel there."""
    found, known, kernel = VirtualTable("here"), dict[str, Record](), dict[Row, str]()
    for new_roles in history:
        keys = sorted(key for key in {*known, *new_roles} if known.get(key) != new_roles.get(key))
        rng.shuffle(keys)
        while keys:
            part = {keys.pop() for _ in range(rng.randint(1, len(keys)))}
            known = {key: one for key, one in known.items() if key not in part}
            known |= {key: new_roles[key] for key in part if key in new_roles}
            present, wanted = found.update(known, part)
            assert present.items() <= kernel.items()
            kernel = {row: value for row, value in kernel.items() if row not in present}
            kernel.update(wanted)
            assert kernel == found.rows
        assert forwardings(found) == forwardings(table(*new_roles.values()))
