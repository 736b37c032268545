"""What the tests of the policy share."""

from collections.abc import AsyncIterator

import pytest

from manager.api import services
from tests.support.two_stacks import TwoStacks, two_stacks


@pytest.fixture
async def swarm(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[TwoStacks]:
    """There is no allocator to wait for."""
    monkeypatch.setattr(services, "ALLOCATION_WAIT_SECONDS", 0.0)
    async with two_stacks() as made:
        yield made
