"""Tells a client how its build goes on: as Docker's classic builder writes it, or as steps for a display.

```
 Builder ── started, output, ended … ──▶ ClassicText ─▶ {"stream": "Step 2/5 : RUN make"}     docker, compose, docker-py
                                     └─▶ StepEvents  ─▶ {"build": {"output": 2, "text": "…"}}  swarmctl
```
"""

import codecs
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from common.errors import SwarmdError
from common.images.oci import digest_of
from worker.api.progress import ProgressLines
from worker.build.interfaces import BuildFailedError, Step
from worker.images.progress import Message, moved

SHORT: Final = 12
"""Characters of an id, as Docker shows it."""
BUFFERED_CHARACTERS_MAX: Final = 4 * 1024 * 1024
"""Output of steps that an earlier one keeps from being shown."""
_CLIPPED: Final = "\n[output clipped: earlier steps took too long]\n"


class _Decoder:
    """Output of commands as text; a character may come in two pieces."""

    def __init__(self) -> None:
        self._decoders: dict[tuple[str, int], codecs.IncrementalDecoder] = {}

    def text(self, step: Step, stream: int, data: bytes) -> str:
        key = step.id, stream
        if key not in self._decoders:
            self._decoders[key] = codecs.getincrementaldecoder("utf-8")("replace")
        return self._decoders[key].decode(data)


@dataclass(slots=True)
class _Shown:
    """What of a step is shown, or will be."""

    has_title: bool = False
    is_running: bool = False
    is_over: bool = False
    buffered: list[Message] = field(default_factory=list)


class ClassicText:
    """Writes the text of Docker's classic builder. Steps run side by side, and are shown in the order of the file."""

    def __init__(self, lines: ProgressLines) -> None:
        self._lines, self._decoder = lines, _Decoder()
        self._steps: dict[int, _Shown] = {}
        self._turn = 1
        """The step that is shown as it goes on; later ones are held back."""
        self._buffered_characters = 0

    def planned(self, steps: Sequence[Step]) -> None:
        """All steps."""
        self._steps = {step.number: _Shown() for step in steps}

    def started(self, step: Step) -> None:
        """Shows its title."""
        self._shown(step)

    def output(self, step: Step, stream: int, data: bytes) -> None:
        """Shows the output, whatever stream it is of."""
        self._runs(step)
        self._say(step, self._decoder.text(step, stream, data))

    def transferred(self, step: Step, what: str, current: int, total: int) -> None:
        """Shows a progress bar."""
        self._shown(step)
        if step.number <= self._turn:
            name, _, status = what.partition(" ")
            self._lines.tell(moved(status or "Downloading", name, current, total))

    def ended(self, step: Step, *, image_id: str = "", is_cached: bool = False) -> None:
        """Shows its result, and then what was held back of the next steps."""
        if is_cached:
            self._say(step, " ---> Using cache\n")
        elif step.instruction.startswith("RUN"):
            self._runs(step)
            self._say(step, f" ---> Removed intermediate container {_container(step)}\n")
        if image_id:
            self._say(step, f" ---> {image_id.removeprefix('sha256:')[:SHORT]}\n")
        self._shown(step).is_over = True
        self._go_on()

    def failed(self, step: Step, reason: str) -> None:  # noqa: ARG002 - the error says it
        """Shows what was held back of it: nothing that comes before it will end."""
        self._release(self._shown(step))

    def warned(self, message: str, line: int = 0) -> None:
        """Shows a warning."""
        place = f" (line {line})" if line else ""
        self._lines.tell({"stream": f"[Warning] {message.removeprefix('[Warning] ')}{place}\n"})

    def _shown(self, step: Step) -> _Shown:
        """The step, whose title comes before anything else of it."""
        shown = self._steps.setdefault(step.number, _Shown())
        if not shown.has_title:
            shown.has_title = True
            self._say(step, f"Step {step.number}/{step.count} : {step.instruction}\n")
        return shown

    def _runs(self, step: Step) -> None:
        shown = self._shown(step)
        if not shown.is_running:
            shown.is_running = True
            self._say(step, f" ---> Running in {_container(step)}\n")

    def _say(self, step: Step, text: str) -> None:
        shown = self._shown(step)
        if step.number <= self._turn:
            self._lines.tell_output(text, _stream)
        elif self._buffered_characters <= BUFFERED_CHARACTERS_MAX:
            self._buffered_characters += len(text)
            is_clipped = self._buffered_characters > BUFFERED_CHARACTERS_MAX
            shown.buffered.append(_stream(_CLIPPED if is_clipped else text))

    def _go_on(self) -> None:
        while self._turn in self._steps and self._steps[self._turn].is_over:
            self._turn += 1
            if self._turn in self._steps:
                self._release(self._steps[self._turn])

    def _release(self, shown: _Shown) -> None:
        for message in shown.buffered:
            self._buffered_characters -= len(message["stream"])
            self._lines.tell(message)
        shown.buffered.clear()


def _stream(text: str) -> Message:
    return {"stream": text}


def _container(step: Step) -> str:
    """An id for the container of a step: it is gone before a client could ask for it."""
    return step.id.removeprefix("sha256:")[:SHORT]


class StepEvents:
    """Tells of steps by their numbers, as they go on, for ``swarmctl build``."""

    def __init__(self, lines: ProgressLines) -> None:
        self._lines, self._decoder = lines, _Decoder()

    def planned(self, steps: Sequence[Step]) -> None:
        """All steps."""
        shown = [
            {
                "number": step.number,
                "name": step.name,
                "line": step.first_line,
                "end": step.last_line,
            }
            for step in steps
        ]
        self._tell(steps=shown)

    def started(self, step: Step) -> None:
        """A step begins."""
        self._tell(started=step.number)

    def output(self, step: Step, stream: int, data: bytes) -> None:
        """Output of the step's command."""
        self._lines.tell_output(
            self._decoder.text(step, stream, data),
            lambda text: {"build": {"output": step.number, "text": text}},
        )

    def transferred(self, step: Step, what: str, current: int, total: int) -> None:
        """How much of something is there."""
        detail = {"current": current, "total": total}
        status = {"id": f"{step.number}", "status": what, "progressDetail": detail}
        self._lines.tell({"build": {"transferred": step.number}, **status})

    def ended(self, step: Step, *, image_id: str = "", is_cached: bool = False) -> None:  # noqa: ARG002
        """A step is done."""
        self._tell(ended=step.number, cached=is_cached)

    def failed(self, step: Step, reason: str) -> None:
        """A step failed."""
        self._tell(failed=step.number, reason=reason)

    def warned(self, message: str, line: int = 0) -> None:
        """A warning."""
        self._tell(warning=message, line=line)

    def _tell(self, **event: Any) -> None:  # noqa: ANN401 - JSON
        self._lines.tell({"build": event})


def internal_step(name: str, key: str = "") -> Step:
    """A step that is not in the Dockerfile; ``key`` tells apart steps of the same name."""
    return Step(
        id=digest_of(f"{name} {key}".encode()), name=name, instruction=name, number=0, count=0
    )


def build_failure(error: SwarmdError) -> Message:
    """The message for a build's error, in the words of Docker's classic builder."""
    text, code, line = str(error), 0, 0
    if isinstance(error, BuildFailedError):
        code, line = error.exit_code, error.line
        if error.command:
            text = f"The command '{error.command}' returned a non-zero code: {code}"
    detail = {"message": text} | ({"code": code} if code else {}) | ({"line": line} if line else {})
    return {"errorDetail": detail, "error": text}
