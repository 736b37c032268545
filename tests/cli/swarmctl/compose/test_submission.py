"""swarmctl submits a whole release, against a real API."""

import pytest

from cli.swarmctl.client import CannotConnectError, Client
from cli.swarmctl.compose import submission
from manager.api import submissions
from tests.cli.swarmctl.compose.test_settings import shop  # noqa: F401 - a fixture


@pytest.fixture
def stack(shop):  # noqa: F811
    return shop


async def test_the_number_of_requests_does_not_grow_with_the_services(stack, monkeypatch):
    answer, requests, counts = Client._answer, [], []

    def counted(*arguments, **options):
        requests.append(arguments[2])
        return answer(*arguments, **options)

    monkeypatch.setattr(Client, "_answer", counted)
    stack.top = {"configs": {"site": {"content": "text"}}}
    for services in (2, 60):
        for image in ("a:1", "a:2", "a:2"):
            requests.clear()
            others = {
                f"s{number}": {"image": image, "configs": ["site"]} for number in range(services)
            }
            await stack.deploy(others=others)
            counts.append(len(requests))
    assert (counts[1:3], len(stack.state.services)) == (counts[4:], 61)


@pytest.mark.parametrize("side", [submission, submissions])
async def test_the_client_writes_a_release_that_is_too_large_for_the_leader(
    stack, monkeypatch, side
):
    monkeypatch.setattr(side, "SUBMISSION_BYTES_MAX", 100)
    assert "must stay connected" in (await stack.deploy()).err
    assert stack.service


async def test_a_submission_whose_response_is_lost_is_applied_once(stack, monkeypatch):
    await stack.deploy()
    post, lost = Client.post, []

    def losing(client, path, *arguments, **query):
        found = post(client, path, *arguments, **query)
        if path.endswith("/apply") and not lost:
            lost.append(path)
            raise CannotConnectError("connection reset")
        return found

    monkeypatch.setattr(Client, "post", losing)
    assert (await stack.deploy("a:2")).out == "Updating service shop_web\n"
    assert (len(lost), len(stack.service.revisions)) == (1, 2)
