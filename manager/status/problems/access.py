"""Problems of credentials and of the API port."""

from collections.abc import Iterator
from typing import Final

from common.model.access import Credential
from common.model.cluster import Cluster
from common.model.engine_json import rfc3339
from common.model.node import Node, Role
from manager.cluster.reasons import swarmctl
from manager.security.access.credentials import DAY_SECONDS, issuer_digest, lifetime_of
from manager.status.problems.problem import ObjectType, Problem, Severity, node_problem

WARNING_SECONDS: Final = 14 * DAY_SECONDS
WARNING_FRACTION: Final = 0.2
"""A short-lived credential is reported only in this last part of its lifetime."""


def credential_problems(credential: Credential, cluster: Cluster, now: float) -> Iterator[Problem]:
    """A named credential that is about to expire, or that a rotation of the root CA invalidates."""
    if credential.revoked_at or credential.trust_rule_id or credential.expires_at <= now:
        return
    lifetime = lifetime_of(credential)
    if credential.issuer_digest != issuer_digest(cluster.root_ca):
        kind, state = "old-root", "issued by the previous root CA"
    elif credential.expires_at - now < min(WARNING_SECONDS, lifetime * WARNING_FRACTION):
        kind, state = "expiring", f"expires {rfc3339(int(credential.expires_at))}"
    else:
        return
    yield Problem(
        type=ObjectType.CREDENTIAL,
        id=credential.id,
        name=credential.name,
        kind=kind,
        state=state,
        severity=Severity.WARNING,
        command=swarmctl("access renew", credential.name),
        reasons=(f"renew it with `swarmctl access renew {credential.name}`, or revoke it",),
    )


def api_port_problems(node: Node, cluster: Cluster) -> Iterator[Problem]:
    """A manager that cannot open the API port."""
    report = cluster.api_listeners.get(node.id)
    if report is not None and report.error and cluster.api.port and node.spec.role is Role.MANAGER:
        yield node_problem(
            node, "api-port", "API port closed", report.error, command=swarmctl("access port")
        )
