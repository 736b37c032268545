"""Orders services by their references to each other, without recursion: chains can be long. Pure."""

from collections.abc import Callable, Iterable, Iterator


class CycleError(Exception):
    """Services refer to each other; ``names`` ends with its first item."""

    def __init__(self, names: list[str]) -> None:
        super().__init__(" -> ".join(names))
        self.names = names


def depth_first(names: Iterable[str], refers_to: Callable[[str], Iterable[str]]) -> list[str]:
    """The names and all that they refer to, each after its references, otherwise in the given order.

    Raises:
        CycleError: there is no such order.
    """
    done: dict[str, None] = {}
    for first in names:
        chain: dict[str, Iterator[str]] = {} if first in done else {first: iter(refers_to(first))}
        while chain:
            name = next(reversed(chain))
            other = next(chain[name], None)
            if other is None:
                chain.popitem()
                done[name] = None
            elif other in chain:
                raise CycleError([*list(chain)[list(chain).index(other) :], other])
            elif other not in done:
                chain[other] = iter(refers_to(other))
    return list(done)


def reachable(names: Iterable[str], refers_to: Callable[[str], Iterable[str]]) -> set[str]:
    """The names and all that they refer to, directly or not."""
    queue = list(names)
    found = set(queue)
    while queue:
        new = set(refers_to(queue.pop())) - found
        found |= new
        queue += new
    return found
