"""Writes credential files. The destination is checked first, because a key that cannot be saved is lost."""

import base64
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, Final

from cli.swarmctl.access.credential_file import CredentialFile, encode
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.flags.declaration import option, switch
from common.system.files import replacing

OUTPUT: Final = option("-o --output FILE", "Write the file here, or to STDOUT for -", required=True)
BASE64: Final = switch("--base64", "Write base64 text, for a CI variable", to="as_base64")
RESERVED_BYTES: Final = 32 * 1024
"""Written in advance, so that a full disk is noticed before the request."""


@contextmanager
def file_output(output: str, *, as_base64: bool) -> Iterator[Callable[[CredentialFile], None]]:
    """Prepares the destination, and yields a function that writes it once, atomically and with mode 0600.

    That function raises ``OSError``. If it is not called, the context must end with an exception.

    Raises:
        FailureError: the destination cannot be written.
    """
    with ExitStack() as stack:
        target = _stdout() if output == "-" else _reserved(output, stack)

        def write(file: CredentialFile) -> None:
            data = encode(file)
            target.write(base64.b64encode(data) + b"\n" if as_base64 else data)
            target.flush()
            if output != "-":
                target.truncate()
            stack.close()

        yield write


def _stdout() -> IO[bytes]:
    if sys.stdout.isatty():
        raise wrong_usage("refusing to write the file to a terminal: redirect it, or use -o FILE")
    return sys.stdout.buffer


def _reserved(output: str, stack: ExitStack) -> IO[bytes]:
    path = Path(os.path.realpath(output))
    if output.endswith(("/", os.sep)) or (Path(output or ".").exists() and not path.is_file()):
        raise failure(f"cannot write {output}: it is not a regular file; use -o - for STDOUT")
    if os.path.exists(path) and not os.access(path, os.W_OK):  # noqa: PTH110 - never raises
        raise failure(f"cannot write {output}: it is read-only")
    try:
        file = stack.enter_context(replacing(path))
        file.write(bytes(RESERVED_BYTES))
        file.seek(0)
    except OSError as error:
        raise failure(f"cannot write {output}: {error.strerror}") from None
    return file
