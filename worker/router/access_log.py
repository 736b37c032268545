"""The files of the access log, with a line of JSON for each request. Every function here may block."""

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import BinaryIO, Final

from common.metrics.requests import (
    PATH_CHARACTERS_MAX,
    LoggedRequest,
    Outcome,
    RequestQuery,
    name_in_host,
)
from worker.router.log_format import Line
from worker.router.recent_requests import MICROSECONDS, Entry, matcher

FILE_NAME: Final = "access.log"
FILE_BYTES_MAX: Final = 10 * 1024 * 1024
FILES_MAX: Final = 5
FREE_BYTES_MIN: Final = 512 * 1024 * 1024
SEARCHED_LINES_MAX, PARSED_LINES_MAX = 200_000, 10_000
"""For one query. A line is parsed only if it contains the host or the service that is asked for."""
_BLOCK_BYTES: Final = 64 * 1024
_LINE_START: Final = b'{"time":'


def json_line(line: Line, entry: Entry, now: float) -> bytes:
    """The line for a request. The fields up to ``duration_ms`` are released, and new ones go last."""
    time = datetime.fromtimestamp(now, UTC).isoformat(timespec="milliseconds")
    fields = {
        "time": time.replace("+00:00", "Z"),
        "client": line.client,
        "scheme": line.scheme,
        "method": line.method,
        "host": line.host,
        "path": line.path,
        "user_agent": line.user_agent,
        "status": line.status,
        "bytes": line.response_bytes,
        "duration_ms": line.total_ms,
        "response_ms": line.response_ms,
        "outcome": line.outcome.value,
        "reason": line.reason,
        "grpc_status": line.grpc_status,
        "service_id": entry.request.service_id,
        "task_id": entry.request.task_id,
        "id": entry.id,
    }
    return json.dumps(fields, separators=(",", ":")).encode() + b"\n"


def _entry_of(text: bytes) -> Entry | None:
    """None for a damaged line. One of release 0.3.0 names no service."""
    try:
        fields = json.loads(text)
        status, grpc_status = int(fields["status"]), fields.get("grpc_status")
        outcome = Outcome(fields.get("outcome", "failed" if status // 100 == 5 else "answered"))  # noqa: PLR2004
        request = LoggedRequest(
            age_seconds=0.0,
            outcome=outcome,
            seconds=fields.get("response_ms", fields["duration_ms"]) / 1000,
            service_id=str(fields.get("service_id", "")),
            task_id=str(fields.get("task_id", "")),
            client=str(fields["client"]),
            method=str(fields["method"]),
            host=str(fields["host"])[:PATH_CHARACTERS_MAX],
            path=str(fields["path"])[:PATH_CHARACTERS_MAX],
            status=0 if outcome is Outcome.ABANDONED else max(status, 0),
            grpc_status=None if grpc_status is None else int(grpc_status),
            response_bytes=int(fields["bytes"]),
            reason=str(fields.get("reason", "")),
        )
        at = fields.get("id") or datetime.fromisoformat(fields["time"]).timestamp() * MICROSECONDS
        return Entry(int(at), request)
    except (ValueError, KeyError, TypeError):
        return None


class LogFiles:
    """``access.log`` and its older files, ``access.log.1`` and so on."""

    def __init__(self, directory: Path) -> None:
        path = directory / FILE_NAME
        self._paths = [path, *(Path(f"{path}.{number}") for number in range(1, FILES_MAX))]
        self._is_repaired = False

    def append(self, lines: bytes) -> None:
        """Opens the file each time, so that it may be moved or deleted. Raises ``OSError`` if the lines are lost."""
        paths, path = self._paths, self._paths[0]
        path.parent.mkdir(mode=0o700, exist_ok=True)
        space = os.statvfs(path.parent)
        if space.f_bavail * space.f_frsize < FREE_BYTES_MIN:
            raise OSError(f"less than {FREE_BYTES_MIN >> 20} MiB are free")
        if not self._is_repaired:
            for one in paths:
                with suppress(FileNotFoundError):
                    _repair(one)
            self._is_repaired = True
        if path.exists() and path.stat().st_size + len(lines) > FILE_BYTES_MAX:
            for number in range(FILES_MAX - 1, 0, -1):
                with suppress(FileNotFoundError):
                    paths[number - 1].rename(paths[number])
        with path.open("ab") as file:
            file.write(lines)

    def select(self, query: RequestQuery, ids: range) -> tuple[list[Entry], bool]:
        """The newest entries that match, and whether the search ended early. Raises ``OSError``."""
        matches, found = matcher(query), list[Entry]()
        only_service = query.services[0] if query.services and len(query.services) == 1 else ""
        host = name_in_host(query.host).removeprefix("*")
        needle = json.dumps(host or only_service.lower())[1:-1].encode()
        searched = parsed = 0
        for block in self._blocks():
            # The oldest line of each block tells when to stop.
            for text in (*(one for one in block[:0:-1] if needle in one.lower()), *block[:1]):
                parsed += 1
                if (entry := _entry_of(text)) is None:
                    continue
                if entry.id < ids.start:
                    return found, False
                if entry.id in ids and matches(entry.request):
                    found.append(entry)
                    if len(found) > query.count_max:
                        return found, True
            searched += len(block)
            if searched >= SEARCHED_LINES_MAX or parsed >= PARSED_LINES_MAX:
                return found, True
        return found, False

    def _blocks(self) -> Iterator[list[bytes]]:
        """Lists of lines, the newest list first. All files are opened at once, since a rotation renames them."""
        with ExitStack() as stack:
            files: dict[int, BinaryIO] = {}
            for path in self._paths:
                with suppress(FileNotFoundError):
                    file: BinaryIO = stack.enter_context(path.open("rb"))
                    files.setdefault(os.fstat(file.fileno()).st_ino, file)
            for file in files.values():
                end, rest = file.seek(0, os.SEEK_END), b""
                while end:
                    start = file.seek(max(end - _BLOCK_BYTES, 0))
                    lines = (file.read(end - start) + rest).split(b"\n")
                    end, rest = start, lines.pop(0)[:_BLOCK_BYTES] if start else b""
                    yield lines


def _repair(path: Path) -> None:
    """After a power cut, a file may have NUL bytes in place of its last lines, or end within a line."""
    with path.open("rb") as file:
        last = b"\n"
        while b"\0" not in last and (block := file.read(_BLOCK_BYTES)):
            last = block
        if b"\0" not in last and last.endswith(b"\n"):
            return
        file.seek(0)
        repaired = path.with_name(f".{FILE_NAME}.new")
        with repaired.open("wb") as out:
            lines = (line.rpartition(b"\0")[2] for line in file)
            out.writelines(
                one for one in lines if one.startswith(_LINE_START) and one[-1:] == b"\n"
            )
            out.flush()
            os.fsync(out.fileno())
    repaired.replace(path)
