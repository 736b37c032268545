"""Prints log streams to stdout and stderr, with task names for ``service logs``."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.errors import failure
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo_bytes
from cli.swarmctl.output.log_stream import StreamError, frames, split_details

_STDERR = 2
_SERVICE, _NODE, _TASK = (f"com.docker.swarm.{what}.id" for what in ("service", "node", "task"))


def write_log(
    chunks: Iterable[bytes], *, tty: bool, line: Callable[[bytes], bytes] | None = None
) -> None:
    """Prints the response of a logs endpoint; ``line`` formats each line.

    Args:
        chunks: The answer as it comes.
        tty: Whether the containers have a terminal: their output is one stream without frames.
        line: None: lines are shown as they are.

    Raises:
        FailureError: the stream is broken, or swarmd says that reading failed.
    """
    if tty:
        for chunk in chunks:
            echo_bytes(chunk)
        return
    try:
        for channel, data in frames(chunks):
            echo_bytes(line(data) if line else data, err=channel == _STDERR)
    except StreamError as error:
        raise failure(str(error)) from None


class NameStyle(NamedTuple):
    """The flags of ``service logs`` that affect the prefix of lines."""

    timestamps: bool = False
    details: bool = False
    no_resolve: bool = False
    no_task_ids: bool = False
    no_trunc: bool = False
    slot_width: int = 1
    """Digits of the highest slot, so that the lines are aligned."""


class NamedLines:
    """Replaces the details of a log line by the name of its task."""

    def __init__(self, client: Client, style: NameStyle) -> None:
        from cli.swarmctl.output.tasks import SlotNames  # noqa: PLC0415 - not needed for containers

        self._client, self._style = client, style
        self._slots = SlotNames(client)
        self._known: dict[str, str] = {}

    def line(self, data: bytes) -> bytes:
        """One line with its task's name before it."""
        stamp, details, text = split_details(data, timestamps=self._style.timestamps)
        task_id = details.get(_TASK, "")
        if task_id not in self._known:
            self._known[task_id] = "".join(self._name(task_id, details))
        others = ",".join(
            f"{key}={value}"
            for key, value in sorted(details.items())
            if key not in (_SERVICE, _NODE, _TASK)
        )
        before = f"{stamp.decode()} " if self._style.timestamps else ""
        after = f"{others} " if self._style.details else ""
        return f"{before}{self._known[task_id]}    | {after}".encode() + text

    def _name(self, task_id: str, details: Mapping[str, str]) -> Iterator[str]:
        service, node, slot = details.get(_SERVICE, ""), details.get(_NODE, ""), ""
        try:
            slot = self._slots.of(self._client.get(f"/tasks/{task_id}", history="1")) or node
            if not self._style.no_resolve:
                service = self._client.get(f"/services/{service}")["Spec"]["Name"]
                node = self._client.get(f"/nodes/{node}")["Description"]["Hostname"]
        except ApiError:
            pass  # gone meanwhile: the ids still tell it apart
        yield f"{service}.{slot}" if slot else service
        if not self._style.no_task_ids:
            yield f".{formatting.short(task_id, whole=self._style.no_trunc)}"
        yield f"@{node}{' ' * (self._style.slot_width - len(slot))}"
