import pytest

from common.text.numbers import digits, whole

CASES = {
    "0": 0,
    "100": 100,
    "-500": -500,
    "+3": 3,
    "0x10": 16,
    "020": 16,
    "0o20": 16,
    "1_000": 1000,
}


@pytest.mark.parametrize(("text", "expected"), CASES.items())
def test_reads_as_go_does(text: str, expected: int) -> None:
    assert whole(text) == expected


@pytest.mark.parametrize(
    "text", ["", " 5", "5 ", "5a", "089", "1.0", "\uff15", "--1", "1" + "0" * 19]
)
def test_refuses(text: str) -> None:
    with pytest.raises(ValueError, match="use a whole number"):
        whole(text)
    assert digits(text) is None or text == "089"


def test_digits_have_no_sign() -> None:
    assert [digits(text) for text in ("080", "-1", "+1")] == [80, None, None]
