"""Indexes of the tables, updated with every change."""

import bisect
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from operator import attrgetter
from types import MappingProxyType
from typing import Any, Generic, TypeVar

from common.labels.table import ROUTE, ROUTE_AUTH
from common.labels.validation import has_own_labels
from common.model.backup import BackupPart
from common.model.config import Config
from common.model.endpoint import Protocol, PublishMode
from common.model.meta import Stored
from common.model.network import Network
from common.model.node import Node
from common.model.restore import VolumeRestore
from common.model.secret import Secret
from common.model.service import Service
from common.model.stack import STACK_LABEL
from common.model.task import Task
from common.model.volume import VolumeCopy, VolumeUser
from common.network.host_ports import ports_at_of
from common.routes.hosts import is_wildcard, wildcard_of
from common.routes.labels import known_routes, plain_routes
from common.services.depends_on import known_dependencies
from common.system.untracked import untrack

Key = TypeVar("Key")
S = TypeVar("S", bound=Stored)
Named = TypeVar("Named", Service, Secret, Config, Network)
_NOTHING: Mapping[str, object] = MappingProxyType({})
PortKey = tuple[Protocol, int]
_FIRST_WORD = re.compile(r"(?:(?:index\.)?docker\.io/)?(?:library/)?([a-z0-9]+)[-_.][^/]*")
TRACKED_TASKS_MAX = 10_000
"""Further tasks are hidden from the garbage collector."""


class ObjectsByKey(Generic[S]):
    """Objects by one key that each of them has; the empty key is not indexed."""

    def __init__(self, key_of: Callable[[S], str]) -> None:
        self._key_of = key_of
        self._groups: dict[str, dict[str, S]] = {}

    def of(self, key: str) -> Collection[S]:
        """The objects with that key: a live view, which must be read before the next await."""
        group = self._groups.get(key)
        return group.values() if group else ()

    def copy_group(self, source: "ObjectsByKey[S]", key: str) -> None:
        """Copies the objects with that key from another index."""
        self._groups[key] = source._groups.get(key, {}).copy()  # noqa: SLF001 - the same class

    def note(self, old: S | None, new: S | None) -> None:
        """Takes in a created, changed or deleted object."""
        key = self._key_of(new) if new else ""
        if old and (old_key := self._key_of(old)) and old_key != key:
            self._leave(old_key, old.id)
        if new and key:
            group = self._groups.get(key)
            if group is None:
                self._groups[key] = {new.id: new}
            else:
                group[new.id] = new

    def _leave(self, key: str, object_id: str) -> None:
        group = self._groups[key]
        del group[object_id]
        if not group:
            del self._groups[key]


class AttachmentTasks:
    """Attachment tasks of standalone containers, by network."""

    def __init__(self) -> None:
        self._tasks: dict[str, dict[str, Task]] = {}

    def on(self, network_id: str) -> Collection[Task]:
        """The tasks on a network: a live view."""
        found = self._tasks.get(network_id)
        return found.values() if found else ()

    def note(self, old: Task | None, new: Task | None) -> None:
        """Takes in a created, changed or deleted task."""
        for network_id in _networks_of(old):
            tasks = self._tasks[network_id]
            del tasks[old.id if old else ""]
            if not tasks:
                del self._tasks[network_id]
        for network_id in _networks_of(new):
            if new is not None:
                self._tasks.setdefault(network_id, {})[new.id] = new


def _networks_of(task: Task | None) -> Iterable[str]:
    """The networks of an attachment task."""
    if task is None or task.service_id:
        return ()
    given = (place.network_id for place in task.networks)
    return {*given, *(network.target for network in task.spec.networks)}


SHARED_KEYS_MIN = 64
_SEARCHED_LABELS_MAX = 16
INDEXED_LABELS_MAX = 1000
MANY_LABELS = ""
"""The key of services with more labels, which are searched instead: each write would update all their keys."""


class Names(Generic[Named]):
    """Objects of one kind by name. Names are unique in any case, as in Docker: "Web" and "web" cannot both exist."""

    def __init__(self) -> None:
        self._by_folded: dict[str, Named] = {}

    def holder(self, name: str) -> Named | None:
        """The object with that name in any case."""
        return self._by_folded.get(name.casefold())

    def named(self, name: str) -> Named | None:
        """The object with exactly that name."""
        found = self.holder(name)
        return found if found is not None and found.spec.name == name else None

    def note(self, old: Named | None, new: Named | None) -> None:
        """Takes in a created, changed or deleted object."""
        folded = new.spec.name.casefold() if new else None
        if old and (was := old.spec.name.casefold()) != folded:
            held = self._by_folded.get(was)
            if held and held.id == old.id:  # else another object has the name already
                del self._by_folded[was]
        if new and folded is not None:
            self._by_folded[folded] = new


class ObjectsByKeys(Generic[Key, S]):
    """Objects by any number of keys, such as services by the secrets that they use."""

    def __init__(self, keys_of: Callable[[S], Iterable[Key]]) -> None:
        self._keys_of = keys_of
        self._groups: dict[Key, dict[str, S]] = {}

    def of(self, key: Key) -> Collection[S]:
        """The objects with that key: a live view."""
        found = self._groups.get(key)
        return found.values() if found else ()

    def keys(self) -> Collection[Key]:
        """The keys that some object has: a live view."""
        return self._groups.keys()

    def copy_group(self, source: "ObjectsByKeys[Key, S]", key: Key) -> None:
        """Copies the objects with that key from another index."""
        self._groups[key] = source._groups.get(key, {}).copy()  # noqa: SLF001 - the same class

    def note(self, old: S | None, new: S | None) -> None:
        """Takes in a created, changed or deleted object."""
        after = self._keys_of(new) if new else ()
        if old:
            after = [*after]
            for key in set(self._keys_of(old)).difference(after):
                holders = self._groups[key]
                del holders[old.id]
                if not holders:
                    del self._groups[key]
        if new:
            for key in after:
                self._groups.setdefault(key, {})[new.id] = new


class LabelIndexes:
    """Indexes that swarmd's own labels decide. Most services have none, and skip them all."""

    def __init__(self) -> None:
        self._indexes: list[ObjectsByKeys[Any, Service]] = []

    def by_keys(self, keys_of: Callable[[Service], Iterable[Key]]) -> ObjectsByKeys[Key, Service]:
        """Adds an index. A service without such a label must have no keys."""
        self._indexes.append(index := ObjectsByKeys(keys_of))
        return index

    def note(self, old: Service | None, new: Service | None) -> None:
        """Takes in a created, changed or deleted service."""
        if (new and _may_have_own_labels(new)) or (old and _may_have_own_labels(old)):
            for index in self._indexes:
                index.note(old, new)


def _may_have_own_labels(service: Service) -> bool:
    """Searching many labels would cost more than the indexes do."""
    labels = service.spec.labels
    return len(labels) > _SEARCHED_LABELS_MAX or has_own_labels(labels)


class Prefixes:
    """A text of each service, sorted, and found by how it begins."""

    def __init__(self, text_of: Callable[[Service], str]) -> None:
        self._text_of = text_of
        self._texts: list[str] = []

    def starting_with(self, prefix: str) -> Iterator[str]:
        """The texts that begin so, in their order."""
        for place in range(bisect.bisect_left(self._texts, prefix), len(self._texts)):
            if not self._texts[place].startswith(prefix):
                break
            yield self._texts[place]

    def note(self, old: Service | None, new: Service | None) -> None:
        """Takes in a created, changed or deleted service."""
        if old and new and self._text_of(old) == self._text_of(new):
            return
        if old:
            del self._texts[bisect.bisect_left(self._texts, self._text_of(old))]
        if new:
            bisect.insort(self._texts, self._text_of(new))


class ServicesByTask(Generic[Key]):
    """Ids of services by the ports or networks of their tasks, which an update may have removed from the service."""

    def __init__(self, keys_of: Callable[[Task], Iterable[Key]], field: str) -> None:
        """``keys_of`` depends on that field of a task alone."""
        self._keys_of, self._field = keys_of, attrgetter(field)
        self._counts: dict[Key, dict[str, int]] = {}
        """Tasks by key and service. Tasks that share a long list of keys count once."""
        self._sharing: dict[tuple[str, int, int], int] = {}
        """Such tasks by their service and the identities of the field and the spec, which they keep alive."""

    def of(self, key: Key) -> Collection[str]:
        """The services with such tasks: a live view."""
        found = self._counts.get(key)
        return found.keys() if found else ()

    def note(self, old: Task | None, new: Task | None) -> None:
        """Takes in a created, changed or deleted task."""
        if old and new and self._field(old) is self._field(new) and old.spec is new.spec:
            return  # most changes are of the status
        if new and self._is_counted(new, 1):
            for key in self._keys_of(new):
                counts = self._counts.setdefault(key, {})
                counts[new.service_id] = counts.get(new.service_id, 0) + 1
        if old and self._is_counted(old, -1):
            for key in self._keys_of(old):
                self._leave(key, old.service_id)

    def _is_counted(self, task: Task, step: int) -> bool:
        """Adds or removes a task; False if another one stands for its keys."""
        values = self._field(task)
        if len(values) < SHARED_KEYS_MIN:
            return True
        shared = task.service_id, id(values), id(task.spec)
        before = self._sharing.pop(shared, 0)
        if after := before + step:
            self._sharing[shared] = after
        return not (before and after)

    def _leave(self, key: Key, service_id: str) -> None:
        counts = self._counts[key]
        counts[service_id] -= 1
        if not counts[service_id]:
            del counts[service_id]
        if not counts:
            del self._counts[key]


class UntrackedTasks:
    """Hides the tasks of a large table from the garbage collector."""

    def __init__(self, tasks: Mapping[str, Task]) -> None:
        self._tasks = tasks

    def note(self, _old: Task | None, new: Task | None) -> None:
        """Takes in a created, changed or deleted task."""
        if new is not None and len(self._tasks) > TRACKED_TASKS_MAX:
            status = new.status
            untrack((new, status, status.container_status, new.networks, *new.networks))


class IngressNetwork:
    """The id of the oldest ingress network; "" if there is none."""

    def __init__(self, networks: Mapping[str, Network]) -> None:
        self._networks = networks
        self.id = ""

    def note(self, old: Network | None, new: Network | None) -> None:
        """Takes in a created, changed or deleted network."""
        if new is not None and new.spec.ingress and self.id not in self._networks:
            self.id = new.id
        elif new is None and old is not None and old.id == self.id:
            self.id = next((one.id for one in self._networks.values() if one.spec.ingress), "")


class Claims:
    """The ids of volume copies by the volume's name and the slot that has claimed them."""

    def __init__(self) -> None:
        self.copy_ids: dict[tuple[str, VolumeUser], str] = {}

    def note(self, old: VolumeCopy | None, new: VolumeCopy | None) -> None:
        """Takes in a created, changed or deleted copy."""
        if old and new and old.users is new.users:
            return
        if old:
            for user in old.users:
                if self.copy_ids.get((old.name, user)) == old.id:  # else another copy has it now
                    del self.copy_ids[old.name, user]
        if new:
            self.copy_ids.update({(new.name, user): new.id for user in new.users})


def secrets_of(service: Service) -> Iterable[str]:
    """The ids of the secrets in a service spec."""
    container = service.spec.task_template.container_spec
    return [item.secret_id for item in container.secrets] if container and container.secrets else ()


def configs_of(service: Service) -> Iterable[str]:
    """The ids of the configs in a service spec."""
    container = service.spec.task_template.container_spec
    return [item.config_id for item in container.configs] if container and container.configs else ()


def dependencies_of(service: Service) -> Iterable[str]:
    """The names of the services that a service depends on."""
    return [one.service for one in known_dependencies(service.spec.labels)]


def image_word(image: str) -> str:
    """The first word of a plain image name with several, "shop" of "shop-web:1"; else ""."""
    found = _FIRST_WORD.fullmatch(image)
    return found[1] if found else ""


def image_word_of(service: Service) -> str:
    """The ``image_word`` of a service."""
    container = service.spec.task_template.container_spec
    return image_word(container.image) if container else ""


def group_key(service: Service) -> str:
    """The same for all services whose volumes a protected stack keeps on one node; "" for any other."""
    protection = service.protection
    return f"{protection.stack}/{protection.group}" if protection and protection.group else ""


def labels_of(service: Service) -> Iterable[str]:
    """The labels of a service, as filters write them: ``key=value``; ``MANY_LABELS`` if there are too many."""
    if len(service.spec.labels) > INDEXED_LABELS_MAX:
        return [MANY_LABELS]
    return [f"{key}={value}" for key, value in service.spec.labels.items()]


def networks_of(service: Service) -> Iterable[str]:
    """The ids of the networks in a service spec; names of node-local networks match no object."""
    spec = service.spec
    return [network.target for network in (*spec.task_template.networks, *spec.networks)]


TROUBLED, SUSPECT = "troubled", "suspect"
SURVEYED, ANCHOR = "surveyed", "anchor"
"""A node that has a site or reports a distant node; the anchor of a site."""


def report_keys(node: Node) -> Iterator[str]:
    """``TROUBLED`` if it reports any trouble of its data path; ``SUSPECT`` too if the fault may be its own."""
    report, faults = node.description.overlay, node.description.host.faults
    if faults or report.is_isolated or report.is_encrypted_isolated:
        yield SUSPECT
    is_undecided = report.silent or report.encrypted_awaited
    if faults or report.unreachable or report.encrypted_unreachable or is_undecided:
        yield TROUBLED
    if node.site or report.distances.far:
        yield SURVEYED
    if node.is_anchor:
        yield ANCHOR


def hosts_of(service: Service) -> Iterable[str]:
    """The host names of a service's routes."""
    routes = plain_routes(service.spec.labels)
    return {route.host for route in routes} if routes else ()


def wildcards_over(hosts: Iterable[str]) -> Iterable[str]:
    """The wildcards that would cover these host names."""
    return {wildcard_of(host) for host in hosts if not is_wildcard(host)}


def auth_services_of(service: Service) -> Collection[str]:
    """The names of the services that decide about the requests of a service's routes."""
    labels = service.spec.labels
    if ROUTE.name not in labels or not any(one.startswith(ROUTE_AUTH.name) for one in labels):
        return ()
    stack = labels.get(STACK_LABEL, "")
    return {route.auth.resolved(stack)[1] for route in known_routes(labels) if route.auth}


def route_names_of(service: Service) -> Iterable[str]:
    """``HOST[/PATH]`` of a service's routes."""
    return [route.name for route in plain_routes(service.spec.labels)]


def ports_of(service: Service) -> Iterable[PortKey]:
    """The ingress ports of a service, requested or allocated."""
    return _ports_of(service, PublishMode.INGRESS)


def host_ports_of(service: Service) -> Iterable[PortKey]:
    """The ports that a service publishes on the nodes of its tasks."""
    return _ports_of(service, PublishMode.HOST)


def _ports_of(service: Service, mode: PublishMode) -> Iterable[PortKey]:
    endpoint = service.spec.endpoint_spec.ports if service.spec.endpoint_spec else ()
    requested = (*endpoint, *ports_at_of(service.spec.task_template))
    if not (requested or service.endpoint.ports):
        return ()
    return [
        (port.protocol, port.published_port)
        for port in (*requested, *service.endpoint.ports)
        if port.published_port and port.publish_mode is mode
    ]


def ports_of_task(task: Task) -> Iterable[PortKey]:
    """The ports that a task publishes, in any mode."""
    ports = (*task.ports, *ports_at_of(task.spec))
    return [(port.protocol, port.published_port) for port in ports]


def networks_of_task(task: Task) -> Iterable[str]:
    """The networks that a task has addresses on."""
    return [attachment.network_id for attachment in task.networks]


def host_key(copy: VolumeCopy) -> str:
    """The same for copies of a volume on nodes with the same name."""
    return f"{copy.name}@{copy.node_name}"


def claiming_services(copy: VolumeCopy) -> Iterable[str]:
    """The names of the services that have claimed a copy."""
    return {user.service for user in copy.users}


def assigned_node(work: BackupPart | VolumeRestore) -> str:
    """The node whose agent works on it now, or ""."""
    return work.node_id if work.is_assigned else ""


def protecting_stack(service: Service) -> tuple[str, ...]:
    """The stack whose protection the service has."""
    return (service.protection.stack,) if service.protection else ()


def stack_of_claimed(copy: VolumeCopy) -> str:
    """The stack that has created a claimed copy, if its name or the managers' record agrees.

    A worker can report any copy with any label, to be sent a standby or to draw the stack's volumes to itself.
    """
    stack = copy.facts.stack if copy.users and copy.facts else ""
    return stack if copy.name.startswith(f"{stack}_") or copy.standby_stack == stack else ""
