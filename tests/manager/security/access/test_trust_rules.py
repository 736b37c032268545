"""Which trust rules are valid, and which jobs they admit."""

from dataclasses import replace

import pytest

from common.errors import InvalidInputError
from common.model.access import AccessRole, Rights, TrustRule, TrustSpec
from manager.security.access.ci_jobs import choose_rule, job_of
from manager.security.access.trust_rules import checked_spec, warnings_for
from tests.support.mock_issuer import GITHUB, GITLAB, SHA

SPEC = TrustSpec(name="ci", provider="github", repository_id="42", branch="main")
ISSUER = "https://issuer.test"
PRODUCTION = {"branch": "", "environment": "production"}
PULL = "does not allow pull or merge requests"


def rule(**fields) -> TrustRule:
    spec = replace(SPEC, issuer=ISSUER, audience="swarm", **fields)
    return TrustRule(id=spec.name, spec=spec)


def choice(rules, job, name="") -> str:
    chosen = choose_rule(rules, {"iss": ISSUER, "aud": "swarm"} | job, name)
    return f"admitted by {chosen.id}" if isinstance(chosen, TrustRule) else str(chosen)


GITHUB_CASES = {
    "its branch": ({}, {}, "admitted"),
    "one audience in a list": ({}, {"aud": ["swarm"]}, "admitted"),
    "two audiences": ({}, {"aud": ["swarm", "cloud"]}, "single audience swarm"),
    "a longer audience": ({}, {"aud": "swarm2"}, "wrong audience"),
    "another issuer": ({}, {"iss": ISSUER + "/other"}, "no trust rule for"),
    "the same name with another id": ({}, {"repository_id": "43"}, "for repository id '43'"),
    "an id that is a number": ({}, {"repository_id": 42}, "no trust rule for"),
    "another branch": ({}, {"ref": "refs/heads/main2"}, "runs on refs/heads/main2"),
    "a tag named like the branch": ({}, {"ref": "refs/tags/main"}, "requires branch main"),
    "no ref": ({}, {"ref": ""}, "requires branch main"),
    "no event": ({}, {"event_name": None}, "names its event"),
    "a pull request on the base branch": ({}, {"event_name": "pull_request_target"}, PULL),
    "a merge queue": (PRODUCTION, {"event_name": "merge_group"}, PULL),
    "a pull request's ref": (PRODUCTION, {"ref": "refs/pull/1/merge"}, PULL),
    "an allowed pull request": (
        PRODUCTION | {"allow_pull_requests": True},
        {"event_name": "pull_request", "ref": "refs/pull/1/merge", "environment": "production"},
        "admitted",
    ),
    "a tag with the environment in any case": (
        PRODUCTION,
        {"ref": "refs/tags/v1", "environment": "Production"},
        "admitted",
    ),
    "no environment": (PRODUCTION, {}, "requires environment production, but the job has none"),
    "the environment on another branch": (
        {"environment": "production"},
        {"environment": "production", "ref": "refs/heads/dev"},
        "requires branch",
    ),
}
GITLAB_CASES = {
    "its branch": ({}, {}, "admitted"),
    "a tag named like the branch": ({}, {"ref_type": "tag"}, "runs on refs/tags/main"),
    "no type of ref": ({}, {"ref": "refs/heads/main", "ref_type": None}, "requires branch"),
    "GitHub's claim": ({}, {"project_id": "43", "repository_id": "42"}, "no trust rule for"),
    "a merge request": ({}, {"pipeline_source": "merge_request_event"}, PULL),
    "an external pull request": ({}, {"pipeline_source": "external_pull_request_event"}, PULL),
    "the ref of a merge request": ({}, {"ref_path": "refs/merge-requests/1/head"}, PULL),
    "a job in another project": ({}, {"job_project_id": "43"}, PULL),
    "its environment": (PRODUCTION, {"environment": "production"}, "admitted"),
    "an environment in another case": (PRODUCTION, {"environment": "Production"}, "requires env"),
}


@pytest.mark.parametrize(("fields", "claims", "expected"), GITHUB_CASES.values(), ids=GITHUB_CASES)
def test_github_job_with(fields, claims, expected):
    assert expected in choice([rule(**fields)], GITHUB | claims)


@pytest.mark.parametrize(("fields", "claims", "expected"), GITLAB_CASES.values(), ids=GITLAB_CASES)
def test_gitlab_job_with(fields, claims, expected):
    assert expected in choice([rule(provider="gitlab", **fields)], GITLAB | claims)


def test_several_matching_rules_need_a_name():
    rules = [rule(name="one"), rule(name="two"), rule(name="dev", branch="dev")]
    assert "several trust rules match this job: one and two" in choice(rules, GITHUB)
    assert choice(rules, GITHUB, "two") == "admitted by two"
    assert "dev requires branch dev" in choice(rules, GITHUB, "dev")


@pytest.mark.parametrize("name", ["", "billing"])
@pytest.mark.parametrize("claims", [{"ref": "x"}, {"aud": "x"}, {"repository_id": "1"}])
def test_rules_of_other_repositories_do_not_change_a_refusal(claims, name):
    other = rule(name="billing", repository_id="43")
    assert choice([rule(), other], GITHUB | claims, name) == choice([rule()], GITHUB | claims, name)


@pytest.mark.parametrize(("provider", "job"), [("github", GITHUB), ("gitlab", GITLAB)])
def test_recorded_claims_are_alike_and_bounded(provider, job):
    claims = job | {"environment": "\x1b" + "x" * 1000, "email": "anna@example.com"}
    assert job_of(replace(SPEC, provider=provider), claims).recorded() == {
        "actor": "anna",
        "sha": SHA,
        "repository": "acme/shop",
        "ref": "refs/heads/main",
        "environment": "?" + "x" * 199,
        "run_id": "7",
    }


def test_defaults():
    assert checked_spec(SPEC, "abc") == replace(
        SPEC,
        issuer="https://token.actions.githubusercontent.com",
        audience="swarmd:abc",
        lifetime_seconds=3600,
    )
    assert checked_spec(replace(SPEC, issuer="http://[::1]:80/"), "a").issuer == "http://[::1]:80"


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"repository_id": ""}, "needs a repository id"),
        ({"repository_id": "acme/shop"}, "gh api repos/OWNER/NAME"),
        ({"repository_id": "acme/shop", "provider": "gitlab"}, "CI_PROJECT_ID"),
        ({"provider": "jenkins"}, "use github or gitlab"),
        ({"branch": ""}, "a branch, an environment, or both"),
        ({"branch": "release/*"}, "invalid branch"),
        ({"branch": "refs/tags/v1"}, "invalid branch"),
        ({"environment": "review/*"}, "invalid environment"),
        ({"issuer": "http://issuer.test"}, "must use https"),
        ({"issuer": "http://127.0.0.1.issuer.test"}, "must use https"),
        ({"issuer": "http://127.0.0.1@issuer.test"}, "invalid issuer"),
        ({"issuer": "https://issuer.test/?a"}, "invalid issuer"),
        ({"issuer": "https://issuer.test:99999"}, "invalid issuer"),
        ({"issuer_ca": "-----BEGIN PRIVATE KEY-----"}, "no key"),
        ({"audience": "a b"}, "invalid audience"),
        ({"lifetime_seconds": 3601}, "at most 1h"),
        ({"name": "local"}, "invalid name"),
        ({"rights": Rights(role=AccessRole.DEPLOY)}, "stack"),
    ],
)
def test_invalid_rule(fields, message):
    with pytest.raises(InvalidInputError, match=message):
        checked_spec(replace(SPEC, **fields), "abc")


def test_broad_rules_get_warnings():
    admin = Rights(role=AccessRole.ADMIN)
    broad = replace(SPEC, **PRODUCTION, allow_pull_requests=True, rights=admin)
    assert (len(warnings_for(SPEC)), len(warnings_for(broad))) == (0, 3)
