import pytest

from cli.swarmctl.errors import FailureError, failure, wrong_usage

ERRORS = {
    "a failure": (failure("no such task"), "Error: no such task\n", 1),
    "a quoted log loses its colours": (
        failure("log:\n\x1b[31mred\x1b[0m"),
        "Error: log:\nred\n",
        1,
    ),
    "wrong usage": (wrong_usage("too few"), "Error: too few\n", 2),
    "of a flag": (wrong_usage("bad", "--run"), "Error: Invalid value for --run: bad\n", 2),
    "with another exit code": (wrong_usage("too few", exit_code=125), "Error: too few\n", 125),
}


@pytest.mark.parametrize("case", ERRORS)
def test_message_and_exit_code(case: str, capsys: pytest.CaptureFixture[str]) -> None:
    error: FailureError
    error, text, exit_code = ERRORS[case]
    error.show()
    assert (capsys.readouterr().err, error.exit_code) == (text, exit_code)
