"""A shortened list of warnings says so."""

from common.text.warning_lists import first_warnings


def test_warnings_beyond_the_limit_are_counted():
    assert first_warnings(["a", "b"], 2) == ["a", "b"]
    assert first_warnings(["a", "b", "c", "d"], 2) == ["a", "b", "and 2 more such warnings"]
