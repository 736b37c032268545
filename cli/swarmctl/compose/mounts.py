"""Volumes, binds and memory file systems of a compose service as the mounts of the Engine API."""

import copy
import os
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from cli.swarmctl.compose.budget import Budget
from cli.swarmctl.compose.faults import within_budget
from cli.swarmctl.compose.project import Project
from cli.swarmctl.flags import arguments
from common.services.graph import depth_first
from common.services.task_image import BUILT_IMAGE

Json = dict[str, Any]
_RECURSIVE = {
    "disabled": "NonRecursive",
    "writable": "ReadOnlyNonRecursive",
    "readonly": "ReadOnlyForceRecursive",
}
OF_CONTAINER = "container:"
"""How ``volumes_from`` names a container that is no service of the file."""
SHIPPED = "shipped"
"""The type of a bind that has become a config. It stays listed, so that ``volumes_from`` cannot take its target."""
SHARED_MEMORY = "/dev/shm"  # noqa: S108 - in the container


def mounts_of(
    project: Project, service: Mapping[str, Any], labels: Mapping[str, str], *, is_here: bool
) -> list[Json]:
    """All mounts of a service.

    Args:
        project: The stack with its volumes.
        service: The service in canonical form.
        labels: What volumes that are made for it are labelled with.
        is_here: Whether it runs on this node alone, where missing sources of binds are created.

    Raises:
        ValueError: an option of a tmpfs is malformed.
    """
    found = [
        _mount(project, volume, labels, is_here=is_here)
        for volume in service.get("volumes", [])
        if volume["type"] != SHIPPED
    ]
    found += [_tmpfs(text) for text in service.get("tmpfs", [])]
    if "shm_size" in service and all(mount["Target"] != SHARED_MEMORY for mount in found):
        options = {"SizeBytes": int(service["shm_size"]), "Mode": 0o1777}
        found.append({"Type": "tmpfs", "Target": SHARED_MEMORY, "TmpfsOptions": options})
    return found


def local_binds(project: Project, service: Mapping[str, Any]) -> list[str]:
    """The sources of a service's binds that are relative to the project or the user's home."""
    binds = (one.get("source") for one in service.get("volumes", []) if one["type"] == "bind")
    return [source for source in binds if source in project.local_paths]


def with_deployed_binds(spec: Json, deployed: Json) -> Json:
    """The spec without ``CreateMountpoint`` for sources that exist and are deployed without it: no task is replaced."""
    before = deployed["TaskTemplate"]["ContainerSpec"].get("Mounts") or ()
    plain = {
        one["Source"]
        for one in before
        if one["Type"] == "bind"
        and not (one.get("BindOptions") or {}).get("CreateMountpoint")
        and os.path.exists(one["Source"])  # noqa: PTH110 - false without permission, too
    }
    if not plain:
        return spec
    spec = copy.deepcopy(spec)
    for mount in spec["TaskTemplate"]["ContainerSpec"].get("Mounts", ()):
        if mount.get("Source") in plain and "BindOptions" in mount:
            mount["BindOptions"].pop("CreateMountpoint", None)
            if not mount["BindOptions"]:
                del mount["BindOptions"]
    return spec


def with_deployed_image_labels(spec: Json, deployed: Json) -> Json:
    """Release 0.2.0 also put the label of a build on volume mounts. It stays there, so that no task is replaced."""
    before = {
        one["Target"]: labels[BUILT_IMAGE]
        for one in deployed["TaskTemplate"]["ContainerSpec"].get("Mounts") or ()
        if BUILT_IMAGE in (labels := (one.get("VolumeOptions") or {}).get("Labels") or {})
    }
    if not before:
        return spec
    spec = copy.deepcopy(spec)
    for mount in spec["TaskTemplate"]["ContainerSpec"].get("Mounts", ()):
        if mount["Target"] in before and "Labels" in mount.get("VolumeOptions", {}):
            mount["VolumeOptions"]["Labels"][BUILT_IMAGE] = before[mount["Target"]]
    return spec


def with_inherited_volumes(project: Project) -> Project:
    """The project, in which each service also has the volumes and binds that it takes over by ``volumes_from``.

    Raises:
        FaultyFileError: that makes it too large.
    """
    services, budget = dict(project.services), Budget()

    def sources(name: str) -> list[tuple[str, str]]:
        texts = (
            one
            for one in services[name].get("volumes_from", [])
            if not one.startswith(OF_CONTAINER)
        )
        return [
            (other, mode)
            for other, _, mode in (one.partition(":") for one in texts)
            if other in services
        ]

    for name in depth_first(project.services, lambda name: (other for other, _ in sources(name))):
        found = {volume["target"]: volume for volume in services[name].get("volumes", [])}
        for other, mode in sources(name):
            volumes = services[other].get("volumes", [])
            with within_budget(project.place(("services", name)), ("services", name)):
                budget.spend_on(volumes)
            for volume in volumes:
                found.setdefault(
                    volume["target"], {**volume, "read_only": True} if mode == "ro" else volume
                )
            services[name] = {**services[name], "volumes": list(found.values())}
    return replace(project, services=services)


def _mount(
    project: Project, volume: Mapping[str, Any], labels: Mapping[str, str], *, is_here: bool
) -> Json:
    mount: Json = {"Type": volume["type"], "Target": volume["target"]}
    if volume.get("source"):
        mount["Source"] = volume["source"]
    if volume.get("read_only"):
        mount["ReadOnly"] = True
    if "consistency" in volume:
        mount["Consistency"] = volume["consistency"]
    options = dict(_options(volume))
    is_made = volume.get("bind", {}).get("create_host_path", True)
    # As in compose, the short form has a bind section, and a long one without it creates nothing.
    is_local = volume.get("source") in project.local_paths or (is_here and "bind" in volume)
    if volume["type"] == "bind" and is_local and is_made:
        options["CreateMountpoint"] = True
    if volume["type"] == "volume" and volume.get("source"):
        named = project.volumes[volume["source"]]
        mount["Source"] = named["name"]
        if not named.get("external"):
            options["Labels"] = {**named.get("labels", {}), **options.get("Labels", {}), **labels}
            if driver := _driver(named):
                options["DriverConfig"] = driver
    if options:
        mount[f"{volume['type'].title()}Options"] = options
    return mount


def _driver(named: Mapping[str, Any]) -> Json:
    driver = {"Name": named.get("driver", ""), "Options": named.get("driver_opts", {})}
    return {key: value for key, value in driver.items() if value}


def _options(volume: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """What the options of one type say."""
    given = volume.get(volume["type"], {})
    names = {"propagation": "Propagation", "nocopy": "NoCopy", "subpath": "Subpath", "mode": "Mode"}
    names |= {"create_host_path": "CreateMountpoint", "labels": "Labels"}
    for key, name in names.items():
        if given.get(key):
            yield name, given[key]
    if "size" in given:
        yield "SizeBytes", int(given["size"])
    if given.get("recursive") in _RECURSIVE:
        yield _RECURSIVE[given["recursive"]], True


def _tmpfs(text: str) -> Json:
    """``/run:size=64m,mode=1777,noexec``."""
    target, _, words = text.partition(":")
    options: Json = {}
    for word in filter(None, words.split(",")):
        key, sign, value = word.partition("=")
        match key:
            case "size":
                options["SizeBytes"] = arguments.size(value)
            case "mode":
                options["Mode"] = int(value, 8)
            case _:
                options.setdefault("Options", []).append([key, value] if sign else [key])
    return {"Type": "tmpfs", "Target": target} | ({"TmpfsOptions": options} if options else {})
