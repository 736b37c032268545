"""Named contexts (``--build-context``), looked up as BuildKit does. Pure."""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from typing_extensions import override

from common.errors import InvalidInputError
from common.images.reference import parse_reference
from worker.build.dockerfile.instructions import Dockerfile
from worker.build.interfaces import Context


class NamedContexts(Mapping[str, Context | str]):
    """``busybox``, ``busybox:latest`` and ``docker.io/library/busybox`` are one name, and stage names have no case."""

    def __init__(self, given: Mapping[str, Context | str]) -> None:
        self._by_name = {_short(name): context for name, context in given.items()}

    @override
    def __getitem__(self, name: str) -> Context | str:
        return self._by_name[_short(name) if self._by_name else name]

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(self._by_name)

    @override
    def __len__(self) -> int:
        return len(self._by_name)


def with_replaced_stages(dockerfile: Dockerfile, contexts: Mapping[str, object]) -> Dockerfile:
    """A stage with the name of a context is that context, also as the target or by its number."""
    if not contexts:
        return dockerfile
    stages = tuple(
        replace(one, image=one.name, instructions=()) if one.name and one.name in contexts else one
        for one in dockerfile.stages
    )
    return replace(dockerfile, stages=stages)


def _short(name: str) -> str:
    try:
        return parse_reference(name).familiar.removesuffix(":latest")
    except InvalidInputError:
        return name.lower()
