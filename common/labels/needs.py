"""The column ``needs`` of the label table. ``common.specs.label_needs`` enforces it. Pure."""

from enum import Enum, auto
from typing import Final, NamedTuple

from common.errors import ConflictError, InvalidInputError, SwarmdError


class Condition(Enum):
    """What must hold. The value describes it on the reference page."""

    FEATURE = "feature `{other}`"
    LABEL = "`{other}`"
    LABEL_NOT_OFF = "`{other}` not off"
    NO_LABEL = "no `{other}`"
    NO_VALUE = "no `{other}={value}`"
    ROUTE = "a route"
    REPLICATED = "a replicated service"
    JOB = "a job"
    JOB_OR_MIGRATION = "a job or migration"
    NO_JOB = "no job"
    NO_MIGRATION = "no migration"
    NO_PUBLISHED_PORT = "no published port"
    NO_HOST_NETWORK = "no network `host` or `none`"
    FOLLOWED_VOLUME = "a pinned local volume"
    NO_SINGLE_WRITER = "no volume with a single writer"
    SHORT_STOP = "a stop grace period of at most 1h"


class When(Enum):
    """The values of a label that have the requirement."""

    PRESENT = auto()
    NOT_OFF = auto()
    NOT_EMPTY = auto()
    """Neither 0 nor blank."""
    ROUTED = auto()
    """It lists a route, and all labels of the routes are valid."""


class Stage(Enum):
    """Where the API checks a requirement.

    A rollback passes only the last stage, so it can return to a spec that release 0.1.0 stored unchecked.
    """

    PARSE = auto()
    """With the syntax of a spec that a client has sent."""
    REQUEST = auto()
    """Before a registry is asked for the image of that spec, or its ``swarmd.update.action`` runs."""
    WRITE = auto()
    """Before the spec is stored, also by ``service rollback``."""


class Requirement(NamedTuple):
    """One thing that a label of a service needs."""

    condition: Condition
    refusal: str
    """This and the hint may contain ``{label}``, ``{flag}``, ``{other}``, ``{value}``, and ``{found}``: the volume or
    network that violates the condition."""
    hint: str = ""
    other: str = ""
    """The name of the feature or label in the condition."""
    value: str = ""
    when: When = When.PRESENT
    stage: Stage = Stage.PARSE
    error: type[SwarmdError] = InvalidInputError


def feature(name: str, subject: str, stage: Stage) -> Requirement:
    """A name in ``common.features``: a leader of an older release would ignore the label."""
    return Requirement(
        Condition.FEATURE,
        subject + " needs the feature {other}, which this swarm has not enabled yet",
        "upgrade swarmd on all managers; `swarmctl status` lists them",
        name,
        stage=stage,
        error=ConflictError,
    )


def unless_off(condition: Condition, refusal: str, hint: str, other: str = "") -> Requirement:
    """A requirement of every stored spec in which the label is not ``off``."""
    return Requirement(condition, refusal, hint, other, when=When.NOT_OFF, stage=Stage.WRITE)


def excludes(other: str, hint: str, when: When = When.PRESENT) -> Requirement:
    """The other label must be absent."""
    refusal = "{label} and {other} are mutually exclusive"
    return Requirement(Condition.NO_LABEL, refusal, hint, other, when=when)


def excludes_value(other: str, value: str) -> Requirement:
    """The other label must not have this value."""
    refusal = "{label} cannot be combined with {other}={value}"
    return Requirement(Condition.NO_VALUE, refusal, other=other, value=value, when=When.NOT_EMPTY)


# The names of ``common.features``, which would load the data model into every swarmctl command.
ROLLOUTS: Final = feature("rollouts", "the label {label}", Stage.REQUEST)
JOBS: Final = feature("jobs", "the label {label}", Stage.REQUEST)
REQUESTS: Final = feature("requests", "{label}", Stage.WRITE)
ROUTES: Final = feature("routes", "a route", Stage.WRITE)._replace(when=When.ROUTED)
ROUTE_PROTECTION: Final = feature("protection", "{label}", Stage.WRITE)
"""For options of routes: a manager of release 0.3.0 serves no route of a service with an option that it lacks."""
ROUTE_GUARDS: Final = feature("guards", "{label}", Stage.WRITE)
"""Likewise for a manager of release 0.4.0."""
STANDBY: Final = feature("standby", "swarmd.volume.standby", Stage.WRITE)._replace(
    error=InvalidInputError  # the status code of release 0.3.0
)
ROUTE: Final = unless_off(
    Condition.ROUTE, "{label} needs a route", "give the service one, or use --{flag} off"
)
REPLICATED: Final = unless_off(
    Condition.REPLICATED,
    "{label} needs a replicated service",
    "remove it from global services, jobs and migrations",
)
NO_ROUTE_FOR_OPTION: Final = (
    "the service has no route: add one with swarmd.route, or remove this label"
)
"""Also from ``common.routes.labels``, with which swarmctl checks its flags."""
