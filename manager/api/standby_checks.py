"""Refuses a spec whose standby or failover could never work."""

from common.errors import InvalidInputError
from common.features import STANDBY, is_enabled
from common.labels.table import (
    DISCONNECT_STOP_AFTER,
    VOLUME_FAILOVER_MAX_LOSS,
    VOLUME_PIN,
    VOLUME_STANDBY,
    Label,
)
from common.model.cluster import Cluster
from common.model.service import Service, ServiceSpec
from common.services.disconnect import stop_after_seconds
from common.services.service_volumes import volumes_of_service
from common.services.standby_labels import failover_seconds, max_loss_seconds, standby_seconds
from common.text.spans import exact_span
from manager.volumes.claims import follows_volumes


def check_standby(cluster: Cluster | None, spec: ServiceSpec) -> None:
    """Checks the labels of a standby and a failover together.

    Raises:
        InvalidInputError: says what the spec lacks.
    """
    if spec.labels.keys().isdisjoint((VOLUME_STANDBY.name, VOLUME_FAILOVER_MAX_LOSS.name)):
        return
    if cluster is None or not is_enabled(cluster, STANDBY):
        raise InvalidInputError(
            f"{VOLUME_STANDBY.name} needs the feature {STANDBY}, which this swarm has not enabled yet",
            hint="upgrade swarmd on all managers; `swarmctl status` lists them",
        )
    interval, loss = standby_seconds(spec.labels), max_loss_seconds(spec.labels)
    if interval is None:
        if loss is not None:
            raise _needs(VOLUME_STANDBY, "1m", "a failover switches to the standby")
        return
    _check_volumes(Service(id="", spec=spec))
    if loss is not None:
        _check_loss(cluster, spec, interval, loss)


def _needs(label: Label, example: str, reason: str) -> InvalidInputError:
    return InvalidInputError(
        f"{VOLUME_FAILOVER_MAX_LOSS.name} needs {label.name}, because {reason}",
        hint=f"add --{label.flag} {example}, or --{VOLUME_FAILOVER_MAX_LOSS.flag} off",
    )


def _check_volumes(service: Service) -> None:
    volumes = volumes_of_service(service, 1) if follows_volumes(service) else ()
    if not any(volume.is_pinned and not volume.options_digest for volume in volumes):
        raise InvalidInputError(
            f"{VOLUME_STANDBY.name} needs a named volume that the service's tasks follow",
            hint="bind mounts, anonymous volumes, volumes with driver options or "
            f"{VOLUME_PIN.name}=false, and those of global services get no standby",
        )


def _check_loss(cluster: Cluster, spec: ServiceSpec, interval: float, loss: float) -> None:
    if stop_after_seconds(spec.labels) is None:
        raise _needs(DISCONNECT_STOP_AFTER, "30s", "the old task must be certain to stop")
    fence = failover_seconds(cluster, spec)
    if loss < interval + fence:
        raise InvalidInputError(
            f"{VOLUME_FAILOVER_MAX_LOSS.name} must be at least {exact_span(interval + fence)}",
            hint=f"the standby can be {exact_span(interval)} old, and a task that is cut off is "
            f"certain to have stopped only {exact_span(fence)} later",
        )
