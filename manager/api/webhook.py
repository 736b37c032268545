"""``/swarmd/webhook``: sets, shows, tests and removes the webhook. Loaded on first use."""

from dataclasses import dataclass, replace
from typing import Any, Final

from aiohttp import web

from common.access.audit import audit_detail
from common.engine_api.http import flag, json_response, read_json
from common.errors import InvalidInputError, NotFoundError, UnavailableError
from common.features import METRICS, OUTCOMES, is_enabled
from common.ids import IdSource
from common.model.engine_json import parse
from common.model.fields import Seconds, called
from common.model.webhook import WEBHOOK_ID, Format, Notification, Webhook
from common.specs.raw import body_object
from common.system.clock import Clock
from manager.api.client_store import ClientStore, state_of
from manager.api.interfaces import SwarmNode
from manager.api.rollouts import require_feature
from manager.api.version_check import update_in_sequence
from manager.cluster.clock.display import shown_date
from manager.status.webhook.alerts import is_incident
from manager.status.webhook.delivery import checked_url, deliver, origin_of
from manager.status.webhook.formats import Message, format_of, message_of
from manager.status.webhook.releases import cursor_of
from manager.store.changes import Change, Create, Delete, Update
from manager.store.state import State

DELAY_SECONDS_MIN: Final = 1
DELAY_SECONDS_MAX: Final = 3600


@dataclass(frozen=True, slots=True, kw_only=True)
class _Settings:
    """An omitted field keeps its value."""

    url: str | None = called("URL", default=None)
    delay_seconds: Seconds = 0.0
    releases: bool | None = None
    format: str | None = None
    """By default, a new URL selects it."""
    heartbeat_url: str | None = called("HeartbeatURL", default=None)
    """Empty to end the heartbeats."""


class Webhooks:
    """The handlers."""

    def __init__(self, node: SwarmNode, clock: Clock, new_id: IdSource) -> None:
        self._node, self._clock, self._new_id = node, clock, new_id

    async def inspect(self, request: web.Request) -> web.Response:
        """``GET /swarmd/webhook``."""
        return json_response(_render(_stored(state_of(self._node, request))))

    async def update(self, request: web.Request) -> web.Response:
        """``POST /swarmd/webhook``. A URL is stored only if it accepts a test message, unless ``test=false``."""
        store = ClientStore(self._node, request)
        require_feature(store.state, "the webhook", METRICS)
        wanted = parse(_Settings, body_object(await read_json(request)), "Webhook")
        new = _with_settings(store.state, wanted)
        audit_detail(request, f"receiver={origin_of(new.url)}")
        if flag(request, "test", default=True):
            outcome = "the webhook was not changed: "
            if wanted.url is not None or wanted.format is not None:
                await _test(new.url, self._test_message(store.state, new), outcome)
            if wanted.heartbeat_url:
                await _test(new.heartbeat_url, None, outcome)

        def decide() -> list[Change]:
            old, new = store.state.webhooks.get(WEBHOOK_ID), _with_settings(store.state, wanted)
            if old is None:
                return [Create(object=new)]
            return [] if new == old else [Update(object=new)]

        await update_in_sequence(store, decide)
        return json_response(_render(_stored(store.state)))

    async def test(self, request: web.Request) -> web.Response:
        """``POST /swarmd/webhook/test``. After a dropped message, its success has the open problems sent again."""
        state = state_of(self._node, request)
        tested = _stored(state)
        await _test(tested.url, self._test_message(state, tested))
        if tested.heartbeat_url:
            await _test(tested.heartbeat_url, None)
        if tested.error and tested.pending is None:
            store = ClientStore(self._node, request)
            if store.state.webhooks.get(WEBHOOK_ID) == tested:
                await store.propose([Update(object=replace(tested, announced=(), error=""))])
        return web.Response(status=204)

    async def remove(self, request: web.Request) -> web.Response:
        """``DELETE /swarmd/webhook``."""
        store = ClientStore(self._node, request)
        await store.propose([Delete(table="webhook", id=_stored(store.state).id)])
        return web.Response(status=204)

    def _test_message(self, state: State, webhook: Webhook) -> Message:
        empty, cluster = (
            Notification(id=self._new_id(), created_at=self._clock.now()),
            state.cluster(),
        )
        return message_of(webhook.format, empty, "" if cluster is None else cluster.id)


async def _test(url: str, message: Message | None, outcome: str = "") -> None:
    try:
        await deliver(url, message)
    except UnavailableError as error:  # not 503, which clients would retry on another manager
        what = "heartbeat" if message is None else "test message"
        raise InvalidInputError(
            f"{outcome}the {what} to {origin_of(url)} failed: {error}"
        ) from None


def _with_settings(state: State, wanted: _Settings) -> Webhook:
    """The stored webhook, or a new one, as the request wants it."""
    delay = wanted.delay_seconds
    if delay and not DELAY_SECONDS_MIN <= delay <= DELAY_SECONDS_MAX:
        raise InvalidInputError("invalid webhook delay", hint="use a duration from 1s to 1h")
    url = _stored(state).url if wanted.url is None else checked_url(wanted.url)
    old = state.webhooks.get(WEBHOOK_ID) or Webhook(id=WEBHOOK_ID, url="")
    format_ = _format(state, wanted.format, url, old)
    new = replace(old, url=url, format=format_, delay_seconds=delay or old.delay_seconds)
    if (url, format_) != (old.url, old.format):  # the new receiver gets all open problems
        new = replace(new, announced=(), pending=None, delivered_at=0.0, error="")
    if wanted.releases:  # earlier releases are not announced
        require_feature(state, "announcing releases", OUTCOMES)
        new = replace(new, release_cursor=old.release_cursor or cursor_of(state))
    elif wanted.releases is not None:
        new = replace(new, release_cursor=None)
    if wanted.heartbeat_url:
        require_feature(state, "the heartbeat", OUTCOMES)
    if wanted.heartbeat_url is not None:
        heartbeat = wanted.heartbeat_url and checked_url(wanted.heartbeat_url, "heartbeat")
        new = replace(new, heartbeat_url=heartbeat, heartbeat_error="")
    return new


def _format(state: State, name: str | None, url: str, old: Webhook) -> Format:
    """The format is chosen once for a URL, so that its receiver keeps getting the same."""
    if name is None:
        if url == old.url:
            return old.format
        return format_of(url) if is_enabled(state.cluster(), OUTCOMES) else Format.JSON
    if name not in tuple(Format):
        raise InvalidInputError("invalid webhook format", hint=f"use one of {', '.join(Format)}")
    if name != Format.JSON:
        require_feature(state, f"the format {name}", OUTCOMES)
    return Format(name)


def _stored(state: State) -> Webhook:
    webhook = state.webhooks.get(WEBHOOK_ID)
    if webhook is None:
        raise NotFoundError("no webhook is set", hint="set one with `swarmctl webhook set URL`")
    return webhook


def _render(webhook: Webhook) -> dict[str, Any]:
    return {
        "Receiver": origin_of(webhook.url),
        "Delay": round(webhook.delay_seconds * 10**9),
        "Releases": webhook.release_cursor is not None,
        "Format": webhook.format.value,
        "Heartbeat": webhook.heartbeat_url and origin_of(webhook.heartbeat_url),
        "HeartbeatError": webhook.heartbeat_error,
        "OpenProblems": sum(not is_incident(one) for one in webhook.announced),
        "Pending": webhook.pending is not None,
        "DeliveredAt": shown_date(webhook.delivered_at) if webhook.delivered_at else "",
        "Error": webhook.error,
    }
