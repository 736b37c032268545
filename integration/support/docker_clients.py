"""The docker CLI 29 and its plugins, which test.sh installs."""

import shutil
import sys
from pathlib import Path

CLIENTS_DIRECTORY = Path(sys.executable).parent.parent / "clients/bin"
DOCKER, BUILDX, COMPOSE = (
    shutil.which(name, path=CLIENTS_DIRECTORY)
    for name in ("docker", "docker-buildx", "docker-compose")
)
_BUILDX_PLUGIN = f"""#!/bin/sh
# conda-forge's does not know its own version, and compose asks for it
if [ "$1" = docker-cli-plugin-metadata ]; then
    echo '{{"SchemaVersion": "0.1.0", "Vendor": "Docker Inc.", "Version": "v0.34.1"}}'
else
    exec {BUILDX} "$@"
fi
"""


def install_plugins(home: Path) -> None:
    """Makes buildx and compose plugins of the user with this home directory."""
    plugins = home / ".docker" / "cli-plugins"
    plugins.mkdir(parents=True)
    (plugins / "docker-buildx").write_text(_BUILDX_PLUGIN)
    (plugins / "docker-buildx").chmod(0o755)
    if COMPOSE:
        (plugins / "docker-compose").symlink_to(COMPOSE)
