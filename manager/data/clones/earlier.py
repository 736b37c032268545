"""The release that belongs to the data of a backup or a restore point. Pure."""

from collections.abc import Iterator
from dataclasses import replace

from common.errors import NotFoundError
from common.model.backup import Backup, ImageBackup
from common.model.network import Network, NetworkSpec
from common.model.stack import STACK_LABEL, StackPeriod
from common.releases.latest import pending_release
from manager.data.clones.objects import SourceRelease, release_of
from manager.orchestrator.spec_changes import image_of
from manager.services.stacks.history import history_of, services_of
from manager.services.stacks.rewound import members_of
from manager.store.state import State


def of_backup(state: State, saved: State, backup: Backup, stack: str) -> SourceRelease:
    """The release in ``saved``, the state of the backup; raises ``NotFoundError`` if it lacks the stack."""
    if not services_of(saved, stack):
        raise NotFoundError(f"backup {backup.id} has no services of stack {stack}")
    # A backup reads the volumes after the state.
    starts = (release.created_at for release in history_of(state, stack))
    is_mixed = pending_release(saved, stack) or any(
        backup.started_at < start < backup.ended_at for start in starts
    )
    warning = f"stack {stack} was deployed during the backup: the data may have migrations of the next release"
    return replace(
        release_of(saved, stack), is_earlier=True, warnings=(warning,) if is_mixed else ()
    )


def of_period(state: State, period: StackPeriod | None) -> SourceRelease:
    """The release of a restore point; raises ``NotFoundError`` without a period."""
    if period is None:
        raise NotFoundError("the services of that time are no longer known")
    return SourceRelease(
        state=state,
        members=members_of(state, period),
        completed=period.completed,
        number=period.release,
        is_earlier=True,
        # A period has only their names, so the prefix tells them from external networks.
        removed_networks=tuple(
            Network(id=key, spec=NetworkSpec(name=name, labels={STACK_LABEL: period.stack}))
            for key, name in period.networks.items()
            if key not in state.networks and name.startswith(f"{period.stack}_")
        ),
    )


def saved_images(backup: Backup, release: SourceRelease) -> Iterator[ImageBackup]:
    """The images in a backup that its release names by digest or ID."""
    used = {member.image.digest for member in release.members}
    used.update(image_of(spec).rpartition("@")[2] for spec in release.specs)
    return (image for image in backup.images if (image.id or image.digest) in used)
