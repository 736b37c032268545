"""Decides which stages a target needs, and what they stand on. Pure."""

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final

from common.errors import InvalidInputError
from common.images.oci import Platform, parse_platform
from worker.build.dockerfile.instructions import Copy, Dockerfile, Run, Stage
from worker.build.dockerfile.statements import DockerfileError
from worker.build.dockerfile.words import Budget, expand
from worker.build.interfaces import BuildOptions

SCRATCH: Final = "scratch"
_NUMBER_DIGITS_MAX: Final = 9


class StageNames:
    """Finds the stages of a Dockerfile by name or number."""

    def __init__(self, dockerfile: Dockerfile) -> None:
        self._count = len(dockerfile.stages)
        self._numbers: dict[str, list[int]] = {}
        for number, stage in enumerate(dockerfile.stages):
            self._numbers.setdefault(stage.name, []).append(number)

    def find(self, name: str, *, before: int | None = None) -> int | None:
        """The stage's number, among all or those before one; of several with a name the last."""
        end = self._count if before is None else before
        numbers = self._numbers.get(name.lower(), [])
        if place := bisect_left(numbers, end):
            return numbers[place - 1]
        is_number = name.isdecimal() and len(name) <= _NUMBER_DIGITS_MAX
        return int(name) if is_number and int(name) < end else None


@dataclass(frozen=True, slots=True, kw_only=True)
class StagePlan:
    """A stage that is to be built."""

    number: int
    stage: Stage
    image: str
    """What it is made from, expanded: an image, a named context or "scratch"; "" is the stage ``parent``."""
    parent: int = -1
    platform: str = ""
    needs: frozenset[int] = frozenset()
    """Stages whose files it copies or mounts, and its parent."""

    @property
    def name(self) -> str:
        """As progress and errors call it."""
        return self.stage.name or f"stage-{self.number}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The stages that a target needs, in the order of the file."""

    stages: tuple[StagePlan, ...]
    target: int
    global_args: Mapping[str, str]
    """What ARG has said before the first FROM, and the platforms."""
    names: StageNames
    platform: Platform
    """The target platform."""
    budget: Budget
    """What the stages may still expand to."""


def plan(dockerfile: Dockerfile, options: BuildOptions, own: Platform, wanted: Platform) -> Plan:
    """Chooses the stages.

    Raises:
        InvalidInputError: there is no such target, or a FROM says nothing.
    """
    if not dockerfile.stages:
        raise InvalidInputError("the Dockerfile has no FROM instruction")
    names, budget = StageNames(dockerfile), Budget()
    target = _target(dockerfile, names, options.target)
    fixed = platform_args(own, wanted, dockerfile.stages[target].name or options.target)
    known = _global_args(dockerfile, options, fixed, budget)
    plans = [
        _stage_plan(dockerfile, number, known, options, names, budget)
        for number in range(target + 1)
    ]
    needed, waiting = set[int](), [target]
    while waiting:
        number = waiting.pop()
        if number not in needed:
            needed.add(number)
            waiting += plans[number].needs
    return Plan(
        stages=tuple(one for one in plans if one.number in needed),
        target=target,
        global_args=known,
        names=names,
        platform=wanted,
        budget=budget,
    )


def _target(dockerfile: Dockerfile, stages: StageNames, wanted: str) -> int:
    if not wanted:
        return len(dockerfile.stages) - 1
    number = stages.find(wanted)
    if number is None:
        names = ", ".join(stage.name for stage in dockerfile.stages if stage.name)
        raise InvalidInputError(
            f"target stage {wanted!r} could not be found",
            hint=f"available stages: {names}" if names else None,
        )
    return number


def platform_of(text: str, default: Platform) -> Platform:
    """The platform of a ``--platform``, with the variant that containerd's normal form has; "" is the default.

    Raises:
        InvalidInputError: it is malformed.
    """
    if not text:
        return default
    found = parse_platform(text, default)
    variant = f"v{found.variant}" if found.variant.isdecimal() else found.variant
    match found.architecture, variant:
        case "arm64", "v8":
            return replace(found, variant="")
        case "amd64", "v1":
            return replace(found, variant="")
        case ("arm", "") | ("armhf", _):
            return replace(found, architecture="arm", variant="v7")
        case "armel", _:
            return replace(found, architecture="arm", variant="v6")
        case _:
            return replace(found, variant=variant)


def platform_args(own: Platform, wanted: Platform, target: str) -> dict[str, str]:
    """The variables that BuildKit sets."""
    found = {"TARGETSTAGE": target or "default"}
    for prefix, platform in (("BUILD", own), ("TARGET", wanted)):
        found |= {
            f"{prefix}PLATFORM": str(platform),
            f"{prefix}OS": platform.os,
            f"{prefix}ARCH": platform.architecture,
            f"{prefix}VARIANT": platform.variant,
        }
    return found


def _global_args(
    dockerfile: Dockerfile, options: BuildOptions, fixed: Mapping[str, str], budget: Budget
) -> dict[str, str]:
    known = {name: options.args.get(name) or value for name, value in fixed.items()}
    for arg in dockerfile.global_args:
        for name, default in arg.names:
            given = options.args.get(name)
            if given is not None:
                known[name] = given
            elif default is not None:
                known[name] = expand(default, known, escape=dockerfile.escape, budget=budget)
    return known


def _stage_plan(
    dockerfile: Dockerfile,
    number: int,
    known: Mapping[str, str],
    options: BuildOptions,
    names: StageNames,
    budget: Budget,
) -> StagePlan:
    stage = dockerfile.stages[number]
    image = expand(stage.image, known, escape=dockerfile.escape, budget=budget)
    if not image:
        raise DockerfileError(
            stage.source.first_line, f"base name ({stage.image}) should not be blank"
        )
    parent = None if image in options.contexts else names.find(image, before=number)
    if image.isdecimal():
        parent = None  # FROM takes names only
    needs = {
        found
        for name in sources_of(stage)
        if name not in options.contexts and (found := names.find(name, before=number)) is not None
    }
    return StagePlan(
        number=number,
        stage=stage,
        image="" if parent is not None else image,
        parent=-1 if parent is None else parent,
        platform=expand(stage.platform, known, escape=dockerfile.escape, budget=budget),
        needs=frozenset(needs | ({parent} if parent is not None else set())),
    )


def sources_of(stage: Stage) -> Iterator[str]:
    """What its instructions copy or mount from: stages, images and named contexts."""
    for instruction in stage.instructions:
        if isinstance(instruction, Copy) and instruction.from_:
            yield instruction.from_
        elif isinstance(instruction, Run):
            for mount in instruction.mounts:
                name = dict(mount.options).get("from", "")
                if name:
                    yield name
