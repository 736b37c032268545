"""The wrapper with scripts in restic's place; integration/backups/test_restic.py runs the real one."""

import os
from pathlib import Path

import pytest

from common.restic import client
from common.restic.cache import cache_in_use, trim_cache
from common.restic.errors import Failure, ResticError
from common.restic.layout import state_directory, state_repository, volume_repository
from common.restic.repository import Repository
from tests.support.stepped_clock import SteppedClock

REPOSITORY = Repository(
    location="rest:http://me:url-secret@127.0.0.1:1/a",
    password="the-password",
    environment={"RESTIC_REST_PASSWORD": "env-secret"},
)


async def failure_of(
    tmp_path: Path, script: str, method: str = "prune", stall_seconds: float = 30
) -> ResticError:
    program = tmp_path / "restic"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    restic = client.Restic(
        REPOSITORY, tmp_path / "cache", program=str(program), stall_seconds=stall_seconds
    )
    with pytest.raises(ResticError) as caught:
        await getattr(restic, method)()
    return caught.value


async def test_an_error_has_no_secrets_and_no_control_characters(tmp_path: Path) -> None:
    script = 'printf "Fatal: \\033 $RESTIC_PASSWORD $RESTIC_REPOSITORY $RESTIC_REST_PASSWORD" >&2; exit 1'
    location = "rest:http://me:***@127.0.0.1:1/a"
    error = await failure_of(tmp_path, script)
    assert str(error) == f"restic failed on repository {location}: *** {location} ***"


async def test_it_inherits_no_variables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RESTIC_PASSWORD_COMMAND", "inherited")
    error = await failure_of(tmp_path, 'echo "<$RESTIC_PASSWORD_COMMAND>" >&2; exit 1')
    assert str(error).endswith("<>")


@pytest.mark.parametrize(
    ("cause", "failure"),
    [("507 Insufficient Storage", Failure.FULL), ("connection refused", Failure.UNREACHABLE)],
)
async def test_endless_retries_are_given_up(tmp_path: Path, cause: str, failure: Failure) -> None:
    line = f"Save(<data/ab>) returned error, retrying after 1s: {cause}"
    script = f"while :; do echo '{line}' >&2; head -c 99999 /dev/zero >/dev/null; sleep 0.1; done"
    assert (await failure_of(tmp_path, script, stall_seconds=1)).failure is failure


async def test_an_old_or_missing_restic_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    error = await failure_of(tmp_path, "echo restic 0.12.1", "init")
    assert error.message == "restic 0.14 or newer is not installed: found 'restic 0.12.1'"
    monkeypatch.setattr(client, "find_program", lambda: None)
    monkeypatch.setattr(client, "distribution", lambda: "debian 12")
    with pytest.raises(ResticError, match="apt-get install restic"):
        await client.Restic(REPOSITORY, tmp_path).snapshots()


def test_the_least_recently_used_caches_are_removed_while_nothing_runs(tmp_path: Path) -> None:
    for age, name in enumerate("abc"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "index").write_bytes(bytes(100))
        os.utime(tmp_path / name, (0, 100 - age))
    with cache_in_use(tmp_path):
        trim_cache(tmp_path, 250)
    assert len(list(tmp_path.iterdir())) == 3
    trim_cache(tmp_path, 250)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a", "b"]


async def test_a_snapshot_that_was_not_removed_is_an_error(tmp_path: Path) -> None:
    script = (
        "echo 'Remove(<snapshot/ab>) failed: unexpected HTTP response (403): 403 Forbidden' >&2\n"
        "echo 'unable to remove snapshot/ab from the repository' >&2"
    )
    assert (await failure_of(tmp_path, script)).failure is Failure.DENIED


async def test_no_repository_is_created_on_a_share_that_is_not_mounted(tmp_path: Path) -> None:
    program = tmp_path / "restic"
    program.write_text(
        '#!/bin/sh\ncase $1 in\nversion) echo restic 0.14.0;;\ninit) mkdir -p "$RESTIC_REPOSITORY";;\n'
        "*) echo repository does not exist >&2; exit 10;;\nesac\n"
    )
    program.chmod(0o755)
    share = tmp_path / "share"
    repository = volume_repository(str(share), "db", "key", {})
    restic = client.Restic(repository, tmp_path / "cache", program=str(program))
    with pytest.raises(ResticError, match="mounted on all nodes"):
        await restic.ensure(beside=state_directory(repository))
    assert not share.exists()

    Path(state_repository(str(share), "password", {}).location).mkdir(parents=True)
    assert await restic.ensure(beside=state_directory(repository)) == []
    assert Path(repository.location).is_dir()


@pytest.mark.parametrize(
    ("version", "options"),
    [
        ("0.14.0", []),
        ("0.16.4", ["--sparse"]),
        ("0.17.3", ["--sparse", "--json"]),
        ("0.18.0", ["--sparse", "--json", "--exclude-xattr=security.selinux"]),
    ],
)
async def test_a_restore_uses_the_options_that_the_release_has(
    tmp_path: Path, version: str, options: list[str]
) -> None:
    program = tmp_path / "restic"
    program.write_text(f'#!/bin/sh\necho restic {version}; echo "$@" >"$0.arguments"\n')
    program.chmod(0o755)
    restic = client.Restic(REPOSITORY, tmp_path / "cache", program=str(program))
    await restic.restore("a" * 8, Path("/target"))
    assert (tmp_path / "restic.arguments").read_text().split()[4:-1] == options


async def test_the_name_of_a_file_is_not_taken_for_a_retry(tmp_path: Path) -> None:
    line = "error: lstat _data/a returned error, retrying after 1s: no space left: no such file"
    script = f"for _ in 1 2 3 4; do echo '{line}' >&2; done; exit 3"
    assert (await failure_of(tmp_path, script)).failure is Failure.INCOMPLETE


@pytest.mark.parametrize(
    ("minutes", "is_refreshed", "stays"), [(29, False, True), (30, True, True), (30, False, False)]
)
async def test_a_lock_from_the_future_goes_once_it_is_no_longer_refreshed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, minutes: int, is_refreshed: bool, stays: bool
) -> None:
    clock, lock = SteppedClock(), tmp_path / "lock"
    monkeypatch.setattr("common.system.ages.SystemBootClock", lambda: clock)
    script = f"""case "$*" in
        *--remove-all*) rm {lock};; *unlock*) ;; *"list "*) echo {"a" * 64};; *"cat "*) cat {lock};;
        *) echo "Fatal: unable to create lock in backend: repository is already locked" >&2; exit 1;;
    esac"""
    for minute in (0, 5 * is_refreshed):
        lock.write_text(
            f'{{"time": "2999-01-01T00:0{minute}:00Z", "hostname": "m1", "exclusive": true}}'
        )
        assert (await failure_of(tmp_path, script)).failure is Failure.LOCKED
        clock.skip(60 * minutes)
    assert lock.exists() == stays
