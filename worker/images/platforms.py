"""The platform of an image, and whether it is the one that a request asks for."""

from collections.abc import Sequence

from common.errors import InvalidInputError, NotFoundError
from common.images.oci import Platform, fits
from worker.images.config import ImageConfig


def platform_of(config: ImageConfig) -> Platform:
    """The platform in an image's config."""
    return Platform(
        os=str(config.raw.get("os") or "linux"),
        architecture=str(config.raw.get("architecture") or ""),
        variant=str(config.raw.get("variant") or ""),
    )


def provides(config: ImageConfig, wanted: Sequence[Platform]) -> bool:
    """Whether an image is for one of these platforms, if there are any. One without an architecture fits all."""
    own = platform_of(config)
    return not wanted or any(
        fits(one, own) is not None or (one.os == own.os and not own.architecture) for one in wanted
    )


def check_provides(name: str, config: ImageConfig, wanted: Sequence[Platform]) -> None:
    """Checks an image against the platforms of a request.

    Raises:
        NotFoundError: it is for another one.
    """
    if not provides(config, wanted):
        raise NotFoundError(
            f"image with reference {name} was found but does not provide the specified platform"
            f" ({', '.join(map(str, wanted))})",
            hint=f"its platform is {str(platform_of(config))[:100]}",
        )


def check_linux(platform: Platform) -> None:
    """Checks that containers of a platform could run on some node.

    Raises:
        InvalidInputError: it is of another operating system.
    """
    if platform.os != "linux":
        raise InvalidInputError(
            f'image operating system "{platform.os[:40]}" cannot be used on this platform:'
            " operating system is not supported"
        )
