"""How a rehearsal that does not succeed ends, against a real API in which no loop runs."""

# ruff: noqa: F811 - the fixture shop
import asyncio

import pytest

from cli.swarmctl.compose.clone import OUTBOUND_HINT, Clone
from cli.swarmctl.compose.rehearsal import Asked, rehearse_and_deploy
from cli.swarmctl.compose.run import Options, Waiting
from cli.swarmctl.errors import FailureError, failure
from common.errors import InvalidInputError
from common.model.service import Outcome
from tests.cli.swarmctl.compose.test_rehearsal_plan import images  # noqa: F401 - a fixture
from tests.cli.swarmctl.compose.test_settings import shop  # noqa: F401 - a fixture

pytestmark = pytest.mark.usefixtures("images")


@pytest.fixture
def rehearse(shop, folder):
    async def rehearse(keys="", **asked):
        project = folder.load(f"services: {{web: {{image: 'a:1', {keys}}}}}")

        def work():
            try:
                rehearse_and_deploy(
                    shop.client, project, Options(), Waiting(waits=False), Asked(**asked)
                )
            except KeyboardInterrupt:  # it would stop the event loop
                raise failure("Ctrl-C") from None

        await asyncio.to_thread(work)

    return rehearse


async def test_a_new_stack_is_deployed_with_a_note_unless_only_a_rehearsal_is_asked(
    shop, rehearse, capsys
):
    await rehearse(deploys=False)
    assert "does not exist yet" in capsys.readouterr().err
    assert not shop.state.services
    await rehearse()
    assert "without a rehearsal" in capsys.readouterr().err
    assert (len(shop.state.services), len(shop.state.clones)) == (1, 0)


async def test_what_a_copy_cannot_have_costs_no_copy(shop, rehearse):
    await shop.deploy(volumes=[])
    with pytest.raises(InvalidInputError, match="shop_web can write to the host path /srv"):
        await rehearse("volumes: ['/srv:/srv']")
    assert not shop.state.clones


@pytest.mark.parametrize(
    ("error", "allows", "reason", "has_hint"),
    [
        (KeyboardInterrupt(), False, "the client was interrupted", False),
        (failure("failed\n  | duplicate key"), False, "failed", False),
        (failure("failed\n  | bad address 'mail'"), False, "failed", True),
        (failure("failed\n  | bad address 'mail'"), True, "failed", False),
    ],
)
async def test_a_failure_ends_the_rehearsal_and_deploys_nothing(
    shop, rehearse, monkeypatch, capsys, *, error, allows, reason, has_hint
):
    def fail(*_):
        raise error

    await shop.deploy(volumes=[])
    before = shop.service
    monkeypatch.setattr(Clone, "wait_for_data", fail)
    with pytest.raises(FailureError) as caught:
        await rehearse(allows_outbound=allows)
    text = f"{caught.value}{capsys.readouterr().err}"
    assert "stack shop and its data are untouched" in text
    assert (OUTBOUND_HINT in text) is has_hint
    [clone] = shop.state.clones.values()
    assert (clone.rehearsal.outcome, clone.rehearsal.reason) == (Outcome.FAILED, reason)
    assert shop.service == before


async def test_the_tag_of_a_build_is_removed_after_a_success_and_after_a_failure(
    shop, folder, images
):
    def run(keys):
        project = folder.load(f"services: {{web: {{build: ., {keys}}}}}")
        options, waiting = Options(builds="always"), Waiting(waits=False)
        rehearse_and_deploy(shop.client, project, options, waiting, Asked())

    await asyncio.to_thread(run, "")
    assert list(images.tags) == ["a:1", "shop-web:latest"]
    with pytest.raises(InvalidInputError, match="host path"):
        await asyncio.to_thread(run, "volumes: ['/srv:/srv']")
    assert list(images.tags) == ["a:1", "shop-web:latest"]
