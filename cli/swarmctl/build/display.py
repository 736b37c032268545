"""Shows how a build goes on: on a terminal the running steps side by side, elsewhere plain lines.

```
 [+] Building 12.4s (9/14)                       finished steps are folded into this line
  => [build 4/6] RUN make                  8.1s  each running one shows its last lines
     cc -c parse.c
     cc -c solve.c
  => [web 2/3] RUN npm ci                  6.0s
     added 311 packages
```
"""

import threading
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Protocol, TextIO

from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import cut, width
from cli.swarmctl.output.live import LiveLines, room
from common.system.stopwatch import Stopwatch
from common.text.plain_text import one_line, plain

LINES_KEPT: Final = 200
"""Of a step's output, which are shown if it fails."""
LINES_SHOWN_MAX: Final = 6
"""Of each running step."""
REDRAW_SECONDS: Final = 0.1
TICK_SECONDS: Final = 0.5
"""Between two pictures while nothing happens but time."""
PARTIAL_LINE_MAX: Final = 4096


@dataclass(slots=True)
class Step:
    """A step as it is shown."""

    number: int
    name: str
    first_line: int = 0
    last_line: int = 0
    began: float = 0.0
    ended: float | None = None
    is_running: bool = False
    is_cached: bool = False
    reason: str = ""
    """Why it failed."""
    transfer: str = ""
    """How much of a download is there."""
    lines: deque[str] = field(default_factory=lambda: deque(maxlen=LINES_KEPT))
    partial: str = ""

    def write(self, text: str) -> list[str]:
        """Takes output; gives the lines that it completes."""
        *whole, self.partial = (self.partial + text).split("\n")
        if len(self.partial) > PARTIAL_LINE_MAX:
            whole, self.partial = [*whole, self.partial], ""
        shown = [plain(line.rstrip("\r").rpartition("\r")[2]) for line in whole]
        self.lines.extend(shown)
        return shown


class Steps:
    """The steps of a build."""

    def __init__(self) -> None:
        self.all: dict[int, Step] = {}
        self.warnings: list[str] = []
        self.sent_bytes = 0
        """Of the files, before there are steps."""

    def take(self, event: Mapping[str, Any], at: float) -> tuple[Step | None, list[str]]:
        """Follows an event; gives the step that it is about, and lines of output that it has completed."""
        match event:
            case {"steps": list(steps)}:
                for one in steps:
                    number = int(one["number"])
                    self.all[number] = Step(
                        number, plain(one["name"]), int(one.get("line", 0)), int(one.get("end", 0))
                    )
                return None, []
            case {"started": number}:
                return self._begin(number, at), []
            case {"output": number, "text": str(text)}:
                step = self._begin(number, at)
                return step, step.write(text)
            case {"ended": number}:
                step = self._begin(number, at)
                step.is_running, step.ended = False, at
                step.is_cached = bool(event.get("cached"))
                return step, step.write("\n") if step.partial else []
            case {"failed": number}:
                step = self._begin(number, at)
                step.is_running, step.ended, step.reason = False, at, str(event.get("reason"))
                return step, step.write("\n") if step.partial else []
            case {"warning": str(text)}:
                place = f" (line {event['line']})" if event.get("line") else ""
                self.warnings.append(f"{plain(text)}{place}")
            case _:  # of a later release
                pass
        return None, []

    def transferred(self, number: int, status: str, detail: Mapping[str, Any], at: float) -> None:
        """Follows a download."""
        current, total = int(detail.get("current") or 0), int(detail.get("total") or 0)
        whole = f"/{formatting.size(total, 3)}" if total else ""
        self._begin(number, at).transfer = f"{plain(status)} {formatting.size(current, 3)}{whole}"

    def _begin(self, number: int, at: float) -> Step:
        step = self.all.setdefault(int(number), Step(int(number), f"step {number}"))
        if not step.is_running and step.ended is None:
            step.is_running, step.began = True, at
        return step

    def picture(self, rows: int, columns: int, elapsed: float, at: float) -> list[str]:
        """The lines of the display: finished steps are counted, running ones share the room."""
        if not self.all:
            return [f"[+] Sending files: {formatting.size(self.sent_bytes, 3)}"]
        running = [step for step in self.all.values() if step.is_running]
        done = sum(step.ended is not None for step in self.all.values())
        cached = sum(step.is_cached for step in self.all.values())
        folded = f", {cached} cached" if cached else ""
        lines = [f"[+] Building {elapsed:.1f}s ({done}/{len(self.all)}{folded})"]
        shown = running[: max(1, rows - 1)]
        each = min(LINES_SHOWN_MAX, (rows - 1) // len(shown) - 1) if shown else 0
        for step in shown:
            seconds = f"{at - step.began:.1f}s"
            name = cut(one_line(f" => {step.name}"), columns - len(seconds) - 1)
            lines.append(name + seconds.rjust(columns - width(name)))
            tail = (
                [*step.lines, *([plain(step.partial)] if step.partial else [])][-each:]
                if each > 0
                else []
            )
            lines += [
                f"    {line}"
                for line in tail or ([step.transfer] if step.transfer and each > 0 else [])
            ]
        return lines


class Display(Protocol):
    """Shows a build."""

    steps: Steps

    def show(self, message: Mapping[str, Any]) -> None:
        """Shows a message of swarmd."""
        ...

    def close(self) -> None:
        """Leaves the last picture."""
        ...


class Quiet:
    """Shows nothing, but knows the steps."""

    def __init__(self, stopwatch: Stopwatch | None = None) -> None:
        self.steps, self._stopwatch = Steps(), stopwatch or Stopwatch()

    def show(self, message: Mapping[str, Any]) -> None:
        """Follows a message."""
        follow(self.steps, message, self._stopwatch.read())

    def close(self) -> None:
        """Does nothing."""


def follow(steps: Steps, message: Mapping[str, Any], at: float) -> tuple[Step | None, list[str]]:
    """Follows a message of swarmd, as ``Steps.take``."""
    event = message.get("build")
    if not isinstance(event, dict):
        return None, []
    if "transferred" in event:
        detail = message.get("progressDetail") or {}
        steps.transferred(event["transferred"], str(message.get("status")), detail, at)
        return None, []
    return steps.take(event, at)


class PlainLines:
    """One line for each event, with the number of its step: for logs."""

    def __init__(self, out: TextIO, stopwatch: Stopwatch | None = None) -> None:
        self.steps, self._out = Steps(), out
        self._stopwatch, self._named = stopwatch or Stopwatch(), set[int]()

    def show(self, message: Mapping[str, Any]) -> None:
        """Prints what is new."""
        at = self._stopwatch.read()
        step, lines = follow(self.steps, message, at)
        if step is None:
            return
        texts = [f"{at - step.began:.3f} {line}" for line in lines]
        if step.number not in self._named:
            self._named.add(step.number)
            texts.insert(0, step.name)
        if step.reason:
            texts.append(f"ERROR: {plain(step.reason)}")
        elif step.is_cached:
            texts.append("CACHED")
        elif step.ended is not None:
            texts.append(f"DONE {step.ended - step.began:.1f}s")
        self._out.writelines(f"#{step.number} {text}\n" for text in texts)
        self._out.flush()

    def close(self) -> None:
        """Prints the warnings."""
        self._out.writelines(f"WARNING: {text}\n" for text in self.steps.warnings)


class Screen:
    """Redraws a picture of the running steps in place, also while they are silent."""

    def __init__(self, out: TextIO, stopwatch: Stopwatch | None = None) -> None:
        self.steps, self._out, self._live = Steps(), out, LiveLines(out, force=True)
        self._stopwatch = stopwatch or Stopwatch()
        self._began, self._drawn_at = self._stopwatch.read(), 0.0
        self._lock, self._is_over = threading.Lock(), threading.Event()
        self._ticking = threading.Thread(target=self._tick, name="build display", daemon=True)
        self._ticking.start()

    def show(self, message: Mapping[str, Any]) -> None:
        """Follows a message, and draws if the last picture is old enough."""
        at = self._stopwatch.read()
        with self._lock:
            follow(self.steps, message, at)
            if at - self._drawn_at >= REDRAW_SECONDS:
                self._draw(at)

    def _tick(self) -> None:
        while not self._is_over.wait(TICK_SECONDS):
            with self._lock:
                self._draw(self._stopwatch.read())

    def close(self) -> None:
        """Draws the end, and the warnings below it."""
        self._is_over.set()
        self._ticking.join()
        self._draw(self._stopwatch.read())
        self._live.close()
        self._out.writelines(f"WARNING: {text}\n" for text in self.steps.warnings)
        self._out.flush()

    def _draw(self, at: float) -> None:
        self._drawn_at = at
        self._live.draw(self.steps.picture(*room(self._out), at - self._began, at))


def excerpt(dockerfile: str, name: str, first: int, last: int) -> Iterable[str]:
    """The lines of a Dockerfile around a fault, with its name."""
    lines: Sequence[str] = dockerfile.splitlines()
    if not 0 < first <= len(lines):
        return
    last = max(first, last)
    yield f"{name}:{first}"
    yield "-" * 20
    for number in range(max(1, first - 2), min(len(lines), last + 2) + 1):
        mark = ">>>" if first <= number <= last else "   "
        yield f"{number:4} | {mark} {plain(lines[number - 1])}".rstrip()
    yield "-" * 20
