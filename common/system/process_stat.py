"""Reads ``/proc/PID/stat``."""

from pathlib import Path
from typing import NamedTuple


class ProcessStat(NamedTuple):
    """``state`` is the letter that ``ps`` shows."""

    state: str
    parent: int
    cpu_ticks: int


def process_stat(pid: int) -> ProcessStat | None:
    """None if the process has ended, or is hidden from this one."""
    try:
        line = Path(f"/proc/{pid}/stat").read_bytes()
    except OSError:
        return None
    fields = line.rpartition(b")")[2].split()  # a process can put any bytes in its name
    return ProcessStat(fields[0].decode(), int(fields[1]), int(fields[11]) + int(fields[12]))
