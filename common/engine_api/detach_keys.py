"""The detach keys (``detachKeys``): finds the sequence in a terminal's input. Pure."""

from typing import Final

from common.errors import InvalidInputError

DEFAULT_DETACH_KEYS: Final = "ctrl-p,ctrl-q"
_CONTROL: Final = {
    f"ctrl-{key}": bytes([code]) for code, key in enumerate("@abcdefghijklmnopqrstuvwxyz[\\]^_")
}


def detach_sequence(text: str) -> bytes:
    """The bytes of "ctrl-p,ctrl-q" or "a,b"; "" is Docker's default.

    Raises:
        InvalidInputError: an unknown key.
    """
    keys = []
    for name in (text or DEFAULT_DETACH_KEYS).split(","):
        if len(name) == 1 and name.isascii():
            keys.append(name.encode())
        elif (key := _CONTROL.get(name)) is not None:
            keys.append(key)
        else:
            raise InvalidInputError(
                f"Invalid escape keys ({text}) provided",
                hint="use a sequence such as ctrl-p,ctrl-q",
            )
    return b"".join(keys)


class DetachKeys:
    """Searches input for the key sequence; holds back a possible start of it."""

    def __init__(self, sequence: bytes) -> None:
        self.sequence, self._matched = sequence, 0

    def take(self, data: bytes) -> tuple[bytes, bool]:
        """The input for the process, and whether the sequence was typed; input after it is dropped."""
        passed = bytearray()
        for byte in data:
            if byte == self.sequence[self._matched]:
                self._matched += 1
                if self._matched == len(self.sequence):
                    self._matched = 0
                    return bytes(passed), True
                continue
            self._give_back(passed)
            if byte == self.sequence[0] and len(self.sequence) > 1:
                self._matched = 1
            else:
                passed.append(byte)
        return bytes(passed), False

    def rest(self) -> bytes:
        """The input still held back, at the end."""
        buffered = bytearray()
        self._give_back(buffered)
        return bytes(buffered)

    def _give_back(self, passed: bytearray) -> None:
        passed += self.sequence[: self._matched]
        self._matched = 0
