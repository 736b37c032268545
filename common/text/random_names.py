"""Random names for services and containers that are created without one."""

import random  # noqa: TID251 - only named as a type
from collections.abc import Callable

from common.errors import ConflictError

PLAIN_ATTEMPTS_MAX = 5
ATTEMPTS_MAX = 20

_ADJECTIVES = """
agile amber bold brave bright brisk calm candid clever cosmic crisp eager early fair fleet frosty gentle
golden grand happy hardy humble jolly keen kind lively lucid lucky mellow merry mild modest nimble noble
patient plucky polite proud quick quiet rapid ready serene sharp silver smooth snug solid spry steady stoic
sunny swift tidy tranquil trusty upbeat vivid warm wise witty zesty
"""
_NOUNS = """
acorn anchor aspen badger beacon birch breeze brook canyon cedar comet coral crane delta dune eagle elm ember
falcon fern finch fjord forest fox glacier glade grove harbor hawk hazel heron hill iris island ivy juniper
lagoon lake lark linden lotus lynx maple marten meadow mesa moss oak orchid osprey otter panda pebble pine
plover quartz rain raven reef ridge river robin sparrow spruce stone summit swan tiger tulip valley willow
wren
"""
ADJECTIVES, NOUNS = tuple(_ADJECTIVES.split()), tuple(_NOUNS.split())


def random_name(rng: random.Random) -> str:
    """A random name such as ``brisk_otter``."""
    return f"{rng.choice(ADJECTIVES)}_{rng.choice(NOUNS)}"


def unused_name(rng: random.Random, is_taken: Callable[[str], bool]) -> str:
    """A random unused name; with a number appended once plain names become rare."""
    for attempt in range(ATTEMPTS_MAX):
        name = random_name(rng)
        if attempt >= PLAIN_ATTEMPTS_MAX:
            name = f"{name}{rng.randrange(10**6)}"
        if not is_taken(name):
            return name
    raise ConflictError("could not generate an unused name", hint="give the service a name")
