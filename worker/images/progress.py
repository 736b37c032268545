"""Progress messages of pulls and pushes, in Docker's format."""

from collections.abc import Callable
from typing import Any, Final

Message = dict[str, Any]
ProgressCallback = Callable[[Message], None]
_SHORT: Final = 12
_UNITS: Final = ("B", "kB", "MB", "GB", "TB")
_THOUSAND: Final = 1000.0
_BAR_WIDTH: Final = 50


def no_progress(_message: Message) -> None:
    """The callback of callers that show no progress."""


def layer_id(digest: str) -> str:
    """The short id of a layer, for messages."""
    return digest.partition(":")[2][:_SHORT]


def status(text: str, about: str = "") -> Message:
    """A status message; ``about`` is a tag or a layer."""
    return {"status": text, "id": about} if about else {"status": text}


def started(text: str, layer: str) -> Message:
    """A message about a layer, without a progress bar."""
    return {"status": text, "progressDetail": {}, "id": layer}


def moved(text: str, layer: str, current: int, total: int) -> Message:
    """A message about a layer, with a progress bar."""
    return {
        "status": text,
        "progressDetail": {"current": current, "total": total},
        "progress": _bar(current, total),
        "id": layer,
    }


class PullSummary:
    """What a pull does, in one line: "pulling from m1, w2: 2 of 5 layers, 145MB"."""

    def __init__(self, origin: Callable[[], str], tell: Callable[[str], None]) -> None:
        """``origin`` gives the places that the layers come from so far; ``tell`` gets each new line."""
        self._origin, self._tell = origin, tell
        self._bytes: dict[str, int] = {}
        """What has come of each layer that was not here."""
        self._extracted: dict[str, int] = {}
        """How much is extracted of each layer that is downloaded and not yet complete."""
        self._complete: set[str] = set()

    def take(self, message: Message) -> None:
        """Takes a progress message of the pull."""
        layer = message.get("id", "")
        match message["status"]:
            case "Pulling fs layer":
                self._bytes[layer] = 0
            case "Downloading":
                self._bytes[layer] = message["progressDetail"]["current"]
            case "Download complete":
                self._extracted[layer] = 0
                return
            case "Extracting" if layer in self._extracted:
                self._extracted[layer] = message["progressDetail"]["current"]
            case "Pull complete":
                self._complete.add(layer)
                self._extracted.pop(layer, None)
            case _:
                return
        origin = self._origin()
        place = f" from {origin}" if origin else ""
        layers = f"{len(self._complete)} of {len(self._bytes)} layers"
        extracted = sum(self._extracted.values())
        rest = f", extracting {size_text(extracted)}" if extracted else ""
        self._tell(f"pulling{place}: {layers}, {size_text(sum(self._bytes.values()))}{rest}")


def _bar(current: int, total: int) -> str:
    part = min(_BAR_WIDTH, _BAR_WIDTH * current // total) if total else _BAR_WIDTH
    line = ("=" * part + ">")[:_BAR_WIDTH].ljust(_BAR_WIDTH)
    return f"[{line}]  {size_text(current)}/{size_text(total)}"


def size_text(count: float) -> str:
    """A number of bytes as people write it: "1.2GB"."""
    for unit in _UNITS[:-1]:
        if count < _THOUSAND:
            return f"{count:.4g}{unit}"
        count /= _THOUSAND
    return f"{count:.4g}{_UNITS[-1]}"
