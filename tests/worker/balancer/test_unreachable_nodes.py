"""What the parts of the data path are told while some nodes do not answer."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from common.model.network import Network, NetworkSpec
from common.model.traffic import TrafficStage
from common.protocol.network_records import (
    EndpointRecord,
    NetworkRecord,
    NodeRecord,
    Record,
    changed_keys,
    record_key,
)
from worker.balancer.unreachable_nodes import EffectiveRecords, SuspectedEndpoint

HERE = "n0"


def task(number: int, service: str = "web", network: str = "net") -> EndpointRecord:
    """On the node of the same number."""
    return EndpointRecord(
        task_id=f"{service}{number}",
        network_id=network,
        node_id=f"n{number}",
        service_id=service,
        addresses=(f"10.0.0.{number}/24",),
        is_serving=True,
    )


def shown(*records: Record) -> EffectiveRecords:
    found = EffectiveRecords(HERE)
    found.update({record_key(one): one for one in records}, list(map(record_key, records)))
    return found


CASES: dict[str, tuple[Sequence[EndpointRecord], Collection[str], Collection[int]]] = {
    "nobody is suspected": ([task(0), task(1)], (), (0, 1)),
    "others serve": ([task(0), task(1), task(2)], {"n1"}, (0, 2)),
    "there is no other: it is used last": ([task(1)], {"n1"}, (1,)),
    "all others are silent, too: all are used": ([task(1), task(2)], {"n1", "n2"}, (1, 2)),
    "another service's tasks do not help": ([task(1), task(2, "db")], {"n1"}, (1, 2)),
    "on another network neither": ([task(1), task(2, network="other")], {"n1"}, (1, 2)),
    "one that is about to stop is no other": (
        [task(1), replace(task(2), is_serving=False)],
        {"n1"},
        (1,),
    ),
    "this node is never suspected": ([task(0), task(1)], {HERE}, (0, 1)),
}


@pytest.mark.parametrize(("tasks", "suspected", "serving"), CASES.values(), ids=CASES)
def test_who_gets_new_connections(
    tasks: Sequence[EndpointRecord], suspected: Collection[str], serving: Collection[int]
) -> None:
    first = shown(*tasks)
    changed = first.suspect(suspected)
    other = EffectiveRecords(HERE)
    other.suspect(suspected)
    other.update({record_key(one): one for one in tasks}, list(map(record_key, tasks)))
    assert first.records == other.records, "whatever is known first"
    found = {
        one.node_id
        for one in first.records.values()
        if isinstance(one, EndpointRecord) and one.is_serving
    }
    assert found == {f"n{number}" for number in serving}
    assert changed == {
        key for key, one in first.records.items() if isinstance(one, SuspectedEndpoint)
    }
    first.suspect(())
    assert first.records == {record_key(one): one for one in tasks}


def test_the_last_other_task_goes_and_comes() -> None:
    suspected, other = task(1), task(2)
    records = shown(suspected, other)
    records.suspect({"n1"})
    assert not records.records[record_key(suspected)].is_serving
    changed = records.update({record_key(suspected): suspected}, [record_key(other)])
    assert changed == {record_key(suspected), record_key(other)}
    assert records.records == {record_key(suspected): suspected}
    records.update({record_key(other): other}, [record_key(other)])
    assert not records.records[record_key(suspected)].is_serving


def test_a_node_is_asked_itself_and_through_some_tasks_on_the_mesh() -> None:
    mesh = NetworkRecord(network=Network(id="ing", spec=NetworkSpec(name="ing", ingress=True)))
    nodes = [
        NodeRecord(node_id=f"n{number}", number=number, address=f"192.0.2.{number}")
        for number in (0, 1, 2, 3)
    ]
    tasks = [
        replace(task(1, f"s{number}", "ing"), addresses=(f"10.0.0.{number}/24",))
        for number in (11, 12, 13)
    ]
    records = shown(*tasks, task(0), task(2), mesh, *nodes)
    assert records.peers() == {
        "n1": ("192.0.2.1", "250.0.0.11", "250.0.0.12"),
        "n2": ("192.0.2.2",),
    }
    records.update({}, [record_key(task(2)), *map(record_key, tasks)])
    assert records.peers() == {}


tasks = st.builds(
    lambda number, service, serves: replace(task(number, service), is_serving=serves),
    st.integers(0, 4),
    st.sampled_from(["web", "db"]),
    st.booleans(),
)
moments = st.tuples(
    st.lists(tasks, max_size=8).map(lambda received: {record_key(one): one for one in received}),
    st.frozensets(st.sampled_from(["n0", "n1", "n2", "n3", "n4"])),
)


@settings(deadline=None)  # the machine may be busy
@given(st.lists(moments, max_size=5))
def test_going_by_changes_ends_where_starting_anew_ends(
    history: list[tuple[Mapping[str, Record], frozenset[str]]],
) -> None:
    kept, before, seen = EffectiveRecords(HERE), dict[str, Record](), dict[str, Record]()
    for received, suspected in history:
        changed = kept.update(
            received, {key for key in {*before, *received} if before.get(key) != received.get(key)}
        )
        changed |= kept.suspect(suspected)
        anew = EffectiveRecords(HERE)
        anew.suspect(suspected)
        anew.update(received, received.keys())
        assert (kept.records, kept.peers()) == (anew.records, anew.peers())
        assert changed_keys(seen, kept.records) <= changed
        before, seen = dict(received), dict(kept.records)


def test_with_encrypted_traffic_only_the_path_through_wireguard_counts() -> None:
    own = NodeRecord(node_id=HERE, number=9, address="192.0.2.9")
    peer = NodeRecord(node_id="n1", number=1, address="192.0.2.1", unserved=("vxlan",))
    found, key = shown(own, peer, task(0), task(1)), record_key(task(1))
    assert isinstance(found.records[key], SuspectedEndpoint)
    found.update({record_key(own): replace(own, stage=TrafficStage.SENDING)}, [record_key(own)])
    assert (found.records[key], found.peers()) == (task(1), {"n1": ("169.254.0.1",)})
