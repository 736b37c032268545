"""What the tests of credentials share."""

import pytest

from tests.support.api_port import open_port


@pytest.fixture
async def port(tmp_path):
    async with open_port(tmp_path) as made:
        yield made
