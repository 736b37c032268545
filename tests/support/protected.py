"""Protects a stack of a simulated swarm."""

from dataclasses import replace

from common.model.protection import Protection
from common.model.stack import STACK_LABEL, Stack
from manager.store.changes import Create, Update

SHOP = {STACK_LABEL: "shop"}
DEFAULT = Protection()


async def protect(world, name="shop", protection=DEFAULT):
    """Without the checks of the API. None ends the protection."""
    stack = world.state.stacks.get(name)
    changed = replace(stack or Stack(id=name), protection=protection)
    await world.store.propose([Update(object=changed) if stack else Create(object=changed)])
    await world.clock.advance(1)
