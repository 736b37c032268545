"""The build backend: setuptools, plus the top-level module ``swarmd_entry`` in regular and editable wheels.

setuptools could ship that module only with a second ``package-dir``. An editable install would then use an import hook,
which adds 20 ms to each start of swarmctl.
"""

import base64
import hashlib
import zipfile
from pathlib import Path
from typing import Any

from setuptools import build_meta
from setuptools.build_meta import *  # noqa: F403 - the other hooks are unchanged

ENTRY = Path(__file__).with_name("swarmd_entry.py")


def build_wheel(wheel_directory: str, *arguments: Any, **named: Any) -> str:  # noqa: ANN401
    """The hook of PEP 517."""
    return _add_entry(wheel_directory, build_meta.build_wheel(wheel_directory, *arguments, **named))


def build_editable(wheel_directory: str, *arguments: Any, **named: Any) -> str:  # noqa: ANN401
    """The hook of PEP 660."""
    name = build_meta.build_editable(wheel_directory, *arguments, **named)
    return _add_entry(wheel_directory, name)


def _add_entry(directory: str, name: str) -> str:
    path, content = Path(directory, name), ENTRY.read_bytes()
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
    row = f"{ENTRY.name},sha256={digest},{len(content)}\n".encode()
    with zipfile.ZipFile(path) as wheel:
        members = [(member, wheel.read(member)) for member in wheel.infolist()]
    with zipfile.ZipFile(path, "w") as wheel:
        added = zipfile.ZipInfo(ENTRY.name, members[0][0].date_time)
        added.external_attr = 0o100644 << 16
        wheel.writestr(added, content)
        for member, data in members:
            is_record = member.filename.endswith(".dist-info/RECORD")
            wheel.writestr(member, row + data if is_record else data)
    return name
