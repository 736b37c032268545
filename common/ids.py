"""Generates object ids (25 characters of base 36, as SwarmKit's) and container ids."""

import random  # noqa: TID251 - only named as a type and for the system's own source
from collections.abc import Callable

IdSource = Callable[[], str]

ID_LENGTH = 25
CONTAINER_ID_LENGTH = 64
_ALPHABET = "0123456789abcdefghijklmnopqrstuvwxyz"
_BITS = 128
_PLACES = tuple(36**power for power in reversed(range(ID_LENGTH)))


def id_source(rng: random.Random) -> IdSource:
    """A function that returns a new object id at each call."""
    return lambda: id_from_number(rng.getrandbits(_BITS))


def id_from_number(number: int) -> str:
    """The object id with the last digits of a number."""
    return "".join([_ALPHABET[number // place % 36] for place in _PLACES])


def container_id_source(rng: random.Random) -> IdSource:
    """A function that returns a new container id (64 hexadecimal digits) at each call."""
    return lambda: f"{rng.getrandbits(256):0{CONTAINER_ID_LENGTH}x}"


def system_random() -> random.Random:
    """The operating system's random number generator."""
    return random.SystemRandom()
