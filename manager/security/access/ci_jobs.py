"""Reads a CI job from the claims of its identity token, and matches it against trust rules. Pure."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from common.errors import ConflictError, ForbiddenError, SwarmdError
from common.model.access import TrustRule, TrustSpec
from common.text.wording import and_more

CLAIM_CHARACTERS_MAX: Final = 200
"""Of a claim that is stored or quoted in an error."""
MISMATCHES_SHOWN_MAX: Final = 5
BRANCH_PREFIX: Final = "refs/heads/"
Claims = Mapping[str, object]


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """The claims of any provider under common names. A missing claim is ""."""

    repository_id: str
    repository: str
    ref: str
    """In full, such as ``refs/heads/main``."""
    environment: str
    event: str
    is_pull_request: bool
    actor: str
    sha: str
    run_id: str

    def recorded(self) -> dict[str, str]:
        """The claims that a credential keeps."""
        names = ("actor", "sha", "repository", "ref", "environment", "run_id")
        return {name: printable(value) for name in names if (value := getattr(self, name))}


@dataclass(frozen=True, slots=True, kw_only=True)
class Provider:
    """A CI system."""

    issuer: str
    """Of its public service."""
    id_hint: str
    read_job: Callable[[Claims], Job]
    ignores_environment_case: bool


def printable(claim: str) -> str:
    """A claim, shortened and without control characters."""
    return "".join(one if one.isprintable() else "?" for one in claim[:CLAIM_CHARACTERS_MAX])


def text_claim(claims: Claims, name: str) -> str:
    """A claim that is a string, otherwise ""."""
    value = claims.get(name)
    return value if isinstance(value, str) else ""


def _github_job(claims: Claims) -> Job:
    event, ref = text_claim(claims, "event_name"), text_claim(claims, "ref")
    return Job(
        repository_id=text_claim(claims, "repository_id"),
        repository=text_claim(claims, "repository"),
        ref=ref,
        environment=text_claim(claims, "environment"),
        event=event,
        is_pull_request=event.startswith(("pull_request", "merge_group"))
        or ref.startswith("refs/pull/"),
        actor=text_claim(claims, "actor"),
        sha=text_claim(claims, "sha"),
        run_id=text_claim(claims, "run_id"),
    )


def _gitlab_job(claims: Claims) -> Job:
    event, project_id = text_claim(claims, "pipeline_source"), text_claim(claims, "project_id")
    prefix = {"branch": BRANCH_PREFIX, "tag": "refs/tags/"}.get(text_claim(claims, "ref_type"))
    return Job(
        repository_id=project_id,
        repository=text_claim(claims, "project_path"),
        ref=prefix + text_claim(claims, "ref") if prefix else "",
        environment=text_claim(claims, "environment"),
        event=event,
        # A child pipeline has the source parent_pipeline, even if its parent is of a merge request.
        is_pull_request=event in ("merge_request_event", "external_pull_request_event")
        or text_claim(claims, "ref_path").startswith("refs/merge-requests/")
        or claims.get("job_project_id", project_id) != project_id,
        actor=text_claim(claims, "user_login"),
        sha=text_claim(claims, "sha"),
        run_id=text_claim(claims, "job_id"),
    )


PROVIDERS: Final = {
    "github": Provider(
        issuer="https://token.actions.githubusercontent.com",
        id_hint="`gh api repos/OWNER/NAME --jq .id` prints it",
        read_job=_github_job,
        ignores_environment_case=True,
    ),
    "gitlab": Provider(
        issuer="https://gitlab.com",
        id_hint="it is the project ID under Settings > General, and CI_PROJECT_ID in a job",
        read_job=_gitlab_job,
        ignores_environment_case=False,
    ),
}


def job_of(spec: TrustSpec, claims: Claims) -> Job:
    """The job, as the provider of a rule describes it."""
    return PROVIDERS[spec.provider].read_job(claims)


def rules_of_repository(rules: Iterable[TrustRule], claims: Claims) -> list[TrustRule]:
    """The rules for the token's issuer and repository, by name. No error may mention any other."""
    own = (
        rule
        for rule in rules
        if rule.spec.issuer == claims.get("iss")
        and rule.spec.repository_id == job_of(rule.spec, claims).repository_id
    )
    return sorted(own, key=lambda rule: rule.spec.name)


def choose_rule(rules: Iterable[TrustRule], claims: Claims, name: str) -> TrustRule | SwarmdError:
    """The one rule that admits a token, or the refusal. ``name`` selects a rule, unless it is empty."""
    own = [rule for rule in rules_of_repository(rules, claims) if name in ("", rule.spec.name)]
    if not own:
        ids = (text_claim(claims, key) for key in ("repository_id", "project_id"))
        named = f" named {printable(name)}" if name else ""
        return ForbiddenError(
            f"there is no trust rule{named} for repository id {printable(max(ids))!r}",
            hint="ask an administrator to create one with `swarmctl access trust create`",
        )
    addressed = [rule for rule in own if claims.get("aud") in _audiences(rule.spec)]
    if not addressed:
        expected = and_more(sorted({rule.spec.audience for rule in own}))
        return ForbiddenError(
            "the identity token has the wrong audience",
            hint=f"request it with the single audience {expected}",
        )
    reasons = [(rule, _mismatch(rule.spec, job_of(rule.spec, claims))) for rule in addressed]
    matching = [rule for rule, reason in reasons if not reason]
    if len(matching) > 1:
        names = and_more([rule.spec.name for rule in matching])
        return ConflictError(
            f"several trust rules match this job: {names}", hint="choose one with --rule"
        )
    if matching:
        return matching[0]
    shown = (f"{rule.spec.name} {reason}" for rule, reason in reasons[:MISMATCHES_SHOWN_MAX])
    return ForbiddenError(f"no trust rule matches this job: {'; '.join(shown)}")


def _audiences(spec: TrustSpec) -> tuple[str, list[str]]:
    """A token with further audiences could be presented by any of them."""
    return spec.audience, [spec.audience]


def _mismatch(spec: TrustSpec, job: Job) -> str:
    if not spec.allow_pull_requests and not job.event:
        return "requires a token that names its event"
    if not spec.allow_pull_requests and job.is_pull_request:
        return f"does not allow pull or merge requests (event {printable(job.event)})"
    if spec.branch and job.ref != BRANCH_PREFIX + spec.branch:
        return f"requires branch {spec.branch}, but the job runs on {printable(job.ref) or 'none'}"
    wanted, actual = spec.environment, job.environment
    if PROVIDERS[spec.provider].ignores_environment_case and actual.isascii():
        wanted, actual = wanted.lower(), actual.lower()
    if wanted and wanted != actual:
        shown = printable(job.environment) or "none"
        return f"requires environment {spec.environment}, but the job has {shown}"
    return ""
