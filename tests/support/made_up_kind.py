"""Adds a kind by editing the source of ``manager.store.kinds``, as the store's README describes.

As a program it runs the store with that module, and prints what becomes of the new objects.
"""

import asyncio
import json
import random
import sys
from dataclasses import dataclass, replace
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType

from common.model.meta import Stored

MODULE = "manager.store.kinds"
INDEX = "self.routes_by_host = by_key(Route, lambda route: route.host)"


@dataclass(frozen=True, slots=True, kw_only=True)
class Route(Stored):
    host: str


def edited_kinds(*statements: str, in_union: bool = True) -> ModuleType:
    source = Path(find_spec(MODULE).origin).read_text()
    if in_union:
        source = source.replace('\n)\n"""The declared', '\n    | Route\n)\n"""The declared')
    added = "".join(f"\n        {statement}" for statement in statements)
    module = ModuleType(MODULE)
    module.Route = Route
    exec(source.replace("\n\n\nKINDS:", f"{added}\n\n\nKINDS:"), vars(module))
    return module


async def observe() -> dict[str, object]:
    from manager.data.restores.rolled_back_state import rolled_back_objects  # noqa: PLC0415
    from manager.store.changes import Create, Delete, Update  # noqa: PLC0415
    from manager.store.snapshot import unpack_snapshot  # noqa: PLC0415
    from manager.store.store import memory_store  # noqa: PLC0415
    from tests.support import every_kind  # noqa: PLC0415
    from tests.support.fake_clock import FakeClock  # noqa: PLC0415

    def hosts(compute) -> list[str] | str:
        try:
            state = unpack_snapshot([every_kind.packed(compute())]).state
        except TypeError as error:
            return str(error)
        return [route.host for route in state.routes.values()]

    store, route = memory_store(FakeClock(), random.Random(1)), Route(id="r", host="old")
    await store.propose(every_kind.FIRST[0])
    async with store.watch(Route) as watch:
        await store.propose([Create(object=route), Create(object=Route(id="s", host="gone"))])
        saved = unpack_snapshot(store.snapshot()).state
        await store.propose([Update(object=replace(route, host="new"))])
        await store.propose([Delete(table="route", id="s")])
        watched = [one.new and one.new.host for commit in watch.waiting() for one in commit.changed]
    follower = every_kind.replayed(every_kind.entries_of([[Create(object=route)]])).state
    return {
        "watched": watched,
        "decoded": [*follower.routes],
        "indexed": [len(store.state.routes_by_host.of(host)) for host in ("old", "gone", "new")],
        "indexed after loading": [one.id for one in saved.routes_by_host.of("old")],
        "restore": hosts(lambda: every_kind.restored_from(saved)),
        "rollback": hosts(lambda: rolled_back_objects(saved, store.state, 0.0)),
    }


if __name__ == "__main__":
    declaration = f'self.routes = declare(Route, "route", ACCESS, {sys.argv[1]})'
    sys.modules[MODULE] = edited_kinds(declaration, INDEX)
    json.dump(asyncio.run(observe()), sys.stdout)
