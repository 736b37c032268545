"""The forms of ``Retry-After``."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.text.retry_after import retry_after

NOW = 1_700_000_000.0  # Tue, 14 Nov 2023 22:13:20 GMT
WAITS = {
    "30": 30.0,
    " 0 ": 0.0,
    "Tue, 14 Nov 2023 22:14:20 GMT": 60.0,
    "Tue, 14 Nov 2023 22:12:20 GMT": 0.0,
    "Tue Nov 14 22:14:20 2023": 60.0,
    "nan": None,
    "soon": None,
    "-5": None,
    "": None,
    "²": None,
}


@pytest.mark.parametrize(("value", "seconds"), WAITS.items())
def test_retry_after(value: str, seconds: float | None) -> None:
    assert retry_after(value, NOW) == seconds


@given(st.text())
def test_any_value_gives_a_bounded_delay_or_none(value: str) -> None:
    wait = retry_after(value, NOW)
    assert wait is None or 0 <= wait < 1e11
