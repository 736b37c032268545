"""Finds what a deploy would lose: the data behind a writable path, and a replica count that the files lack. Pure."""

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field, replace
from pathlib import PurePosixPath
from posixpath import normpath
from typing import Final, NamedTuple

from cli.swarmctl.compose.faults import Fault, key_text
from cli.swarmctl.compose.local_tags import container_labels
from cli.swarmctl.compose.plan import Action, Plan, Present
from cli.swarmctl.compose.project import Project, full_name
from cli.swarmctl.compose.shipping import configs_of
from cli.swarmctl.compose.stack import Json
from common.model.stack import COPIED_LABEL
from common.services.task_image import BUILT_IMAGE
from common.services.volume_labels import declaration_of, is_pinned, keeps_anonymous_volumes

_SYSTEM_PATHS: Final = (
    "/dev",
    "/proc",
    "/sys",
    "/run",
    "/var/run",
    "/etc/localtime",
    "/etc/timezone",
)


@dataclass(frozen=True, slots=True)
class Location:
    """Where the files of a path in a container are stored."""

    kind: str
    """A mount type, "anonymous", or "container" for a path without a mount."""
    path: PurePosixPath
    """On the host for a bind, from the volume's name on for a named volume, and otherwise in the container."""
    mount: Json = field(default_factory=dict, compare=False)

    @property
    def is_persistent(self) -> bool:
        """Whether it outlasts its service."""
        return self.kind in ("bind", "volume")

    @property
    def volume(self) -> str:
        """The name of its volume, if it has one."""
        return self.path.parts[0] if self.kind == "volume" else ""

    @property
    def options(self) -> Json:
        """The ``VolumeOptions`` of its mount."""
        return self.mount.get("VolumeOptions") or {}

    @property
    def storage(self) -> tuple[str, PurePosixPath]:
        """Equal for two names of the same files: driver options lead a volume to a host path or a share."""
        driver = (self.options.get("DriverConfig") or {}).get("Options") or {}
        if not (self.volume and driver.get("device")):
            return self.kind, self.path
        flags = driver.get("o", "").split(",")
        server = "".join(flag for flag in flags if flag.startswith("addr="))
        kind = "bind" if {"bind", "rbind"} & {*flags} else driver.get("type", "") + server
        return kind, PurePosixPath(driver["device"], *self.path.parts[1:])

    def contains(self, other: "Location") -> bool:
        """Whether the files of the other location are among its own."""
        return self.kind == other.kind and other.path.is_relative_to(self.path)


class Loss(NamedTuple):
    """A path whose files a service no longer finds after the deploy."""

    target: PurePosixPath
    old: Location
    new: Location


class Change(NamedTuple):
    """A deployed service, the spec that replaces it, and the paths that lose their files."""

    service: Json
    spec: Json
    losses: list[Loss]


def scale_warnings(project: Project, plan: Plan, *, starts_stopped: bool) -> Iterator[Fault]:
    """A warning for each service that returns to one replica only because the files have no count."""
    counts = {
        step.name: difference.old or 0
        for step in plan.of(Action.UPDATE, noun="service")
        for difference in step.differences
        if difference.field == "Mode.Replicated.Replicas" and difference.new == 1
        if "Replicated" in step.found["Spec"]["Mode"]
        if not any(label.startswith(COPIED_LABEL) for label in step.found["Spec"]["Labels"])
    }
    for name, service in project.services.items():
        count = counts.get(full_name(project.name, name))
        has_count = "scale" in service or "replicas" in service.get("deploy", {})
        if count is not None and not has_count and (count or not starts_stopped):
            way = ("services", name)
            message = f"the deploy scales the service from {count} replicas to 1, because the file has no replicas"
            yield Fault(
                project.place(way),
                key_text(way),
                message,
                f"to keep the count, set deploy.replicas to {count}",
            )


def changed_services(plan: Plan, present: Present, in_files: Collection[str]) -> Iterator[Change]:
    """The services that may lose data. One that has left the files is compared with the new ones of its image."""
    for step in plan.of(Action.UPDATE, noun="service"):
        if found := list(losses(step.found["Spec"], step.spec)):
            yield Change(step.found, step.spec, found)
    removed = sorted(present.services.keys() - {*plan.specs, *in_files})
    created: dict[str, list[Json]] = {}
    for step in plan.of(Action.CREATE, noun="service") if removed else ():
        created.setdefault(_repository(step.spec), []).append(step.spec)
    for service in (present.services[name] for name in removed if created):
        specs = created.get(_repository(service["Spec"]), ())
        candidates = [Change(service, spec, list(losses(service["Spec"], spec))) for spec in specs]
        # A new service that has none of the old paths is no sign of a rename if another one has them.
        targets = locations(service["Spec"]).keys()
        candidates = [
            change for change in candidates if targets & locations(change.spec).keys()
        ] or candidates
        if all(change.losses for change in candidates):
            yield from candidates


def _repository(spec: Json) -> str:
    """Builds are named after their services, so they all count as one image."""
    if BUILT_IMAGE in container_labels(spec):
        return ""
    image: str = spec["TaskTemplate"]["ContainerSpec"]["Image"]
    return image.partition("@")[0].rpartition("/")[2].partition(":")[0]


def losses(before: Json, after: Json) -> Iterator[Loss]:
    """Compares two specs. A path that had no mount is included, since its image may declare a ``VOLUME``."""
    old_mounts, new_mounts = locations(before), locations(after)
    labels = (before.get("Labels") or {}) | (after.get("Labels") or {})
    shipped = set(map(PurePosixPath, configs_of(after)))
    for target in sorted({*old_mounts, *new_mounts} - shipped):
        old, new = _resolve(old_mounts, target), _resolve(new_mounts, target)
        is_disposable = declaration_of(labels, old.mount.get("Target", str(target))) == "disposable"
        if is_disposable or not _may_have_data(old, labels):
            continue
        was_kept = old.is_persistent or keeps_anonymous_volumes(before.get("Labels") or {})
        if target in old_mounts and was_kept:
            is_lost = old != new or (old.kind == "anonymous" and before["Name"] != after["Name"])
        else:
            is_lost = old != new and new.is_persistent and not new.mount.get("ReadOnly")
        if is_lost and not (old.is_persistent and old.storage == new.storage):
            yield Loss(target, old, new)


def _may_have_data(location: Location, labels: Json) -> bool:
    path = location.path
    if location.mount.get("ReadOnly") or location.storage[0] == "tmpfs":
        return False
    if location.kind == "bind":
        return path.suffix != ".sock" and not any(map(path.is_relative_to, _SYSTEM_PATHS))
    if location.kind == "volume":
        return is_pinned(labels) and is_pinned(location.options.get("Labels") or {})
    return location.kind in ("anonymous", "container")


def locations(spec: Json) -> dict[PurePosixPath, Location]:
    """The mounts of a service, by target."""
    found = {}
    for mount in spec["TaskTemplate"]["ContainerSpec"].get("Mounts") or ():
        kind, target = mount.get("Type", "bind"), PurePosixPath(normpath(mount["Target"]))
        if source := mount.get("Source"):
            subpath = (mount.get("VolumeOptions") or {}).get("Subpath", "")
            path = PurePosixPath(
                normpath(expanded(source, "Service.Name", spec["Name"])), subpath.lstrip("/")
            )
            found[target] = Location(kind, path, mount)
        else:
            found[target] = Location("anonymous" if kind == "volume" else kind, target, mount)
    return found


def expanded(template: str, placeholder: str, value: str) -> str:
    """Expands one placeholder of a mount's source, and leaves the others."""
    return re.sub(r"\{\{\s*\." + re.escape(placeholder) + r"\s*\}\}", lambda _: value, template)


def _resolve(mounts: dict[PurePosixPath, Location], target: PurePosixPath) -> Location:
    for parent in (target, *target.parents):
        if location := mounts.get(parent):
            return replace(location, path=location.path / target.relative_to(parent))
    return Location("container", target)
