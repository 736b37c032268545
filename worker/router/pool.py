"""HAProxy's backends and their slots, which are given to services and tasks without a reload. Pure.

A slot keeps its address until it has no connection: HAProxy would reuse one for the next task in that slot. A backend
goes to another service only after that, and after requests that were still retrying have ended.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

GRPC: Final = "g"
"""The suffix of each backend's twin, which has the same tasks and speaks HTTP/2 to them."""
UNUSED: Final = "0.0.0.1:1"
SPARES_MIN: Final = {2: 16, 4: 24, 16: 8, 64: 2, 256: 1}
"""Spare backends by their number of slots. With its twin, a backend takes 23 KiB and each slot 11 KiB."""
USED_PER_SPARE: Final = 4
"""A reload leaves at least one spare for this many backends in use. Fewer spares would mean more reloads."""
QUARANTINE_SECONDS: Final = 30.0
CONNECT_SECONDS: Final = 2
ABORT_DELAY_SECONDS: Final = CONNECT_SECONDS + 0.5
"""An abort sends no response. By then, a request that was still connecting has got another task or a 503."""
_GROWTH: Final = 4


class Upstream(NamedTuple):
    """A port of a service."""

    service_id: str
    port: int
    is_canary: bool = False
    """Canaries with a weight have a backend of their own. In the other one, they keep only their sticky sessions."""

    @property
    def canary(self) -> "Upstream":
        """That of its canaries."""
        return self._replace(is_canary=True)


class PoolExhaustedError(Exception):
    """No spare backend is large enough: that takes a new pool, and a reload."""


@dataclass(slots=True, eq=False)
class Backend:
    """A backend with its twin."""

    name: str
    slots: list[str]
    """``ADDRESS:PORT`` of a task, or ""."""
    draining: set[int] = field(default_factory=set)
    """The slots that get no new requests, but may have connections."""
    abort_at: dict[int, float] = field(default_factory=dict)
    """When to end the requests of the draining slots whose node is down."""
    sticky_only: set[int] = field(default_factory=set)
    """The slots with weight 0, which get only the requests with their task's cookie."""
    owner: Upstream | None = None
    """Its service, or the one that had it last."""
    released_at: float | None = -QUARANTINE_SECONDS
    """None while its service has it."""

    @property
    def twins(self) -> tuple[str, str]:
        """The names of both."""
        return self.name, self.name + GRPC

    def servers(self, number: int) -> tuple[str, str]:
        """The names of a slot in both twins."""
        return f"{self.name}/s{number}", f"{self.name}{GRPC}/s{number}"


class Commands(NamedTuple):
    """For HAProxy's socket, before and after the maps are changed."""

    before: list[str]
    after: list[str]


def size_for(tasks: int) -> int:
    """The slots of a backend for these tasks, with room for an update that starts a task first."""
    size = min((one for one in SPARES_MIN if one > tasks), default=max(SPARES_MIN))
    while size <= tasks:
        size *= _GROWTH
    return size


class Pool:
    """The backends of one HAProxy worker."""

    def __init__(self, targets: Mapping[Upstream, Collection[str]]) -> None:
        self.backends: list[Backend] = []
        self._used: dict[Upstream, Backend] = {}
        self._spares: dict[Backend, None] = {}
        self.draining: dict[Backend, None] = {}
        """The backends with such slots."""
        for upstream, balanced in targets.items():
            canaries = () if upstream.is_canary else targets.get(upstream.canary, ())
            addresses = [*sorted(balanced), *sorted({*canaries}.difference(balanced))]
            backend = self._used[upstream] = self._new(size_for(len(addresses)))
            backend.slots[: len(addresses)] = addresses
            backend.sticky_only.update(range(len(balanced), len(addresses)))
            backend.owner, backend.released_at = upstream, None
        used = Counter(len(backend.slots) for backend in self.backends)
        for size in sorted({*SPARES_MIN, *used}):
            for _ in range(max(SPARES_MIN.get(size, 0), used[size] // USED_PER_SPARE)):
                self._spares[self._new(size)] = None

    def _new(self, size: int) -> Backend:
        self.backends.append(Backend(f"b{len(self.backends)}", [""] * size))
        return self.backends[-1]

    def name_of(self, upstream: Upstream) -> str:
        """The name of its backend; "" if it has none."""
        backend = self._used.get(upstream)
        return "" if backend is None else backend.name

    def backends_of(self, upstreams: Iterable[Upstream]) -> list[Backend]:
        """Those that they have now."""
        return [self._used[one] for one in upstreams if one in self._used]

    def assign(
        self,
        upstream: Upstream,
        balanced: Collection[str],
        now: float,
        out: Commands,
        canaries: Collection[str] = (),
    ) -> None:
        """Gives a service exactly these tasks, in a larger backend if need be.

        ``canaries`` that are not among ``balanced`` get only their sticky sessions.

        Raises:
            PoolExhaustedError: the pool is of no more use.
        """
        backend, targets = self._used.get(upstream), {*balanced, *canaries}
        if backend is None or len({*targets, *backend.slots} - {""}) > len(backend.slots):
            needed = max(len(targets), len(backend.slots) if backend else 0)
            larger = self._take(size_for(needed), now)
            self.release(upstream, now, out)
            backend = self._used[upstream] = larger
            backend.owner, backend.released_at = upstream, None
        places = {target: number for number, target in enumerate(backend.slots) if target}
        free = (number for number, target in enumerate(backend.slots) if not target)
        for target in sorted(targets):
            number = places[target] if target in places else next(free)
            is_ready = target in places and number not in backend.draining
            is_sticky_only = target not in balanced
            if is_sticky_only != (number in backend.sticky_only):
                backend.sticky_only ^= {number}
                # Like a removal, this has to follow the tasks that take over.
                commands = out.after if is_ready and is_sticky_only else out.before
                commands.extend(_weighted(backend, number))
            if target not in places:
                backend.slots[number] = target
                out.before.extend(_addressed(backend, number))
            if not is_ready:
                backend.draining.discard(number)
                backend.abort_at.pop(number, None)
                out.before.extend(_in_state(backend, number, "ready"))
        self._drain(backend, [at for target, at in places.items() if target not in targets], out)

    def release(self, upstream: Upstream, now: float, out: Commands) -> None:
        """The service no longer needs its backend."""
        if (backend := self._used.pop(upstream, None)) is not None:
            self._drain(backend, [at for at, target in enumerate(backend.slots) if target], out)
            backend.released_at = now
            self._spares[backend] = None

    def _take(self, size: int, now: float) -> Backend:
        ready = (
            one
            for one in self._spares
            if len(one.slots) >= size
            and not one.draining
            and one.released_at is not None
            and now - one.released_at >= QUARANTINE_SECONDS
        )
        backend = min(ready, key=lambda one: len(one.slots), default=None)
        if backend is None or len(backend.slots) > size * _GROWTH:
            raise PoolExhaustedError
        del self._spares[backend]
        return backend

    def _drain(self, backend: Backend, numbers: Collection[int], out: Commands) -> None:
        for number in numbers:
            if number not in backend.draining:
                backend.draining.add(number)
                out.after.extend(_in_state(backend, number, "maint"))
        if backend.draining:
            self.draining[backend] = None
        else:
            self.draining.pop(backend, None)

    def note_lost(self, addresses: Collection[str], now: float) -> None:
        """The node of the tasks at these addresses is down."""
        for backend in self.draining if addresses else ():
            for number in backend.draining:
                if backend.slots[number].partition(":")[0] in addresses:
                    backend.abort_at.setdefault(number, now + ABORT_DELAY_SECONDS)

    def abort(self, now: float) -> Iterator[str]:
        """Commands that end the requests to lost tasks, once each is due."""
        for backend in self.draining:
            for number in [number for number, at in backend.abort_at.items() if at <= now]:
                del backend.abort_at[number]
                yield from (f"shutdown sessions server {one}" for one in backend.servers(number))

    def free_slots(self, connections: Mapping[str, tuple[int, int]]) -> list[str]:
        """Frees the draining slots without connections, given those in use and the idle ones of each server.

        Returns the commands that close idle connections, which is done by a change of address.
        """
        found: list[str] = []
        for backend in list(self.draining):
            for number in sorted(backend.draining):
                used, idle = map(
                    sum, zip(*map(connections.__getitem__, backend.servers(number)), strict=True)
                )
                if not used and idle:
                    found += (*_addressed(backend, number, UNUSED), *_addressed(backend, number))
                elif not used:
                    backend.slots[number] = ""
                    backend.draining.remove(number)
                    backend.abort_at.pop(number, None)
                    found += _addressed(backend, number, UNUSED)
            if not backend.draining:
                del self.draining[backend]
        return found


def _addressed(backend: Backend, number: int, target: str = "") -> Iterator[str]:
    address, _, port = (target or backend.slots[number]).partition(":")
    return (f"set server {one} addr {address} port {port}" for one in backend.servers(number))


def _weighted(backend: Backend, number: int) -> Iterator[str]:
    weight = int(number not in backend.sticky_only)
    return (f"set server {one} weight {weight}" for one in backend.servers(number))


def _in_state(backend: Backend, number: int, state: str) -> Iterator[str]:
    return (f"set server {one} state {state}" for one in backend.servers(number))
