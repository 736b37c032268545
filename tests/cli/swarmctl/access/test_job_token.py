"""Requests to GitHub's token service."""

import pytest

from cli.swarmctl.access import job_token
from cli.swarmctl.errors import FailureError
from common.system.stopwatch import now
from tests.support.mock_issuer import mock_issuer


@pytest.fixture
def issuer(monkeypatch):
    monkeypatch.setattr(job_token, "RETRY_SECONDS", (0,) * 6)
    with mock_issuer(now) as made:
        yield made


def token_of(environment):
    return job_token.token_source(environment, "audience", from_stdin=False)()


def test_a_transient_failure_is_retried(issuer, capsys):
    issuer.token_failures = [503, 502, 504, 500, 429, b'{"val']
    assert token_of(issuer.github_environment).count(".") == 2
    assert capsys.readouterr().err.count("retrying") == 6


@pytest.mark.parametrize(("status", "requests"), [(503, 7), (401, 1), (403, 1)])
def test_retries_are_limited_and_not_for_refusals(issuer, status, requests):
    issuer.token_failures = [status] * 20
    with pytest.raises(FailureError, match=f"status {status}"):
        token_of(issuer.github_environment)
    assert len(issuer.requests) == requests


def test_a_connection_failure_is_retried(issuer, capsys):
    with mock_issuer(now) as gone:
        environment = gone.github_environment
    with pytest.raises(FailureError, match="refused"):
        token_of(environment)
    assert capsys.readouterr().err.count("retrying") == 6
