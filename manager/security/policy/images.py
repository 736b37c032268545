"""Decides whether a ``deploy`` credential may run an image, and what a registry has to confirm first. Pure.

Nodes find an image by its digest under any name, and keep copies of private images. So a name alone proves nothing
when it comes with a digest, and neither does a name that was not granted.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from common.access.grants import Grant
from common.access.needed_grants import MissingGrantError
from common.errors import ForbiddenError
from common.images.reference import Reference, id_prefix, parse_reference
from common.labels.table import PULL
from common.model.container_spec import ContainerSpec
from common.model.service import Service, ServiceSpec
from common.services.revisions import current_revision, revisions_of, spec_of
from common.services.service_labels import PullPolicy
from common.services.task_image import own_build
from manager.orchestrator.spec_changes import auth_of
from manager.security.policy.rules import Subject
from manager.services.stacks.history import services_of


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageClaim:
    """An image that is allowed if its registry serves it with the spec's credentials."""

    subject: Subject
    image: Reference
    """With the digest that tasks will run, if there is one."""
    auth: str = field(repr=False)
    is_granted: bool = False
    """Its repository is allowed, so it is enough that its tag means this digest in the swarm."""
    is_unpinned: bool = False
    """Its tag could not be resolved, so tasks might get a cached image: no answer can allow it."""

    def refusal(self, reason: str) -> ForbiddenError:
        """The error if it is not confirmed."""
        if self.is_granted:
            error = self.subject.forbidden(f"the image {self.image.familiar}")
            error.hint = "neither its tag nor its registry has this digest: build or push it again"
            return error
        # The digest may be that of a cached image, which the caller must not learn.
        what = f"the image {replace(self.image, digest='').familiar}"
        lacking = self.subject.refusal(Grant.BASE_IMAGE, self.image.familiar_name, what)
        reason = f"{reason}; otherwise {lacking.reason}"
        return MissingGrantError(lacking.message, lacking.credential, lacking.own, reason=reason)


def image_claims(
    subject: Subject, service: Service, before: Service | None
) -> Iterator[ImageClaim]:
    """What must be confirmed for the image of a service. An image that ``before`` has or had needs nothing.

    Raises:
        ForbiddenError: no answer of a registry could allow the image.
    """
    ownership, spec = subject.ownership, service.spec
    text, pinned, pull = choice = _choice(spec, current_revision(service).image.digest)
    for other in (*filter(None, [before]), *_cloned_services(subject)):
        if any(choice == _choice(spec_of(other, r), r.image.digest) for r in revisions_of(other)):
            return
    if ownership.has(Grant.IMAGE, "*") or ownership.has(Grant.BASE_IMAGE, "*"):
        return
    if id_prefix(text) is not None:
        raise subject.refusal(Grant.BASE_IMAGE, "*", f"the image id {text}")
    image = parse_reference(text).tagged()
    may_use = ownership.may_use_image(image)
    if may_use and not image.digest:
        return
    tag = ownership.state.image_tags.get(replace(image, digest="").key)
    claim = ImageClaim(subject=subject, image=image, auth=auth_of(spec))
    if may_use:
        if tag is None or tag.digest != image.digest:
            yield replace(claim, is_granted=True)
        return
    digest = image.digest or pinned
    if tag is not None and not tag.is_released and digest in ("", tag.digest):
        raise claim.refusal("use an image of the stack, or one from a registry")
    if not digest and pull not in ("", PullPolicy.ALWAYS):
        raise claim.refusal(f"with {PULL.name}={pull} it needs a digest")
    yield replace(claim, image=replace(image, digest=digest), is_unpinned=not digest and not pull)


def _cloned_services(subject: Subject) -> Iterator[Service]:
    """On a clone, its services and those of its source, as far as they are the caller's."""
    ownership = subject.ownership
    if (clone := ownership.state.clone_named(subject.stack)) is not None:
        for stack in (clone.name, clone.source):
            yield from filter(ownership.owns, services_of(ownership.state, stack))


def follows_own_tag(subject: Subject, spec: ServiceSpec, digest: str) -> bool:
    """Whether tasks of a spec would run whatever the caller builds next under the name of their image."""
    text, pinned, _ = _choice(spec, digest)
    if pinned or "@" in text or id_prefix(text) is not None:
        return False
    return subject.ownership.owns_image(parse_reference(text))


def _choice(spec: ServiceSpec, digest: str) -> tuple[str, str, str]:
    """What decides the image of a task: its name, the digest that its tag is pinned to, and the pull policy."""
    container = spec.task_template.container_spec or ContainerSpec()
    pull = spec.labels.get(PULL.name, "")
    return own_build(container, spec.labels) or container.image, "" if pull else digest, pull
