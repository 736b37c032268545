"""The programs that the lab runs."""

import pytest

from cli.lab import programs
from common.errors import SystemFailureError


def test_a_compilation_that_times_out_is_reported(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPYCACHEPREFIX", str(tmp_path))
    monkeypatch.setattr(programs, "COMMAND_SECONDS_MAX", 0)
    with pytest.raises(SystemFailureError, match="compiling swarmd took more than"):
        programs.compile_swarmd(tmp_path)
