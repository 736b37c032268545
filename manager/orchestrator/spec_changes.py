"""Compares two specs of a service: what an update changes, and whether tasks must change for it."""

from dataclasses import fields, replace
from enum import Enum

from common.model.container_spec import ContainerSpec
from common.model.endpoint import EndpointSpec
from common.model.service import ServiceSpec
from common.model.task import TaskSpec, with_registry_auth
from common.routes.labels import routed_ports
from common.services.standby_labels import fencing_lease
from common.services.task_defaults import canonical
from common.text.wording import and_more
from manager.orchestrator.defaults import with_defaults

_NO_CONTAINER = ContainerSpec()
_NO_ENDPOINT = EndpointSpec()


class Difference(Enum):
    """The most that an update changes. Registry credentials and explicit defaults do not count."""

    NONE = "none"
    SETTINGS = "settings"
    """Replicas, labels, or the update and rollback configs."""
    PLACEMENT = "placement"
    """Tasks are replaced only where their node no longer suits them."""
    TASKS = "tasks"


def auth_of(spec: ServiceSpec) -> str:
    """The registry credentials of a spec; "" is none."""
    return (spec.task_template.container_spec or _NO_CONTAINER).registry_auth


def image_of(spec: ServiceSpec) -> str:
    """The image of a spec, as it was sent."""
    return (spec.task_template.container_spec or _NO_CONTAINER).image


def normalized(spec: ServiceSpec, present: ServiceSpec) -> ServiceSpec:
    """The spec with the present task template, if it differs only in explicit defaults and placement.

    Clients that read with defaults send them back, which must not restart all tasks.
    """
    template = with_registry_auth(present.task_template, auth_of(spec))
    old, new = canonical(template), canonical(spec.task_template)
    if replace(old, placement=new.placement) != new:
        return spec
    if old.placement != new.placement:
        template = replace(template, placement=spec.task_template.placement)
    return replace(spec, task_template=template)


def difference(old: ServiceSpec, new: ServiceSpec) -> Difference:
    """What an update from one spec to the other changes."""
    old, new = _comparable(old), _comparable(new)
    if old == new:
        return Difference.NONE
    before, after = old.task_template, new.task_template
    if replace(before, placement=after.placement) != after or _ports(old) != _ports(new):
        return Difference.TASKS
    if _needs_new_lease(old, new):
        return Difference.TASKS
    return Difference.SETTINGS if before == after else Difference.PLACEMENT


def does_same_work(old: ServiceSpec, new: ServiceSpec) -> bool:
    """Whether the tasks of two specs differ at most in where they run and how often they are tried."""
    before, after = _comparable(old).task_template, _comparable(new).task_template
    return replace(before, placement=after.placement, restart_policy=after.restart_policy) == after


def changes_update_config(old: ServiceSpec, new: ServiceSpec) -> bool:
    """Whether the update or rollback config differs."""
    old, new = with_defaults(old), with_defaults(new)
    return (old.update_config, old.rollback_config) != (new.update_config, new.rollback_config)


def summary(old: ServiceSpec, new: ServiceSpec) -> str:
    """Names what a revision changes, without values: "changed image, env"."""
    old, new = _comparable(old), _comparable(new)
    before, after = old.task_template, new.task_template
    containers = before.container_spec or _NO_CONTAINER, after.container_spec or _NO_CONTAINER
    names = [*_changed(*containers), *_changed(before, after)]
    names = [name for name in names if name not in ("container spec", "force update")]
    if _ports(old) != _ports(new):
        names.append("ports")
    if _needs_new_lease(old, new):
        names.append("failover")
    if names:
        return f"changed {and_more(names)}"
    return "new image for the same tag" if before == after else "forced update"


def _comparable(spec: ServiceSpec) -> ServiceSpec:
    template = canonical(with_registry_auth(spec.task_template, ""))
    endpoint = spec.endpoint_spec or _NO_ENDPOINT
    return with_defaults(replace(spec, task_template=template, endpoint_spec=endpoint))


def _ports(spec: ServiceSpec) -> object:
    """A task keeps those that it was created with. The names and options of routes change at once."""
    return (spec.endpoint_spec or _NO_ENDPOINT).ports, routed_ports(spec.labels)


def _needs_new_lease(old: ServiceSpec, new: ServiceSpec) -> bool:
    return fencing_lease(new.labels) not in (None, fencing_lease(old.labels))


def _changed(old: ContainerSpec | TaskSpec, new: ContainerSpec | TaskSpec) -> list[str]:
    names = (one.name for one in fields(old) if getattr(old, one.name) != getattr(new, one.name))
    return [name.removesuffix("_seconds").replace("_", " ") for name in names]
