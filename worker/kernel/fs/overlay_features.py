"""Chooses the overlayfs features of a mount: ``metacopy``, ``redirect_dir`` and ``index``.

With any of them, an upper directory does not hold complete files and cannot be packed as a layer, so all are turned
off. Release 0.1.0 used the kernel's defaults. A directory that it wrote with a feature can only be read with that
feature, so on hosts that enable one by default, each layer is scanned once.
"""

import errno
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

PARAMETERS = "/sys/module/overlay/parameters"
_FEATURES = {
    "trusted.overlay.metacopy": "metacopy",
    "trusted.overlay.redirect": "redirect_dir",
    "trusted.overlay.nlink": "index",
}
"""The attribute that each feature leaves on files."""
_SCAN_RESULT = "trusted.overlay.swarmd-features"
"""Caches the scan on the root of a layer. overlayfs hides attributes with this prefix from containers."""


def feature_options(lower: "Sequence[str]", upper: str) -> str:
    """The mount options for these layers; ``upper`` is "" for a read-only mount."""
    used: set[str] = set()
    if any(_may_be_default(feature) for feature in _FEATURES.values()):
        used = {feature for layer in lower for feature in _used_by(layer)} - {"index"}
        if upper:
            used |= _used_by(upper)
    index = "index=on" if "index" in used else "index=off"
    if "metacopy" in used:
        return f"{index},metacopy=on,redirect_dir=on"
    return f"{index},metacopy=off,redirect_dir={'follow' if 'redirect_dir' in used else 'off'}"


def _may_be_default(feature: str) -> bool:
    try:
        with open(f"{PARAMETERS}/{feature}", "rb") as parameter:
            return parameter.read(1) != b"N"
    except OSError:  # The first mount loads the module.
        return True


def _used_by(layer: str) -> set[str]:
    try:
        return set(os.getxattr(layer, _SCAN_RESULT).decode().split())
    except OSError:
        used = _scan(layer)
    try:
        os.setxattr(layer, _SCAN_RESULT, " ".join(sorted(used)).encode())
    except OSError:  # The disk is full or read-only: the next mount scans again.
        return used
    return used


def _scan(layer: str) -> set[str]:
    used: set[str] = set()
    waiting = [layer]
    while waiting:
        try:
            with os.scandir(waiting.pop()) as entries:
                for entry in entries:
                    names = os.listxattr(entry.path, follow_symlinks=False)
                    used.update(_FEATURES[name] for name in names if name in _FEATURES)
                    if entry.is_dir(follow_symlinks=False):
                        waiting.append(entry.path)
        except OSError as error:
            if error.errno == errno.ENAMETOOLONG:
                used.add("metacopy")  # It reads the files below correctly in either case.
            elif error.errno != errno.ENOTSUP:
                raise
    return used
