import pytest

from cli.swarmctl.errors import FailureError, failure, wrong_usage

ERRORS = {
    "a failure": (failure("no such task"), "Error: no such task", 1),
    "a quoted log loses its colours": (
        failure("log:\n\x1b[31mred\x1b[0m"),
        "Error: log:\nred",
        1,
    ),
    "wrong usage": (wrong_usage("too few"), "Error: too few", 2),
    "of a flag": (wrong_usage("bad", "--run"), "Error: Invalid value for --run: bad", 2),
    "with another exit code": (wrong_usage("too few", exit_code=125), "Error: too few", 125),
}


@pytest.mark.parametrize("case", ERRORS)
def test_message_and_exit_code(case: str) -> None:
    error: FailureError
    error, text, exit_code = ERRORS[case]
    assert (error.report(), error.exit_code) == (text, exit_code)
