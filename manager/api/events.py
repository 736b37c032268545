"""``GET /events``, and the events of swarm objects, derived from committed changes."""

import asyncio
import json
import logging
import math
from collections.abc import Iterator
from contextlib import aclosing, suppress
from typing import Any, Never

from aiohttp import web

from common.access.caller import Caller
from common.access.permissions import caller_of
from common.engine_api.filters import Filters
from common.engine_api.http import filters, moment_ns
from common.engine_api.streaming import while_connected
from common.errors import InvalidInputError
from common.events import Event, EventLog
from common.model.config import Config
from common.model.engine_json import NANOSECONDS, in_nanoseconds
from common.model.network import Network
from common.model.node import Node
from common.model.recovery import Recovery
from common.model.secret import Secret
from common.model.service import Replicated, ScalingDecision, Service
from common.services.revisions import current_revision
from common.services.scaling import sleeping_slots, wanted_replicas
from common.system.clock import Clock
from common.text.spans import exact_span
from manager.api.interfaces import SwarmNode
from manager.api.service_uses import is_image
from manager.cluster.clock.display import shown_date
from manager.store.kinds import StoredObject
from manager.store.state import State
from manager.store.store import Store
from manager.store.watch import Changed, WatchLaggedError
from manager.volumes.claims import name_of_node

EVENT_FILTERS = (
    "config",
    "container",
    "daemon",
    "event",
    "image",
    "label",
    "network",
    "node",
    "plugin",
    "scope",
    "secret",
    "service",
    "type",
    "volume",
)
_BY_ACTOR = (
    "config",
    "container",
    "daemon",
    "network",
    "node",
    "plugin",
    "secret",
    "service",
    "volume",
)
_WITH_DETAIL = frozenset({"health_status", "exec_create", "exec_start", "exec_die"})
"""Actions with a detail after a colon ("health_status: healthy"): a filter matches the part before it."""
Json = dict[str, Any]
log = logging.getLogger("swarmd.api")
Told = tuple[str, str, str, dict[str, str]]
"""The type, action, id and attributes of an event."""


class Events:
    """The handler of ``/events``."""

    def __init__(self, node: SwarmNode, events: EventLog, clock: Clock) -> None:
        self._node, self._events, self._clock = node, events, clock

    async def stream(self, request: web.Request) -> web.StreamResponse:
        """Streams one JSON object per line, until ``until`` or until the client leaves or lags too far behind."""
        wanted, caller = filters(request, *EVENT_FILTERS), caller_of(request)
        since_ns, until_ns = moment_ns(request, "since"), moment_ns(request, "until")
        if since_ns and until_ns and until_ns < since_ns:
            since_text, until_text = request.query["since"], request.query["until"]
            raise InvalidInputError(
                f"`since` time ({since_text}) cannot be after `until` time ({until_text})"
            )
        if since_ns is None and until_ns is not None:
            since_ns = 0
        since = None if since_ns is None else since_ns / NANOSECONDS
        until = None if until_ns is None else until_ns / NANOSECONDS
        response = web.StreamResponse(headers={"Content-Type": "application/json"})
        response.enable_chunked_encoding()
        await response.prepare(request)

        async def tell(event: Event) -> None:
            if in_nanoseconds(event.at) >= (since_ns or 0) and self._is_visible(caller, event):
                await _write(response, wanted, event)

        async def write() -> None:
            now = self._clock.now()
            if until is not None and until <= now:
                for event in self._events.past(since or 0.0, until):
                    await tell(event)
                return
            limit = math.inf if until is None else until - now
            async with asyncio.timeout(None if limit == math.inf else limit):
                async with aclosing(self._events.read(since=since)) as events:
                    async for event in events:
                        await tell(event)

        with suppress(TimeoutError):  # ``until`` was reached
            await while_connected(request, write())
        await response.write_eof()
        return response

    def _is_visible(self, caller: Caller, event: Event) -> bool:
        if not caller.is_confined:
            return True
        from manager.security.policy.events import is_visible  # noqa: PLC0415 - only with credentials

        manager = self._node.manager
        return is_visible(manager.store.state if manager else None, caller, event)


async def _write(response: web.StreamResponse, wanted: Filters, event: Event) -> None:
    if shows_event(wanted, event):
        line = json.dumps(render_event(event), separators=(",", ":")) + "\n"
        await response.write(line.encode())


def shows_event(wanted: Filters, event: Event) -> bool:
    """Whether an event matches the filters, as in Docker."""
    name = event.attributes.get("name", "")
    return (
        wanted.accepts_value("type", event.type)
        and wanted.accepts_value("scope", event.scope)
        and wanted.accepts("event", lambda action: _is_action(action, event.action))
        and all(wanted.accepts_prefix(kind, [event.actor_id, name]) for kind in _BY_ACTOR)
        and wanted.accepts("image", lambda image: _is_image(image, event))
        and wanted.accepts_labels(event.attributes)
    )


def _is_action(wanted: str, action: str) -> bool:
    return action == wanted or (wanted in _WITH_DETAIL and action.startswith(wanted))


def _is_image(wanted: str, event: Event) -> bool:
    """Matches the id, or the name with or without digest and tag."""
    image = event.attributes.get("name" if event.type == "image" else "image", "")
    return wanted == event.actor_id or is_image(wanted, image)


def render_event(event: Event) -> Json:
    """Engine API ``EventMessage``; containers and images also in the form of Docker before 1.10."""
    result: Json = {
        "Type": event.type,
        "Action": event.action,
        "Actor": {"ID": event.actor_id, "Attributes": dict(event.attributes)},
        "scope": event.scope,
        "time": int(event.at),
        "timeNano": in_nanoseconds(event.at),
    }
    if event.type == "container":
        return {
            "status": event.action,
            "id": event.actor_id,
            "from": event.attributes.get("image", ""),
            **result,
        }
    if event.type == "image":
        return {"status": event.action, "id": event.actor_id, **result}
    return result


async def tell_swarm_events(store: Store, events: EventLog) -> Never:
    """Publishes the events of swarm objects while this node is a manager."""
    async with store.watch(Service, Node, Secret, Config, Network, Recovery) as watch:
        while True:
            try:
                committed = await anext(watch)
            except WatchLaggedError:
                log.warning("swarm events were dropped: too many changes at once")
                continue
            for changed in committed.changed:
                for kind, action, actor_id, attributes in events_of(changed, store.state):
                    events.tell(kind, action, actor_id, attributes, scope="swarm")


def events_of(changed: Changed, state: State) -> Iterator[Told]:
    """The events for a change: services, nodes, secrets and configs are created, updated and removed, as in Docker.

    Networks have no update events: only the allocator updates them.
    """
    item = changed.new if changed.new is not None else changed.old
    if isinstance(item, Network):
        yield from _events_of_network(item, changed)
    if isinstance(changed.old, Recovery) and isinstance(changed.new, Recovery):
        yield from _events_of_recovery(state, changed.old, changed.new)
    if not isinstance(item, (Service, Node, Secret, Config)):
        return
    if changed.old is None:
        action = "create"
    elif changed.new is None:
        action = "remove"
    elif _is_only_an_outcome(changed.old, changed.new) or _is_end_of_wake(changed):
        return
    else:
        action = "update"
    kind = type(item).__name__.lower()
    attributes = {"name": _name(item), **_differences(changed.old, changed.new)}
    if (decision := _last_scaling(changed.new)) and decision != _last_scaling(changed.old):
        attributes["reason"] = decision.reason
    yield kind, action, item.id, attributes


def _last_scaling(item: StoredObject | None) -> ScalingDecision | None:
    scaling = item.scaling if isinstance(item, Service) else None
    return scaling.decisions[-1] if scaling and scaling.decisions else None


def _is_end_of_wake(changed: Changed) -> bool:
    """The wake has had its event."""
    old, new = changed.old, changed.new
    if not (isinstance(old, Service) and isinstance(new, Service)) or sleeping_slots(new):
        return False
    return bool(sleeping_slots(old)) and old.spec == new.spec


def _is_only_an_outcome(old: StoredObject, new: StoredObject) -> bool:
    """Whether a revision was judged without an update, which changes nothing that Docker's clients see."""
    if not (isinstance(old, Service) and isinstance(new, Service)):
        return False
    if new.job_status is not None and new.job_status.one_off is not None:
        return True  # its lease was renewed, or its run has ended
    before, after = current_revision(old), current_revision(new)
    is_same = (old.spec, old.update_status) == (new.spec, new.update_status)
    return is_same and before.version == after.version and before.outcome is not after.outcome


def _events_of_network(network: Network, changed: Changed) -> Iterator[Told]:
    if changed.old is None or changed.new is None:
        action = "create" if changed.old is None else "remove"
        attributes = {"name": network.spec.name, "type": network.spec.driver.name}
        yield "network", action, network.id, attributes


def _events_of_recovery(state: State, old: Recovery, new: Recovery) -> Iterator[Told]:
    """One for each volume that is switched, or goes back. Further groups are only appended."""
    if len(new.returned) > len(old.returned):
        target = name_of_node(state, new.returned[-1].target_id)
        for volume in new.returned[-1].volumes:
            attributes = {"node.old": target, "node.new": new.node_name, "lost": "nothing"}
            yield "volume", "failback", volume.name, attributes
        return
    for before, group in zip(old.groups, new.groups, strict=False):
        for volume in group.volumes if group.switched_at and not before.switched_at else ():
            attributes = {
                "node.old": new.node_name,
                "node.new": name_of_node(state, group.target_id),
                "source": volume.source.value,
                "lost": f"writes after {shown_date(volume.data_at)}"
                if volume.data_at
                else "all data",
            }
            if (failover := group.failover) is not None:
                attributes["maxloss"] = exact_span(failover.loss_seconds)
                if not failover.loss_seconds:
                    attributes["lost"] = "nothing"
            yield "volume", "failover" if failover else "recover", volume.name, attributes


def _name(item: Service | Node | Secret | Config) -> str:
    if isinstance(item, Node):
        return item.spec.name or item.description.hostname
    return item.spec.name


def _differences(old: StoredObject | None, new: StoredObject | None) -> dict[str, str]:
    if isinstance(old, Service) and isinstance(new, Service):
        before, after = _service_words(old), _service_words(new)
    elif isinstance(old, Node) and isinstance(new, Node):
        before, after = _node_words(old), _node_words(new)
    else:
        return {}
    result = {}
    for key in (*before, *(key for key in after if key not in before)):
        if before.get(key) == after.get(key):
            continue
        if key in before:
            result[f"{key}.old"] = before[key]
        if key in after:
            result[f"{key}.new"] = after[key]
    return result


def _service_words(service: Service) -> dict[str, str]:
    words = {}
    container = service.spec.task_template.container_spec
    if container is not None:
        words["image"] = container.image
    if isinstance(service.spec.mode, Replicated):
        words["replicas"] = str(wanted_replicas(service))
    if service.update_status is not None:
        words["updatestate"] = service.update_status.state.value
    return words


def _node_words(node: Node) -> dict[str, str]:
    return {
        "availability": node.spec.availability.value,
        "role": node.spec.role.value,
        "state": node.status.state.value,
    }
