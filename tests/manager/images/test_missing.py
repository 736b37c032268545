"""What the managers say of an image that is nowhere."""

import pytest

from common.errors import NotFoundError, SwarmdError, UnavailableError
from common.images.reference import Reference, parse_reference
from common.protocol.image_messages import IS_NOWHERE
from manager.images.catalog import Catalog
from manager.images.resolver import ImageResolver
from tests.support.fake_clock import FakeClock


@pytest.mark.parametrize(
    "fault",
    [NotFoundError("manifest for web:1 not found"), UnavailableError("cannot reach registry")],
)
async def test_nowhere(fault: SwarmdError) -> None:
    async def ask_registry(_name: Reference, _auth: str) -> tuple[str, bytes]:
        raise fault

    async def ask_node(_node_id: str, _digest: str) -> bytes:
        return b""

    resolver = ImageResolver(Catalog(), dict, ask_registry, ask_node, FakeClock())
    with pytest.raises(type(fault)) as raised:
        await resolver.resolve(parse_reference("reg.example/web:1"), "")
    assert str(raised.value) == f"{fault.message} ({IS_NOWHERE})"
