"""The progress of a build as BuildKit's clients show it: vertexes, their states and their output."""

import asyncio
import re
from collections import deque
from collections.abc import AsyncIterator, Sequence
from typing import Final

from common.system.clock import Clock
from worker.api.build_progress import internal_step
from worker.api.buildkit import messages_pb2 as pb
from worker.build.interfaces import Step

MESSAGES_MAX: Final = 4096
"""That wait for a client that reads slowly; older output is left out then, states never."""
WORKING: Final = ("FROM", "RUN", "COPY", "ADD", "WORKDIR")
"""Instructions that make files; the others change the config, and BuildKit shows none of them."""
_NAME: Final = re.compile(r"\[(?:(\S+) )?\d+/\d+\] (.*)", re.DOTALL)
_CLIPPED: Final = b"\n[output clipped: the client reads too slowly]\n"


class BuildStatus:
    """Implements ``worker.build.interfaces.Progress`` for one client, which reads ``messages``."""

    def __init__(self, clock: Clock, dockerfile: str, *, shows_warnings: bool = True) -> None:
        """``shows_warnings``: whether the client knows warnings; the others get them as the output of a step."""
        self._clock, self._dockerfile, self._shows_warnings = clock, dockerfile, shows_warnings
        self._started: dict[str, float] = {}
        self._names: dict[str, str] = {}
        """Of the steps that are shown."""
        self._messages: deque[pb.Status] = deque()
        self._changed = asyncio.Event()
        self._is_over = False

    async def messages(self) -> AsyncIterator[pb.Status]:
        """What happens, until ``close``."""
        while True:
            while self._messages:
                yield self._messages.popleft()
            if self._is_over:
                return
            self._changed.clear()
            await self._changed.wait()

    def close(self) -> None:
        """Ends the messages after those that wait."""
        self._is_over = True
        self._changed.set()

    # ------------------------------------------------------------------------- the builder's

    def planned(self, steps: Sequence[Step]) -> None:
        """All steps, so that the client knows how many there are."""
        self._names = shown_names(steps)
        shown = [self._vertex(step) for step in steps if step.id in self._names]
        self._tell(pb.Status(vertexes=shown))

    def started(self, step: Step) -> None:
        """A step begins."""
        if not self._is_shown(step):
            return
        self._started.setdefault(step.id, self._clock.now())
        self._tell(pb.Status(vertexes=[self._vertex(step)]))

    def output(self, step: Step, stream: int, data: bytes) -> None:
        """Output of the step's command."""
        if len(self._messages) > MESSAGES_MAX:
            return
        text = _CLIPPED if len(self._messages) == MESSAGES_MAX else data
        log = pb.VertexLog(
            vertex=step.id, timestamp=time_of(self._clock.now()), stream=stream, text=text
        )
        self._tell(pb.Status(logs=[log]))

    def transferred(self, step: Step, what: str, current: int, total: int) -> None:
        """How much of something is there."""
        if len(self._messages) >= MESSAGES_MAX and current != total:
            return
        now = time_of(self._clock.now())
        self._started.setdefault(what, self._clock.now())
        state = pb.VertexStatus(
            id=what,
            vertex=step.id,
            current=current,
            total=total,
            timestamp=now,
            started=time_of(self._started[what]),
            completed=now if total and current >= total else None,
        )
        self._tell(pb.Status(statuses=[state]))

    def ended(self, step: Step, *, image_id: str = "", is_cached: bool = False) -> None:  # noqa: ARG002
        """A step is done."""
        if not self._is_shown(step):
            return
        self._started.setdefault(step.id, self._clock.now())
        self._tell(pb.Status(vertexes=[self._vertex(step, is_over=True, is_cached=is_cached)]))

    def failed(self, step: Step, reason: str) -> None:
        """A step failed."""
        self._started.setdefault(step.id, self._clock.now())
        self._tell(pb.Status(vertexes=[self._vertex(step, is_over=True, error=reason)]))

    def warned(self, message: str, line: int = 0) -> None:
        """A warning. It has a step of its own, because bake shows no summary of warnings."""
        step = internal_step("[internal] check the build")
        self.started(step)
        text = message.removeprefix("[Warning] ").encode("utf-8", "replace")
        if self._shows_warnings:
            place = pb.Position(line=line)
            warning = pb.VertexWarning(
                vertex=step.id,
                level=1,
                short=text,
                info=pb.SourceInfo(filename=self._dockerfile),
                ranges=[pb.Range(start=place, end=place)] if line else [],
            )
            self._tell(pb.Status(warnings=[warning]))
        else:
            self.output(step, 2, b"WARNING: " + text + b"\n")
        self.ended(step)

    def _is_shown(self, step: Step) -> bool:
        return not step.number or step.id in self._names

    def _tell(self, message: pb.Status) -> None:
        self._messages.append(message)
        self._changed.set()

    def _vertex(
        self, step: Step, *, is_over: bool = False, is_cached: bool = False, error: str = ""
    ) -> pb.Vertex:
        started = self._started.get(step.id)
        return pb.Vertex(
            digest=step.id,
            inputs=step.needs,
            name=self._names.get(step.id, step.name),
            cached=is_cached,
            started=None if started is None else time_of(started),
            completed=time_of(self._clock.now()) if is_over else None,
            error=error,
        )


def shown_names(steps: Sequence[Step]) -> dict[str, str]:
    """The names of the steps that BuildKit shows, numbered without the others: "[build 2/3] RUN make". Pure."""
    stages: dict[str, list[tuple[str, str]]] = {}
    for step in steps:
        match = _NAME.fullmatch(step.name)
        if match and match[2].split(maxsplit=1)[0].upper() in WORKING:
            stages.setdefault(match[1] or "", []).append((step.id, match[2]))
    return {
        step_id: f"[{stage + ' ' if stage else ''}{number}/{len(found)}] {text}"
        for stage, found in stages.items()
        for number, (step_id, text) in enumerate(found, start=1)
    }


def time_of(seconds: float) -> pb.Time:
    """A moment, in seconds since 1970."""
    whole = int(seconds)
    return pb.Time(seconds=whole, nanos=int((seconds - whole) * 1e9))
