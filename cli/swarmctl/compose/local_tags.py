"""Detects that a tag was built or pulled again, for services that leave it to each node (``swarmd.pull``).

The managers store no digest for such a service. A container label with the image's id makes the change a new revision.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Final

from cli.swarmctl.all_nodes import at_once
from cli.swarmctl.client import ApiError, CannotConnectError, Client
from cli.swarmctl.compose.cluster import in_stack
from cli.swarmctl.compose.stack import Json
from cli.swarmctl.compose.volumes import NODE_TIMEOUT_SECONDS, NODES_QUERIED_MAX
from cli.swarmctl.output.job_text import job_kind
from common.images.reference import parse_reference
from common.services.service_labels import PULL, PullPolicy
from common.services.task_image import BUILT_IMAGE

NODE_IMAGES: Final = "swarmctl.image-ids"
"""The label of ``stack deploy``. ``BUILT_IMAGE`` would pin tasks to an id that other nodes may not have."""
_TASK: Final = "com.docker.swarm.task.id"
_UNKNOWN: Final = (
    "cannot check whether {0} was rebuilt, so it may not be rolled out: {1} "
    "(give each build its own tag)"
)


@dataclass(slots=True)
class _Tag:
    """What the nodes of a tag's tasks report."""

    present: set[str] = field(default_factory=set)
    """The ids that it has there now."""
    used: set[tuple[str, str]] = field(default_factory=set)
    """The service id and the image id of each container."""
    has_moved: bool = False
    failure: str = ""


class LocalTags:
    """The tags of one deploy; each is looked up once."""

    def __init__(self, client: Client, stack: str, *, all_here: bool) -> None:
        self._client, self._stack, self._all_here = client, stack, all_here
        self._ids: dict[str, str] = {}
        self._tags: dict[str, _Tag] | None = None
        self.warnings: list[str] = []

    def labelled(self, specs: Mapping[str, Json], deployed: Mapping[str, Json]) -> dict[str, Json]:
        """Those of the specs that follow a tag, with the label that tells its images apart."""
        label = BUILT_IMAGE if self._all_here else NODE_IMAGES
        specs = {name: spec for name, spec in specs.items() if _follows_tag(spec)}
        same = {
            name: deployed[name]
            for name, spec in specs.items()
            if name in deployed and _image(deployed[name]["Spec"]) == _image(spec)
        }
        ids = {name: self._id_here(spec) for name, spec in specs.items() if self._all_here}
        found = {}
        for name, spec in specs.items():
            value = container_labels(same[name]["Spec"]).get(label, "") if name in same else ""
            here = ids.get(name, "")
            if self._all_here and (value or name not in same):
                value = here or value
            elif name in same and (tag := self._tag(_image(spec), same.values())).has_moved:
                value = here or ",".join(sorted(tag.present))
            found[name] = with_container_label(spec, label, value)
        return found

    def _id_here(self, spec: Json) -> str:
        image, is_pulled = _image(spec), spec["Labels"][PULL] == PullPolicy.ALWAYS
        if image not in self._ids:
            if is_pulled:
                self._pull(image)
            self._ids[image] = image_id(self._client, image)
        return self._ids[image]

    def _pull(self, image: str) -> None:
        from cli.swarmctl.images.progress import FailedError  # noqa: PLC0415 - rarely needed
        from cli.swarmctl.images.transfer import pull_image  # noqa: PLC0415 - rarely needed

        try:
            pull_image(self._client, parse_reference(image).tagged(), out=None)
        except (ApiError, FailedError) as error:
            self.warnings.append(f"cannot check for a newer {image}: {error}")

    def _tag(self, image: str, services: Collection[Json]) -> _Tag:
        if self._tags is None:
            self._tags = _tags_on_nodes(self._client, self._stack, services)
            for name, tag in self._tags.items():
                if not tag.has_moved and (tag.failure or not tag.used):
                    reason = tag.failure or "its services have no containers"
                    self.warnings.append(_UNKNOWN.format(name, reason))
        return self._tags.get(image, _Tag())


def not_rolled_back(client: Client, stack: str, before: Collection[Json]) -> list[str]:
    """A message for each service that still runs the image that a rollback was to replace."""
    previous = {one["ID"]: _labelled_ids(one["Spec"]) for one in before}
    services = [
        one
        for one in (client.get("/services", **in_stack(stack)) if any(previous.values()) else ())
        if not job_kind(one) and previous.get(one["ID"], set()) - _labelled_ids(one["Spec"])
    ]
    tags = _tags_on_nodes(client, stack, services) if services else {}
    used = {pair for tag in tags.values() for pair in tag.used}
    return [
        f"service {one['Spec']['Name']} still runs the newer image, because it follows the tag "
        f"{_image(one['Spec'])}: give the earlier image that tag, and deploy again"
        for one in services
        if any((one["ID"], image) in used for image in previous[one["ID"]])
    ]


def _labelled_ids(spec: Json) -> set[str]:
    labels = container_labels(spec) if _follows_tag(spec) else {}
    return set((labels.get(BUILT_IMAGE) or labels.get(NODE_IMAGES, "")).split(",")) - {""}


def _tags_on_nodes(client: Client, stack: str, services: Collection[Json]) -> dict[str, _Tag]:
    """Compares the container of each slot's latest task with what its tag means on its node."""
    images = {one["ID"]: _image(one["Spec"]) for one in services}
    latest = {
        (task["ServiceID"], task.get("Slot") or task["NodeID"]): task
        for task in sorted(
            client.get("/tasks", **in_stack(stack)), key=lambda one: one["CreatedAt"]
        )
        if task["ServiceID"] in images and task.get("NodeID") and _has_started(task)
    }
    by_node: dict[str, list[Json]] = {}
    for task in latest.values():
        by_node.setdefault(task["NodeID"], []).append(task)

    def ask(node_id: str) -> tuple[dict[str, str], dict[str, str]] | str:
        node = client.with_timeout(NODE_TIMEOUT_SECONDS).on_node(node_id)
        try:
            containers = node.get("/containers/json", all="1", **in_stack(stack))
            names = {images[task["ServiceID"]] for task in by_node[node_id]}
            ids = {name: image_id(node, name) for name in names}
        except (ApiError, CannotConnectError) as error:
            return f"node {node_id}: {error}"
        return {one["Labels"].get(_TASK, ""): one["ImageID"] for one in containers}, ids

    queried = sorted(by_node)[:NODES_QUERIED_MAX]
    answers = dict(zip(queried, at_once(ask, queried), strict=True))
    tags: dict[str, _Tag] = {}
    for task in latest.values():
        image = images[task["ServiceID"]]
        tag = tags.setdefault(image, _Tag())
        answer = answers.get(task["NodeID"], f"only {NODES_QUERIED_MAX} nodes were checked")
        if isinstance(answer, str):
            tag.failure = answer
        elif used := answer[0].get(task["ID"]):
            present = answer[1][image] or used
            tag.used.add((task["ServiceID"], used))
            tag.present.add(present)
            tag.has_moved |= present != used
    return tags


def _has_started(task: Json) -> bool:
    """Whether it runs or has exited by itself. One that was shut down may be of a slot that is gone."""
    return task["Status"]["State"] in ("starting", "running", "complete", "failed")


def image_id(client: Client, image: str) -> str:
    """The id of an image on the client's node; "" if it is not there."""
    try:
        return str(client.get(f"/images/{image}/json")["Id"])
    except ApiError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return ""


def container_labels(spec: Json) -> Mapping[str, str]:
    """The labels of a service's containers."""
    return spec["TaskTemplate"]["ContainerSpec"].get("Labels") or {}


def with_container_label(spec: Json, label: str, value: str) -> Json:
    """The spec with that label; without it if the value is empty."""
    task = spec["TaskTemplate"]
    labels = {**container_labels(spec), label: value}
    if not value:
        del labels[label]
    container = {**task["ContainerSpec"], "Labels": labels}
    return {**spec, "TaskTemplate": {**task, "ContainerSpec": container}}


def _image(spec: Json) -> str:
    return str(spec["TaskTemplate"]["ContainerSpec"]["Image"])


def _follows_tag(spec: Json) -> bool:
    return PULL in (spec.get("Labels") or {}) and "@" not in _image(spec)
