"""Every setting that takes a size reads it with the same grammar."""

from collections.abc import Callable

import pytest

from cli.swarmctl.flags import arguments
from common.errors import InvalidInputError
from worker.api.parse.mounts import tmpfs_of
from worker.build.cache import cache_size
from worker.build.run_mounts import _size as run_mount_size
from worker.containers.log_drivers import _bytes as log_size
from worker.images.sharing.rate import bytes_per_second

BINARY: list[Callable[[str], int]] = [arguments.size, run_mount_size]
DECIMAL: list[Callable[[str], int]] = [
    lambda text: cache_size(text, disk_bytes=0),
    lambda text: log_size({"max-size": text}, "max-size", 0),
    bytes_per_second,
]
SIZES = {  # text: (in a binary setting, in a decimal setting)
    "512": (512, 512),
    "512b": (512, 512),
    "010k": (10 * 2**10, 10_000),
    "64M": (64 * 2**20, 64 * 10**6),
    "1.5g": (3 * 2**29, 15 * 10**8),
    ".5t": (2**39, 5 * 10**11),
    "+1p": (2**50, 10**15),
    "1e3": (1000, 1000),
    "20GB": (20 * 2**30, 20 * 10**9),
    "20 GB": (20 * 2**30, 20 * 10**9),
    "20GiB": (20 * 2**30, 20 * 2**30),
    "20Gi": (20 * 2**30, 20 * 2**30),
    "9007199254740993": (2**53 + 1, 2**53 + 1),
}


@pytest.mark.parametrize("text", SIZES)
def test_a_size_is_read_in_the_base_of_its_setting(text: str) -> None:
    binary, decimal = SIZES[text]
    assert {parse(text) for parse in BINARY} == {binary}
    assert {parse(text) for parse in DECIMAL} == {decimal}


@pytest.mark.parametrize("text", ["", "g", "-2", "1x", "1kk", "1  k", "1.2.3", "inf", "9" * 400])
def test_an_invalid_size_is_refused_everywhere(text: str) -> None:
    for parse in BINARY + DECIMAL:
        with pytest.raises((ValueError, InvalidInputError), match="invalid"):
            parse(text)


def test_spellings_of_a_single_setting_stay_accepted() -> None:
    five = "\N{FULLWIDTH DIGIT FIVE}"
    assert {run_mount_size(text) for text in ("5bb", "5BiB", "5bi", five)} == {5}
    assert cache_size(five, disk_bytes=0) == 5
    assert bytes_per_second(" 5 MB/S ") == 5 * 10**6


@pytest.mark.parametrize(("text", "size"), [("2MB", 2**21), ("010k", 0), ("50%", 0), ("1e", 0)])
def test_a_tmpfs_leaves_the_kernels_own_spellings_to_the_kernel(text: str, size: int) -> None:
    options = tmpfs_of("/t", f"size={text}").tmpfs_options
    assert options is not None
    assert options.size_bytes == size
