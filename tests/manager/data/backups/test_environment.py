"""A stored secret keeps its meaning, whether release 0.2.0 or 0.3.0 stored it."""

from dataclasses import replace
from pathlib import Path

import pytest

from common.model.backup import BackupOutcome
from common.model.secret import Secret, SecretSpec
from common.restic.errors import Failure, ResticError
from manager.data.backups.environment import environment_of
from manager.data.backups.storage import ResticStorage, open_storage
from manager.store.changes import Create
from tests.support.fake_backups import SPEC, with_backups
from tests.support.volume_builders import tracking
from tests.support.world import world

NAME = "RESTIC_REST_PASSWORD"
WHOLE, CUT = "our #1 shop", "our"
KEY = Secret(id="key", spec=SecretSpec(name="key", data=b"password"))
WITH_SECRET = replace(SPEC, env_secret_id="env")


def secret(value):
    return Secret(id="env", spec=SecretSpec(name="env", data=f"{NAME}={value}".encode()))


@pytest.mark.parametrize(
    ("value", "has_comments", "answers", "tried", "chosen"),
    [
        (WHOLE, True, {WHOLE: None}, [CUT, WHOLE], WHOLE),
        (WHOLE, True, {CUT: None}, [CUT], CUT),
        (WHOLE, False, {WHOLE: None}, [WHOLE], WHOLE),
        (WHOLE, True, {WHOLE: Failure.NO_REPOSITORY}, [CUT, WHOLE], WHOLE),
        (WHOLE, True, {CUT: Failure.NO_REPOSITORY, WHOLE: None}, [CUT, WHOLE], WHOLE),
        (WHOLE, False, {WHOLE: Failure.UNREACHABLE}, [WHOLE, CUT], WHOLE),
        (f'"{WHOLE}"', True, {}, [], WHOLE),
    ],
)
async def test_the_storage_decides(monkeypatch, value, has_comments, answers, tried, chosen):
    logins = []

    class Repository:
        def __init__(self, storage):
            self.login = storage.environment[NAME]

        async def snapshots(self):
            logins.append(self.login)
            if failure := answers.get(self.login, Failure.DENIED):
                raise ResticError(failure)
            return []

    monkeypatch.setattr(ResticStorage, "repository", lambda storage: Repository(storage))  # noqa: PLW0108
    monkeypatch.setattr("common.restic.layout.derive_root_key", lambda _password: b"root")
    state = tracking(replace(KEY, version=1), replace(secret(value), version=1))
    storage = await open_storage(
        Path("/unused"), state, replace(WITH_SECRET, env_has_comments=has_comments)
    )
    assert (logins, storage.environment) == (tried, {NAME: chosen})


async def test_each_backup_records_the_reading_that_the_storage_accepts():
    async with world(nodes=("n1",)) as cluster:
        await cluster.upgrade()
        async with with_backups(cluster) as backups:
            await cluster.store.propose([Create(object=secret(WHOLE))])
            await backups.configure(WITH_SECRET)
            for value in (CUT, WHOLE, WHOLE, CUT):
                backups.storage.accepted = {NAME: value}
                assert (await backups.back_up()).outcome is BackupOutcome.COMPLETE
                spec = cluster.state.backup.config().spec
                assert environment_of(cluster.state, spec) == {NAME: value}
