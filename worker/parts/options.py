"""The options of a worker."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from common.model.resources import GenericResource
from common.network.addresses import AddressPool
from worker.build.cache import DEFAULT_SIZE
from worker.images.gc_policy import GcPolicy
from worker.images.registry.settings import RegistrySettings
from worker.runtime.cdi_files import DIRECTORIES as CDI_DIRECTORIES
from worker.runtime.userns_remap import Remap


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerOptions:
    """The paths and settings of a worker."""

    data_root: Path
    exec_root: Path
    cgroup_parent: str
    bridge: str
    routes_for_others: bool = False
    changes_firewalls: bool = True
    """As in ``worker.network.options.NetworkOptions``."""
    tracks_changes: bool = True
    version: str
    default_runtime: str = ""
    """The runtime of containers that name none; "" is the built-in one."""
    pools: Sequence[AddressPool] = ()
    labels: Mapping[str, str] = field(default_factory=dict)
    generic_resources: Sequence[GenericResource] = ()
    registries: RegistrySettings = field(default_factory=RegistrySettings)
    cdi_directories: tuple[str, ...] = CDI_DIRECTORIES
    """Directories with CDI specifications."""
    build_cache_size: str = DEFAULT_SIZE
    """Of the build cache, without what images have as well: "20GB", or "10%" of the disk."""
    image_gc: GcPolicy = field(default_factory=GcPolicy)
    share_rate: int = 0
    """Bytes a second that this node gives to others of images; 0: no limit."""
    remap: Remap | None = None
    """The user namespace remapping (``--userns-remap``); None: none."""
