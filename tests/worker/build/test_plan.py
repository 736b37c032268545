"""Which stages a target needs, and from what they are made."""

import pytest

from common.errors import InvalidInputError
from common.images.oci import Platform
from worker.build.dockerfile.parser import parse_dockerfile
from worker.build.interfaces import BuildOptions
from worker.build.plan import Plan, plan

HERE = Platform(os="linux", architecture="amd64")
TEXT = b"""ARG version=1
ARG base=box:${version}
FROM --platform=$BUILDPLATFORM ${base} AS tools
RUN make
FROM box AS tests
COPY --from=tools /a /a
FROM box AS docs
FROM scratch AS out
COPY --from=tools /a /a
COPY --from=other:1 /b /b
FROM out
RUN --mount=from=docs,target=/d true
"""


def planned(text: bytes = TEXT, **options: object) -> Plan:
    return plan(parse_dockerfile(text), BuildOptions(**options), HERE, HERE)


TARGETS = {
    "the last stage by default": ("", {"tools", "docs", "out", "stage-4"}),
    "a stage by its name": ("tests", {"tools", "tests"}),
    "whatever case it is written in": ("TOOLS", {"tools"}),
    "a stage by its number": ("2", {"docs"}),
}


@pytest.mark.parametrize("case", TARGETS)
def test_plans_what_the_target_needs(case: str) -> None:
    target, names = TARGETS[case]
    assert names == {one.name for one in planned(target=target).stages}


def test_expands_the_names_of_images() -> None:
    tools = planned().stages[0]
    assert (tools.image, tools.platform) == ("box:1", "linux/amd64")
    tools = planned(args={"version": "2"}).stages[0]
    assert tools.image == "box:2"


def test_a_named_context_comes_before_a_stage() -> None:
    assert "tools" not in {
        one.name for one in planned(target="tests", contexts={"tools": "x:1"}).stages
    }


FAULTS = {
    "an unknown target": (TEXT, "nothing", "target stage 'nothing' could not be found"),
    "an image without a name": (
        b"ARG base\nFROM ${base}\n",
        "",
        "line 2: base name .* should not be blank",
    ),
}


@pytest.mark.parametrize("case", FAULTS)
def test_refuses(case: str) -> None:
    text, target, why = FAULTS[case]
    with pytest.raises(InvalidInputError, match=why):
        planned(text, target=target)
