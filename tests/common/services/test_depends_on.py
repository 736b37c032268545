import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.services.depends_on import LABEL, Condition, Dependency, dependencies, label_value

READ = {
    "": (),
    "db": (Dependency(service="db"),),
    "db:healthy:restart, cache": (
        Dependency(service="db", condition=Condition.HEALTHY, restart=True),
        Dependency(service="cache"),
    ),
    "migrate:completed:optional": (
        Dependency(service="migrate", condition=Condition.COMPLETED, required=False),
    ),
}
REFUSED = {
    "db:ready": "invalid dependency 'db:ready'",
    ":healthy": "invalid dependency ':healthy'",
    "db,": "invalid dependency ''",
    "db:started:healthy": "invalid dependency 'db:started:healthy'",
    "db,db:healthy": "lists a service twice",
    ",".join(f"s{number}" for number in range(65)): "at most 64",
}
NAMES = st.from_regex(r"[a-z][a-z0-9_-]{0,9}", fullmatch=True)
DEPENDENCIES = st.builds(
    Dependency,
    service=NAMES,
    condition=st.sampled_from(Condition),
    restart=st.booleans(),
    required=st.booleans(),
)


@pytest.mark.parametrize("text", READ)
def test_labels_are_read(text: str) -> None:
    assert dependencies({LABEL: text}) == READ[text]


def test_without_the_label_there_are_none() -> None:
    assert dependencies({"other": "db"}) == ()


@pytest.mark.parametrize("text", REFUSED)
def test_malformed_labels_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match=REFUSED[text]):
        dependencies({LABEL: text})


@given(st.lists(DEPENDENCIES, max_size=8, unique_by=lambda one: one.service))
def test_what_is_written_is_read_back(given: list[Dependency]) -> None:
    read = dependencies({LABEL: label_value(given)})
    assert sorted(read, key=lambda one: one.service) == sorted(given, key=lambda one: one.service)
