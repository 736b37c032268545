"""Orders the steps of services that share a named volume, which must run on one node. Pure."""

from collections.abc import Iterable, Mapping

from cli.swarmctl.compose.plan import Action, Step
from cli.swarmctl.compose.stack import Json


def named_volumes(spec: Json) -> set[str]:
    """The names of the volumes that a service mounts."""
    mounts = spec["TaskTemplate"]["ContainerSpec"].get("Mounts") or ()
    return {one["Source"] for one in mounts if one.get("Type") == "volume" and one.get("Source")}


def constraints(spec: Json) -> list[str]:
    """The placement constraints of a service."""
    return list((spec["TaskTemplate"].get("Placement") or {}).get("Constraints") or ())


def sharing_groups(specs: Mapping[str, Json]) -> list[list[str]]:
    """The groups of services that are connected by shared volumes, directly or through each other."""
    groups: list[tuple[set[str], set[str]]] = []
    for name, spec in specs.items():
        names, volumes = {name}, named_volumes(spec)
        for group in [group for group in groups if group[1] & volumes]:
            groups.remove(group)
            names |= group[0]
            volumes |= group[1]
        if volumes:
            groups.append((names, volumes))
    return [[name for name in specs if name in names] for names, _ in groups if len(names) > 1]


def most_constrained_first(steps: Mapping[str, Step], specs: Mapping[str, Json]) -> dict[str, Step]:
    """Reorders each group: its first task chooses the node of the volume. Other services keep their positions."""

    def rank(name: str) -> tuple[int, int]:
        return -len(constraints(specs[name])), -len(named_volumes(specs[name]))

    replacement: dict[str, str] = {}
    for group in sharing_groups(specs):
        names = [name for name in group if name in steps]
        replacement.update(zip(names, sorted(names, key=rank), strict=True))
    return {name: steps[name] for name in (replacement.get(name, name) for name in steps)}


def moving_together(steps: Mapping[str, Step], specs: Mapping[str, Json]) -> dict[str, list[str]]:
    """For each service whose constraints change, the others of its group whose constraints change too."""
    found: dict[str, list[str]] = {}
    for group in sharing_groups(specs):
        names = [name for name in group if name in steps and _changes_constraints(steps[name])]
        found |= {name: [other for other in names if other != name] for name in names}
    return found


def _changes_constraints(step: Step) -> bool:
    is_update = step.action is Action.UPDATE
    return is_update and set(constraints(step.spec)) != set(constraints(step.found["Spec"]))


def changes_only_placement(step: Step) -> bool:
    """Whether an update leaves everything but the placement as it is."""
    return all(one.field.startswith("TaskTemplate.Placement.") for one in step.differences)


def mentions(warning: str, services: Iterable[str]) -> bool:
    """Whether a warning names one of the services."""
    return not {word.strip("\"'(),.:;") for word in warning.split()}.isdisjoint(services)
