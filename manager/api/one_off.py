"""``/swarmd/services/{id}/run``: creates the job of a one-off command, starts it, and renews its lease."""

import random  # noqa: TID251 - only named as a type
from dataclasses import replace

from aiohttp import web

from common.encoding.codec import encode
from common.engine_api.http import json_response, read_json
from common.errors import InvalidInputError, TooLargeError
from common.features import JOBS
from common.ids import id_source
from common.model.engine_json import parse
from common.model.service import Service
from common.specs.limits import check_lists
from common.specs.raw import body_object, member
from common.specs.service_spec import SPEC_MAX_BYTES, parse_service_spec
from common.specs.task_template import check_task_template
from common.system.clock import Clock
from manager.api.client_store import ClientStore
from manager.api.interfaces import LocalEngine, SwarmNode
from manager.api.manager_access import manager_of
from manager.api.rollouts import check_secret_variables, require_feature
from manager.api.service_checks import PORT_OR_DEPENDENCY, check_service
from manager.api.service_images import ImagePinning, with_registry_facts
from manager.api.version_check import update_in_sequence
from manager.orchestrator import transitions
from manager.services.one_off.job import Command, one_off_job
from manager.store.changes import Change, Create, Update


class OneOffs:
    """The handlers of one-off commands."""

    def __init__(
        self, node: SwarmNode, engine: LocalEngine, clock: Clock, rng: random.Random
    ) -> None:
        self._node, self._engine, self._clock = node, engine, clock
        self._new_id = id_source(rng)
        self._images = ImagePinning(engine, clock)

    async def create(self, request: web.Request) -> web.Response:
        """``POST /swarmd/services/{id}/run``. A repeated request creates another job, which never starts by itself."""
        store = ClientStore(self._node, request, self._engine)
        require_feature(store.state, "a one-off command", JOBS)
        body = body_object(await read_json(request))
        command = parse(Command, body, "Command")
        warnings: list[str] = []
        if (raw_spec := member(body, "Spec")) is None:
            service = store.state.find_service(request.match_info["id"])
        else:
            service, warnings = await self._from_spec(request, store, raw_spec)
        job_id, now = self._new_id(), self._clock.now()
        job = store.unfiltered(
            lambda state: one_off_job(state, service, command, job_id, now),
            "a volume of the service",
        )
        check_secret_variables(store.state, job.spec)
        check_lists(job.spec, service.spec)
        check_task_template(job.spec.task_template)
        if len(encode(job.spec)) > SPEC_MAX_BYTES:
            raise TooLargeError(f"command too large: its job has over {SPEC_MAX_BYTES} bytes")
        store.unfiltered(lambda state: check_service(state, job.spec), PORT_OR_DEPENDENCY)
        await store.propose([Create(object=job)])
        answer = {"ID": job.id, "Name": job.spec.name, "Warnings": warnings}
        return json_response(answer, status=201)

    async def _from_spec(
        self, request: web.Request, store: ClientStore, raw: object
    ) -> tuple[Service, list[str]]:
        """The service that a deploy of this spec would store, and the warnings about its image.

        It has the id, and so the slots, of the deployed service of that name, and keeps its registry credentials.
        """
        manager = manager_of(self._node)
        deployed = store.state.service_named(request.match_info["id"])
        spec = parse_service_spec(raw, deployed.spec if deployed else None)
        if spec.name != request.match_info["id"]:
            raise InvalidInputError("the name in Spec must match the name in the path")
        spec, warnings = await with_registry_facts(spec, request, self._engine, deployed)
        if deployed is None:
            image, about_image = await self._images.for_create(spec, manager, store.state)
        else:
            image, about_image = await self._images.for_update(spec, store.state, deployed)
        spec = store.with_network_ids(spec, self._engine)
        service_id = "" if deployed is None else deployed.id
        service = transitions.created(service_id, spec, self._clock.now(), image)
        return service, [*warnings, *about_image]

    async def act(self, request: web.Request) -> web.Response:
        """``POST /swarmd/services/{id}/run/{start,renew}``, with the id of the job. Both can be repeated."""
        store = ClientStore(self._node, request)

        def decide() -> list[Change]:
            job = store.state.find_service(request.match_info["id"])
            status = job.job_status
            if status is None or status.one_off is None:
                raise InvalidInputError(f"service {job.spec.name} is not a one-off command")
            if request.match_info["action"] == "start":
                status = replace(status, one_off=replace(status.one_off, is_attached=True))
            return [Update(object=replace(job, job_status=status))]

        await update_in_sequence(store, decide)
        return web.Response(status=204)
