"""Results of builds that other builds use."""

import pytest

from common.errors import ConflictError, NotImplementedHereError
from worker.api.buildkit import messages_pb2 as pb
from worker.api.buildkit.targets import SharedResult, definition_of, ref_of


def test_a_definition_names_its_build():
    assert ref_of(definition_of("abc")) == "abc"


@pytest.mark.parametrize("operations", [[], [b"\xff", b""], [b"", b""], [b""] * 3])
def test_other_definitions_are_refused(operations):
    with pytest.raises(NotImplementedHereError, match="LLB is not available"):
        ref_of(pb.Definition(operations=operations))


async def test_layers_stay_until_the_last_user_has_ended():
    result, released = SharedResult(), []
    result.layer_pins.callback(released.append, "layers")

    async with result.used():
        async with result.used():
            pass
        assert released == []

    assert released == ["layers"]


async def test_a_dependent_build_fails_with_its_input():
    result = SharedResult()
    result.finish(None)

    with pytest.raises(ConflictError, match="the build of the context base failed"):
        await result.image("base")
