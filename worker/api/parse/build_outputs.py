"""Parses the outputs of a build (``--output``, BuildKit's exporters). Pure."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, Literal

from common.errors import NotImplementedHereError

Exporter = tuple[str, Mapping[str, str]]
"""A type and its attributes."""

EPOCH: Final = "source-date-epoch"
_IMAGE_TYPES: Final = ("moby", "image", "docker", "registry")
_TRUE: Final = frozenset({"", "1", "t", "true"})
"""An attribute without a value is true."""
_FALSE: Final = frozenset({"0", "f", "false"})
_IMAGE_ATTRIBUTES: Final = frozenset(
    {"name", "push", "context", "unpack", "rewrite-timestamp", EPOCH}
)
"""``context`` is for the client. Images are always unpacked, and an epoch always rewrites the times of files."""
_FILE_ATTRIBUTES: Final = frozenset({"dest", EPOCH})
_DEFAULTS: Final[Mapping[str, frozenset[str]]] = {
    "compression": frozenset({"gzip"}),
    "force-compression": _FALSE,
    "oci-mediatypes": _FALSE,
    "platform-split": _FALSE,
    "push-by-digest": _FALSE,
    "store": _TRUE,
}
"""Values that ask for what happens anyway."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FileOutput:
    """Sends the result's file system to the client."""

    number: int
    """Its position among the exporters, by which the client knows the destination."""
    type: Literal["local", "tar"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Outputs:
    """What becomes of a build's result."""

    has_image: bool = False
    names: tuple[str, ...] = ()
    files: tuple[FileOutput, ...] = ()
    epoch: str = ""
    warnings: tuple[str, ...] = ()


def parse_outputs(exporters: Iterable[Exporter], *, client_pushes: bool) -> Outputs:
    """Reads the exporters. ``client_pushes``: after the exporter ``moby``, as buildx does.

    Raises:
        NotImplementedHereError: a type that is not available, or a push that would not happen.
    """
    names: list[str] = []
    files, warnings, epoch, has_image = [], [], "", False
    for number, (kind, attributes) in enumerate(exporters):
        epoch = attributes.get(EPOCH, epoch)
        if kind in ("local", "tar"):
            files.append(FileOutput(number=number, type="tar" if kind == "tar" else "local"))
            warnings += _warnings(kind, attributes, _FILE_ATTRIBUTES)
        elif kind in _IMAGE_TYPES and not attributes.get("dest"):
            pushes = kind == "registry" or attributes.get("push", "false").lower() in _TRUE
            if pushes and not (client_pushes and kind == "moby"):
                raise NotImplementedHereError(
                    "this client cannot push from a build",
                    hint="run docker push after the build, or use buildx or swarmctl build --push",
                )
            has_image = True
            names += attributes.get("name", "").split(",")
            warnings += _warnings("image", attributes, _IMAGE_ATTRIBUTES)
        elif kind != "cacheonly":
            raise NotImplementedHereError(
                f"the output type {kind} is not available",
                hint="use type=local, tar, image or registry; docker save writes an image archive",
            )
    return Outputs(
        has_image=has_image,
        names=tuple(names),
        files=tuple(files),
        epoch=epoch,
        warnings=tuple(dict.fromkeys(warnings)),
    )


def _warnings(kind: str, attributes: Mapping[str, str], known: frozenset[str]) -> list[str]:
    return [
        "annotations are not supported and were ignored: use --label instead"
        if name.startswith(("annotation.", "annotation-", "annotation["))
        else f"the attribute {name} of the {kind} output is not supported and was ignored"
        for name, value in sorted(attributes.items())
        if name not in known and value.lower() not in _DEFAULTS.get(name, ())
    ]
