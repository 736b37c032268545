"""Named contexts (``--build-context``), looked up as BuildKit does. Pure."""

from collections.abc import Iterator, Mapping

from typing_extensions import override

from common.errors import InvalidInputError
from common.image_reference import parse_reference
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


def _short(name: str) -> str:
    try:
        return parse_reference(name).familiar.removesuffix(":latest")
    except InvalidInputError:
        return name.lower()
