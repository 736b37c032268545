"""How a rehearsal that does not succeed ends, against a real API in which no loop runs."""

# ruff: noqa: F811 - the fixture shop
import asyncio
from dataclasses import replace

import pytest

from cli.swarmctl.compose.clone import OUTBOUND_HINT, Clone
from cli.swarmctl.compose.rehearsal import Asked, rehearse_and_deploy
from cli.swarmctl.compose.run import Options, Waiting
from cli.swarmctl.errors import FailureError, failure
from common.errors import InvalidInputError
from common.features import REWINDS, SUPPORTED
from common.model.service import Outcome
from tests.cli.swarmctl.compose.test_rehearsal_plan import images  # noqa: F401 - a fixture
from tests.cli.swarmctl.compose.test_settings import shop  # noqa: F401 - a fixture

pytestmark = pytest.mark.usefixtures("images")


@pytest.fixture
async def rehearse(shop, folder):
    for node in list(shop.state.nodes.values()):
        await shop.store(replace(node, description=replace(node.description, features=SUPPORTED)))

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


async def test_a_path_that_would_start_empty_fails_the_rehearsal(shop, rehearse, monkeypatch):
    await shop.deploy(volumes=[])
    lost = {"/data of service shop_web": False}
    monkeypatch.setattr("cli.swarmctl.compose.data_copy.lost_paths", lambda *_: lost)
    with pytest.raises(FailureError, match="If this is intended"):
        await rehearse()
    [clone] = shop.state.clones.values()
    assert clone.rehearsal.outcome is Outcome.FAILED
    assert "/data of service shop_web would start empty" in clone.rehearsal.reason


async def test_older_managers_promise_no_blocked_ports(shop, rehearse, monkeypatch, capsys):
    def fail(*_):
        raise failure("failed")

    await shop.deploy(volumes=[])
    cluster = shop.state.cluster()
    await shop.store(replace(cluster, features=tuple({*cluster.features} - {REWINDS})))
    monkeypatch.setattr(Clone, "wait_for_data", fail)
    with pytest.raises(FailureError, match="but the copy could reach the ports and routes"):
        await rehearse(allows_outbound=True)
    assert "upgrade swarmd on all nodes" in capsys.readouterr().err
