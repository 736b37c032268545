"""Keeps the DNS provider's secret on the managers. ``apply`` runs these checks, so no race gets past them.

A secret can be set only if no stored spec names it, and from then on no spec can. So no rollback leads to it.
"""

from collections.abc import Iterable, Iterator

from common.errors import InvalidInputError
from common.model.secret import Secret
from common.model.service import ServiceSpec
from common.model.task import TaskSpec
from manager.store.state import State


def check_unused(state: State, secret: Secret) -> None:
    """Refuses a secret that workers have got, or can get.

    Raises:
        InvalidInputError: backups, a service, a task, a revision or a release has it.
    """
    users = (user for user, spec in _templates(state) if _has(spec, secret.id))
    backups = state.backup.config()
    has_backups = backups is not None and secret.id in backups.spec.secret_ids
    if user := "the backup settings" if has_backups else next(users, ""):
        raise InvalidInputError(
            f"secret {secret.spec.name} is used by {user}, so workers can get it",
            hint="create a secret that is only for the DNS provider",
        )


def refusal(secret: Secret) -> InvalidInputError:
    """For any other use of the provider's secret."""
    return InvalidInputError(
        f"secret {secret.spec.name} is the DNS provider's, and must stay on the managers",
        hint="create another secret",
    )


def _templates(state: State) -> Iterator[tuple[str, TaskSpec]]:
    for service in state.services.values():
        yield f"service {service.spec.name}", service.spec.task_template
    for service in state.services.values():
        earlier = service.previous_spec, *(one.spec for one in service.revisions)
        yield from _of_specs(f"an earlier revision of service {service.spec.name}", earlier)
    for release in state.releases.values():
        saved = [one.spec for one in release.members] + [one.spec for one in release.pending]
        yield from _of_specs(f"release {release.number} of stack {release.stack}", saved)
    for period in state.periods.values():
        earlier_specs = (member.spec for member in period.members)
        yield from _of_specs(f"a restore point of stack {period.stack}", earlier_specs)
    for task in state.tasks.values():
        yield f"a task of service {task.service_name}", task.spec


def _of_specs(user: str, specs: Iterable[ServiceSpec | None]) -> Iterator[tuple[str, TaskSpec]]:
    return ((user, spec.task_template) for spec in specs if spec is not None)


def _has(spec: TaskSpec, secret_id: str) -> bool:
    container = spec.container_spec
    return container is not None and any(one.secret_id == secret_id for one in container.secrets)
