"""Credentials, their rights, trust rules, and the settings of the API port."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from common.model.fields import NOT_IN_JSON, Bytes, CalendarTime, Seconds, called
from common.model.meta import Stored


class AccessRole(StrEnum):
    """The role of a credential."""

    VIEW = "view"
    DEPLOY = "deploy"
    ADMIN = "admin"


@dataclass(frozen=True, slots=True, kw_only=True)
class Rights:
    """What a credential may do."""

    role: AccessRole = AccessRole.VIEW
    stacks: tuple[str, ...] = ()
    """The stacks of the role ``deploy``."""
    grants: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """What that role may use beyond its stacks, by ``common.access.grants.Grant``. Unknown kinds grant nothing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Credential(Stored):
    """A credential. Its id is the common name of its client certificate."""

    name: str
    rights: Rights = field(default_factory=Rights)
    expires_at: CalendarTime = 0.0
    revoked_at: CalendarTime = 0.0
    created_by: str = ""
    fingerprint: Bytes = field(default=b"", metadata=NOT_IN_JSON)
    """SHA-256 of the one certificate that is valid for it."""
    issuer_digest: Bytes = field(default=b"", metadata=NOT_IN_JSON)
    """SHA-256 of the root CA that signed that certificate."""
    trust_rule_id: str = ""
    """The rule that admitted the identity token for which it was issued; "" for ``access create``."""
    claims: Mapping[str, str] = field(default_factory=dict)
    """The claims of that token that identify the job."""
    keep_until: CalendarTime = field(default=0.0, metadata=NOT_IN_JSON)
    """The record is not deleted before this time: it keeps that token from being used again."""
    issued_at: CalendarTime = field(default=0.0, metadata=NOT_IN_JSON)
    """When its certificate was signed; 0.0: at ``updated_at``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TrustSpec:
    """Which CI jobs may log in with their identity token, and the credential that they get."""

    name: str = ""
    provider: str = ""
    """A key of ``manager.security.access.ci_jobs.PROVIDERS``."""
    issuer: str = ""
    issuer_ca: str = called("IssuerCA", default="")
    """PEM certificates that replace the system's roots for the issuer."""
    audience: str = ""
    repository_id: str = ""
    branch: str = ""
    environment: str = ""
    allow_pull_requests: bool = False
    rights: Rights = field(default_factory=Rights)
    lifetime_seconds: Seconds = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class TrustRule(Stored):
    """A trust rule. Of its spec, only the grants can change."""

    spec: TrustSpec
    created_by: str = ""
    last_login_at: CalendarTime = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiSettings:
    """The port on which managers accept credentials."""

    port: int = 0
    """0: closed."""
    names: tuple[str, ...] = ()
    """DNS names and IP addresses for the server certificates, besides each manager's advertised address."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiListener:
    """One manager's report on its API port."""

    settings: ApiSettings = field(default_factory=ApiSettings)
    """The settings that it has tried to apply."""
    error: str = ""
    """Why it does not listen."""
