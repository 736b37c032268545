"""A node's costs per item: containers, networks, ports, volumes and logs beside few and beside many others.

The node is a network namespace with a swarmd of its own, in no swarm. A cost is the processor time of swarmd and of the
userland proxy, also of what they do after the answer.
"""

import asyncio
import contextlib
import io
import itertools
import json
import os
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from common.model.engine_json import NANOSECONDS, rfc3339
from common.system.clock import SystemClock
from integration.bench.engine import Engine
from integration.bench.growth import Growth
from integration.bench.processes import cpu_seconds
from integration.bench.rows import QUICK_VARIABLE
from integration.bench.service import IMAGE, WAITS_FOR_SIGTERM, archive_of_busybox
from integration.support.host import REPOSITORY, Host
from integration.support.links import inside, run
from worker.containers.logs import LogQuery, LogReader
from worker.runtime.bundle import LogOptions

FEW, MANY = 30, 300
QUICK_FEW, QUICK_MANY = 2, 20
SAMPLES, ITEMS, QUICK_ITEMS = 3, 20, 3
LINES, QUICK_LINES = 100_000, 1_000
FIRST_PORT = 20_000
SETTLED_SECONDS = 0.5
"""After which what follows an answer is done, such as a look for stale connections."""
POOL = "base=10.0.0.0/8,size=20"
PROXY = "doorkeeper"
BARE = {
    "create a network": "make a bridge without swarmd",
    "remove a network": "delete a bridge without swarmd",
}
"""What the kernel takes for it alone."""
LISTS = {
    "container": "/containers/json?all=true",
    "network": "/networks",
    "volume": "/volumes",
    "image": "/images/json",
}
Costs = dict[str, Sequence[float]]


def measure() -> Iterator[Growth]:
    """Every kind of item."""
    is_quick = QUICK_VARIABLE in os.environ
    few, many = (QUICK_FEW, QUICK_MANY) if is_quick else (FEW, MANY)
    name = f"swarmd-gw{os.getpid()}"
    host = Host(name, Path("/tmp") / name)
    host.options = ["--log-level", "warn", "--default-address-pool", POOL]
    try:
        host.start()
        with contextlib.closing(Engine(host.socket.removeprefix("unix://"))) as engine:
            node = _Node(host, engine, QUICK_ITEMS if is_quick else ITEMS)
            at_few, at_many = node.costs_with(few), node.costs_with(many)
            node.empty()
    finally:
        host.remove()
    bare = {item: (at_few.pop(name), at_many.pop(name)) for item, name in BARE.items()}
    for item, costs in at_few.items():
        growth = Growth(name=item, few=few, many=many, at_few=costs, at_many=at_many[item])
        if item in bare:
            growth = replace(growth, kernel_at_few=bare[item][0], kernel_at_many=bare[item][1])
        yield growth
    few, many = (QUICK_LINES, QUICK_LINES * 10) if is_quick else (LINES, LINES * 10)
    log_costs = [_log_costs(count) for count in (few, many)]
    yield Growth(
        name="find a line of a log", few=few, many=many, at_few=log_costs[0], at_many=log_costs[1]
    )


def _log_costs(count: int) -> Sequence[float]:
    """Of ``logs --since`` for the last line of a log with a line each second."""

    async def read(path: Path) -> None:
        query = LogQuery(since_ns=(count - 1) * NANOSECONDS)
        reader = LogReader(LogOptions(path=str(path)), query, SystemClock(), has_ended=lambda: True)
        assert [record.data async for record in reader.read()] == [b"line\n"]

    found = []
    with tempfile.TemporaryDirectory(prefix="swarmd-growth-") as directory:
        path = Path(directory) / "log"
        line = '{{"log":"line\\n","stream":"stdout","time":"{}"}}\n'
        with path.open("w") as log:
            log.writelines(line.format(rfc3339(float(number))) for number in range(count))
        for _ in range(SAMPLES):
            before = time.process_time()
            for _ in range(ITEMS):
                asyncio.run(read(path))
            found.append((time.process_time() - before) / ITEMS)
    return found


def archive_of(text: str) -> bytes:
    """The file system of an image that is like no other."""
    held = io.BytesIO()
    with tarfile.open(fileobj=held, mode="w") as archive:
        file = tarfile.TarInfo("name")
        file.size = len(text)
        archive.addfile(file, io.BytesIO(text.encode()))
    return held.getvalue()


class _Node:
    """A node that is filled and measured."""

    def __init__(self, host: Host, engine: Engine, items: int) -> None:
        self._host, self._engine, self._items = host, engine, items
        command = f'CMD ["/bin/sh", "-c", "{WAITS_FOR_SIGTERM}"]'
        engine.import_image(archive_of_busybox(), IMAGE, command)
        self._numbers = itertools.count()
        self._containers: list[str] = []
        self._networks: list[str] = []
        self._volumes: list[str] = []
        self._images: list[str] = []

    def costs_with(self, count: int) -> Costs:
        """Fills the node with so many of each kind; the costs of everything that is done with one more then."""
        while len(self._containers) < count:
            self._containers.append(self._container())
            self._start(self._containers[-1])
            self._networks.append(self._network())
            self._volumes.append(self._volume())
            self._images.append(self._image())
        others = itertools.cycle(self._containers)
        containers: list[str] = []
        networks: list[str] = []
        volumes: list[str] = []
        return {
            "create a container": self._cost(lambda: containers.append(self._container())),
            "start a container with a port": self._each(containers, self._start),
            "inspect a container": self._cost(
                lambda: self._get(f"/containers/{next(others)}/json")
            ),
            "run a program in a container": self._cost(lambda: self._execute(next(others))),
            "list one container": self._cost(lambda: self._list(next(others))),
            "kill a container": self._each(containers, self._kill),
            "remove a container": self._each(containers, self._remove("containers")),
            "create a network": self._cost(lambda: networks.append(self._network())),
            "inspect a network": self._each(networks, lambda one: self._get(f"/networks/{one}")),
            "remove a network": self._each(networks, self._remove("networks")),
            **dict(zip(BARE.values(), self._bare_bridges(), strict=True)),
            "create a volume": self._cost(lambda: volumes.append(self._volume())),
            "remove a volume": self._each(volumes, self._remove("volumes")),
            **{f"list all {kind}s, for each": self._list_all(kind) for kind in LISTS},
        }

    def empty(self) -> None:
        """Removes all that it was filled with."""
        for one in self._containers:
            self._engine.call("DELETE", f"/containers/{one}?force=true")
        for one in self._networks:
            self._engine.call("DELETE", f"/networks/{one}")

    # ------------------------------------------------------------------------------------- costs

    def _list_all(self, kind: str) -> Sequence[float]:
        """Processor time of a list, per item in it."""
        found = self._get(LISTS[kind])
        count = len(found["Volumes"] if kind == "volume" else found)
        assert count >= len(self._containers)
        return [one / count for one in self._cost(lambda: self._get(LISTS[kind]))]

    def _bare_bridges(self) -> Iterator[Sequence[float]]:
        """Processor time for a bridge in the same network namespace: to make it, and to delete it."""
        module = (sys.executable, "-m", "integration.bench.bare_bridges")
        done = run(
            *inside(self._host.name), *module, str(SAMPLES), str(self._items), cwd=REPOSITORY
        )
        return zip(*json.loads(done.stdout), strict=True)

    def _cost(self, do: Callable[[], object]) -> list[float]:
        """Processor time of each of some samples, per item."""
        return self._each(range(SAMPLES * self._items), lambda _: do())

    def _each(self, items: Sequence[Any], do: Callable[[Any], object]) -> list[float]:
        found = []
        size = len(items) // SAMPLES
        for start in range(0, size * SAMPLES, size):
            before = self._processor_seconds()
            for item in items[start : start + size]:
                do(item)
            time.sleep(SETTLED_SECONDS)
            found.append((self._processor_seconds() - before) / size)
        return found

    def _processor_seconds(self) -> float:
        pids = [self._engine.daemon_pid()]
        proxy = self._host.exec_root / f"{PROXY}.pid"
        if proxy.exists():
            pids.append(int(proxy.read_text()))
        return cpu_seconds(pids)

    # ------------------------------------------------------------------------------------- steps

    def _container(self) -> str:
        port = FIRST_PORT + next(self._numbers)
        order = {
            "Image": IMAGE,
            "HostConfig": {"PortBindings": {"80/tcp": [{"HostPort": str(port)}]}},
        }
        return str(self._engine.call("POST", "/containers/create", order)["Id"])

    def _network(self) -> str:
        order = {"Name": f"n{next(self._numbers)}"}
        return str(self._engine.call("POST", "/networks/create", order)["Id"])

    def _volume(self) -> str:
        order = {"Name": f"v{next(self._numbers)}"}
        return str(self._engine.call("POST", "/volumes/create", order)["Name"])

    def _image(self) -> str:
        name = f"image{next(self._numbers)}:1"
        return self._engine.import_image(archive_of(name), name)

    def _start(self, container: str) -> None:
        self._engine.call("POST", f"/containers/{container}/start")

    def _kill(self, container: str) -> None:
        self._engine.call("POST", f"/containers/{container}/kill")
        self._engine.call("POST", f"/containers/{container}/wait")

    def _execute(self, container: str) -> None:
        order = {"Cmd": ["/bin/busybox", "true"]}
        made = self._engine.call("POST", f"/containers/{container}/exec", order)["Id"]
        self._engine.call("POST", f"/exec/{made}/start", {"Detach": True})

    def _list(self, container: str) -> None:
        filters = f"%7B%22id%22%3A%5B%22{container}%22%5D%7D"
        assert len(self._get(f"/containers/json?filters={filters}")) == 1

    def _get(self, path: str) -> Any:
        return self._engine.call("GET", path)

    def _remove(self, kind: str) -> Callable[[str], object]:
        return lambda one: self._engine.call("DELETE", f"/{kind}/{one}")
