"""Raw file descriptors in ``with`` statements."""

import os
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def closing_fd(descriptor: int) -> Iterator[int]:
    """Closes the descriptor when the block ends, as ``contextlib.closing`` does with an object."""
    try:
        yield descriptor
    finally:
        os.close(descriptor)
