"""The process table of a container (``docker top``), from the host's ``ps``.

Client arguments can rename and reorder columns, so filtering the output by its PID column is not safe in general.
``ps -q PIDS`` reads only those processes, and rejects every option that would select others.
"""

import asyncio
import os
import re
from asyncio.subprocess import DEVNULL, PIPE, STDOUT
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from common.errors import InvalidInputError, SystemFailureError

SECONDS_MAX: Final = 30
OUTPUT_BYTES_MAX: Final = 16 * 2**20
LINE_CHARACTERS_MAX: Final = 4200
ARGUMENT_CHARACTERS_MAX: Final = 512
PIDS_PER_CALL: Final = 255
"""procps 4 fails if ``-q`` has more."""
_FIXED_COLUMNS: Final = r"-?[aAefFHjluwx]+|--forest|--sort=[-+%,\w]+"
"""Options that cannot put a process's own text into or before the PID column."""
_COLUMN_LIST: Final = r"-?[Ae]*o ?(\S+) "


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessTable:
    """Titles and a row per process."""

    titles: Sequence[str]
    processes: Sequence[Sequence[str]]


async def read_process_table(
    pids: Collection[int], arguments: str, *, seconds_max: float = SECONDS_MAX
) -> ProcessTable:
    """Lists the processes with these host pids; skips those that have exited.

    Raises:
        InvalidInputError: ps rejects the arguments, or they select no PID column.
        SystemFailureError: ps is missing, or exceeds a limit.
    """
    if len(arguments) > ARGUMENT_CHARACTERS_MAX or "\0" in arguments:
        raise InvalidInputError("ps arguments are too long or contain a NUL character")
    words = arguments.split()
    letters = set("".join(word.removeprefix("-") for word in words))
    # Release 0.1.0 accepts these letters in any spelling; to ps, "ef" and "-u" mean something else.
    if letters <= set("Aef"):
        words = ["-ef"]
    elif "u" in letters and letters <= set("aux"):
        words = ["aux"]
    text = " ".join(words) + " "
    try:
        async with asyncio.timeout(seconds_max):
            if re.fullmatch(f"(?>{_COLUMN_LIST})+", text):
                lists = ",".join(re.findall(_COLUMN_LIST, text))
                return await _by_column(sorted(pids), [name for name in lists.split(",") if name])
            return await _by_row(sorted(pids), words)
    except TimeoutError:
        raise SystemFailureError(f"ps timed out after {seconds_max} seconds") from None


async def _by_row(pids: Sequence[int], words: Sequence[str]) -> ProcessTable:
    """Splits each line at spaces, as dockerd does: only the last column may contain them."""
    try:
        header, *lines = await _selected(pids, words)
    except InvalidInputError:
        if not all(re.fullmatch(_FIXED_COLUMNS, word) for word in words):
            raise
        header, *lines = await _ps(["-A", *words])  # -q cannot sort or draw a tree
    titles = header.split()
    if "PID" not in titles:
        raise InvalidInputError("Couldn't find PID field in ps output")
    at, wanted = titles.index("PID"), {"-", *map(str, pids)}  # "-" is a thread
    rows = [line.split(None, len(titles) - 1) for line in lines]
    if any(len(row) != len(titles) or not re.fullmatch(r"\d+|-", row[at]) for row in rows):
        raise InvalidInputError(
            "cannot parse the output of ps", hint="use -o without other options"
        )
    return ProcessTable(titles=titles, processes=[row for row in rows if row[at] in wanted])


async def _by_column(pids: Sequence[int], names: Sequence[str]) -> ProcessTable:
    """Runs ps once per column, so that any column may contain spaces, and none is truncated."""
    columns = []
    for name in names:
        lines = await _selected(pids, ["-o", "pid", "-o", name])
        cells = (line.strip().partition(" ") for line in lines)
        columns.append({pid: cell.strip() for pid, _, cell in cells})
        if sum(len(cell) for column in columns for cell in column.values()) > OUTPUT_BYTES_MAX:
            raise _too_large()
    if not any(name.partition("=")[0] in ("pid", "tgid") for name in names):
        raise InvalidInputError("Couldn't find PID field in ps output")
    keys = [key for key in columns[0] if all(key in column for column in columns)]
    titles, *rows = ([column[key] for column in columns] for key in keys)
    return ProcessTable(titles=titles, processes=rows)


async def _selected(pids: Sequence[int], words: Sequence[str]) -> list[str]:
    """The header, and the lines of these processes only."""
    lines: list[str] = []
    for start in range(0, len(pids) or 1, PIDS_PER_CALL):
        some = pids[start : start + PIDS_PER_CALL] or [2**31 - 1]  # no process has that pid
        # First, so that no option of the client can take it as its value.
        lines += (await _ps([f"-q{','.join(map(str, some))}", *words]))[bool(start) :]
        if sum(map(len, lines)) > OUTPUT_BYTES_MAX:
            raise _too_large()
    return lines


async def _ps(words: Sequence[str]) -> list[str]:
    environment = {name: os.environ[name] for name in ("PATH", "TZ") if name in os.environ}
    environment |= {"LC_ALL": "C.UTF-8", "COLUMNS": str(LINE_CHARACTERS_MAX)}
    try:
        process = await asyncio.create_subprocess_exec(
            "ps", *words, stdin=DEVNULL, stdout=PIPE, stderr=STDOUT, env=environment
        )
    except OSError as error:
        raise SystemFailureError(
            f"cannot run ps: {error.strerror}", hint="install procps on this node"
        ) from None
    assert process.stdout is not None  # noqa: S101 - it is a pipe
    try:
        await process.stdout.readexactly(OUTPUT_BYTES_MAX + 1)
        raise _too_large()
    except asyncio.IncompleteReadError as end:
        lines = end.partial.decode(errors="replace").rstrip("\n").split("\n")
        code = await process.wait()
    finally:
        if process.returncode is None:
            process.kill()
            await process.communicate()
    # ps also exits with 1, after the header, if all the processes have exited.
    if code and not (code == 1 and len(lines) == 1 and "PID" in lines[0].split()):
        raise InvalidInputError(f"ps: {lines[0].removeprefix('error: ') or f'exit code {code}'}")
    return lines


def _too_large() -> SystemFailureError:
    return SystemFailureError(f"the output of ps is larger than {OUTPUT_BYTES_MAX} bytes")
