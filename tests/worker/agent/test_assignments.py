"""What a node should have, and what of the records is otherwise than before."""

from collections.abc import Sequence

from hypothesis import given, settings
from hypothesis import strategies as st

from common.protocol.messages import Assignments
from common.protocol.network_records import NodeRecord, Record
from manager.dispatcher.assignments.diffs import RecordDiff
from manager.dispatcher.assignments.tasks import TaskDiff, incremental_messages
from worker.agent.assignments import AssignmentSet, receive


def node(name: str, number: int = 1) -> NodeRecord:
    return NodeRecord(node_id=name, number=number, address="192.0.2.1")


def test_a_full_set_changes_only_what_is_otherwise() -> None:
    assignments = receive(
        AssignmentSet(), Assignments(applies_to=0, results_in=1, records=(node("a"), node("b")))
    )
    assert assignments.changed_records == {"node/a", "node/b"}
    assignments = receive(
        assignments, Assignments(applies_to=0, results_in=2, records=(node("a"), node("c")))
    )
    assert assignments.changed_records == {"node/b", "node/c"}


def test_a_message_about_tasks_alone_changes_no_record() -> None:
    assignments = receive(
        AssignmentSet(), Assignments(applies_to=0, results_in=1, records=(node("a"),))
    )
    assert not receive(assignments, Assignments(applies_to=1, results_in=2)).changed_records


def test_the_messages_of_one_change_take_effect_together() -> None:
    change = RecordDiff(parts=((node("a"),), (node("b"),)))
    first, last = incremental_messages(TaskDiff(), 1, record_diff=change)
    waiting = receive(AssignmentSet(number=1), first)
    assert waiting.records == {}
    done = receive(waiting, last)
    assert done.changed_records == done.records.keys() == {"node/a", "node/b"}
    assert not done.is_complete


nodes = st.builds(node, st.sampled_from("abcd"), st.integers(1, 2))
messages = st.tuples(
    st.booleans(),  # it begins a full set
    st.booleans(),  # more of it is to come
    st.lists(nodes, max_size=3),
    st.lists(st.sampled_from("abcd"), max_size=2),
)


@settings(deadline=None)  # the machine may be busy
@given(st.lists(messages, max_size=8))
def test_who_takes_over_what_has_changed_knows_everything(
    told: Sequence[tuple[bool, bool, list[NodeRecord], list[str]]],
) -> None:
    assignments, known = AssignmentSet(), dict[str, Record]()
    for number, (is_full, continues, records, removed) in enumerate(told, 1):
        message = Assignments(
            applies_to=0 if is_full else assignments.number,
            results_in=number,
            records=tuple(records),
            removed_records=tuple(f"node/{name}" for name in removed),
            continues=continues,
        )
        assignments = receive(assignments, message)
        if assignments.unfinished is None:
            _take_over(known, assignments)
            assert known == assignments.records


def _take_over(known: dict[str, Record], assignments: AssignmentSet) -> None:
    for key in assignments.changed_records:
        known.pop(key, None)
        if key in assignments.records:
            known[key] = assignments.records[key]
