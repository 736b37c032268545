"""``docker top`` with the host's ps, on processes that the tests start."""

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from common.errors import InvalidInputError, SystemFailureError
from tests.support.skips import needs_program
from worker.containers.process_table import read_process_table

pytestmark = needs_program("ps")

COMMAND = "a program with a rather long name, café 1000"
NO_PROCESS = 2**22 + 1


@pytest.fixture(scope="module")
def pid() -> Iterator[int]:
    with subprocess.Popen(COMMAND.rsplit(" ", 1), executable="sleep") as process:
        yield process.pid
        process.kill()


async def row(pid: int, arguments: str) -> dict[str, str]:
    table = await read_process_table([pid], arguments)
    (cells,) = table.processes
    return dict(zip(table.titles, cells, strict=True))


@pytest.mark.parametrize("arguments", ["", "-ef", "-e -f", "ef", "-A"])
async def test_full_format(pid: int, arguments: str) -> None:
    found = await row(pid, arguments)
    assert " ".join(found) == "UID PID PPID C STIME TTY TIME CMD"
    assert re.fullmatch(r"\d\d:\d\d", found["STIME"])
    assert (found["PPID"], found["TIME"], found["CMD"]) == (str(os.getpid()), "00:00:00", COMMAND)


@pytest.mark.parametrize("arguments", ["aux", "-aux", "a u x", "-u"])
async def test_user_format(pid: int, arguments: str) -> None:
    found = await row(pid, arguments)
    assert " ".join(found) == "USER PID %CPU %MEM VSZ RSS TTY STAT START TIME COMMAND"
    assert (found["PID"], found["TIME"], found["COMMAND"]) == (str(pid), "0:00", COMMAND)


async def test_any_chosen_column_may_contain_spaces(pid: int) -> None:
    found = await row(pid, "-eo args,lstart,pid=ID -o comm=NAME,gid")
    assert len(found.pop("STARTED").split()) == 5
    assert found == {"COMMAND": COMMAND, "ID": str(pid), "NAME": "sleep", "GID": str(os.getegid())}


@pytest.mark.parametrize("arguments", ["auxf", "-ef --forest", "aux --sort=-rss", "-H", "-eLf"])
async def test_trees_sorting_and_threads(pid: int, arguments: str) -> None:
    assert (await row(pid, arguments))["PID"] == str(pid)


@pytest.mark.parametrize("arguments", ["", "-o pid,args"])
async def test_exited_processes_are_omitted(pid: int, arguments: str) -> None:
    gone = list(range(NO_PROCESS, NO_PROCESS + 300))
    assert len((await read_process_table([*gone, pid], arguments)).processes) == 1
    assert (await read_process_table([], arguments)).processes == []


REJECTED = {
    "-o comm": "Couldn't find PID field",
    "-o ,": "Couldn't find PID field",
    "-ef h": "Couldn't find PID field",
    "-o pid,secret": '"secret"',
    "-o": "must follow -o",
    "-w -o args,pid": "cannot parse",
    "-q {other}": "only be used once",
    "-p {other}": "other selection options",
    "{other}": "other selection options",
    "-N": "negation",
    "-e --forest -o ppid=PID -o args": "forest",
    "; true": "ps: ",
    "a\0": "NUL",
    "w" * 600: "too long",
}


@pytest.mark.parametrize(("arguments", "message"), REJECTED.items(), ids=lambda text: text[:30])
async def test_rejected_arguments(pid: int, arguments: str, message: str) -> None:
    with pytest.raises(InvalidInputError, match=message):
        await read_process_table([pid], arguments.format(other=os.getpid()))


async def test_a_renamed_column_does_not_reveal_other_processes(pid: int) -> None:
    table = await read_process_table([os.getpid()], "-e -o ppid=PID -o pid=REAL")
    assert str(pid) not in str(table.processes)


BROKEN = {
    "install procps": "",
    "timed out": "#!/bin/sh\nexec /bin/sleep 60\n",
    "larger than": "#!/bin/sh\nexec /bin/cat /dev/zero\n",
}


@pytest.mark.parametrize("message", BROKEN)
async def test_a_missing_or_runaway_ps(
    message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if BROKEN[message]:
        (tmp_path / "ps").write_text(BROKEN[message])
        (tmp_path / "ps").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(SystemFailureError, match=message):
        await read_process_table([1], "", seconds_max=0.05 if message == "timed out" else 30)
