"""The steps ``backup`` and ``dump``, and copies of a site from its backup."""

import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from integration.apps import images
from integration.apps.application import Application
from integration.apps.judge import names
from integration.apps.progress import say, until
from integration.apps.trial import Trial

LOCAL_PORT = "15432"


def backup(trial: Trial) -> None:
    """A backup, from which a copy of each site must serve all earlier writes."""
    admin, began = trial.swarm.admin, time.monotonic()
    admin.ctl("secret", "create", "backup-key", "-", text=secrets.token_hex(32))
    repository = trial.swarm.directory / "backups"
    repository.mkdir()
    admin.ctl("backup", "configure", "--repository", repository, "--password-secret", "backup-key")
    trial.backed_up = {
        application: [
            write for write in application.ledger.acknowledged() if write.name not in judge.given_up
        ]
        for application, judge in trial.judges.items()
    }
    admin.ctl("backup", "now")
    trial.measure("backup", began)

    def check(one: Application) -> None:
        with restored_copy(trial, one) as copy:
            copy.deploy()

    trial.each(check)
    trial.expect_problems("backup")


@contextmanager
def restored_copy(trial: Trial, original: Application) -> Iterator[Application]:
    """A second stack with the volumes of the backup. The block deploys it; then it is checked and removed."""
    swarm, copy, earlier = trial.swarm, original.copy(), trial.backed_up[original]
    for name in copy.volumes:
        source, target = f"{original.stack}_{name}", f"{copy.stack}_{name}"
        swarm.admin.ctl("backup", "restore", "--volume", source, "--as", target)
    yield copy
    copy.connect()
    copy.sign_in()
    inventory = copy.inventory()
    if missing := [
        one
        for one in earlier
        if one.name not in inventory or ((verify := inventory[one.name]) and not verify())
    ]:
        trial.fail(f"the restored {copy.example} lacks {names(missing)}")
    say(f"  {copy.example}: read {len(earlier)} writes from a restored copy")
    copy.user.ctl("stack", "rm", copy.stack)

    def are_volumes_removed() -> bool:
        left = swarm.copies(copy.stack)
        for volume in left:  # refused until the containers are gone
            copy.user.ctl("volume", "rm", "--node", volume["Node"], volume["Name"], check=False)
        return not left

    until(f"the removal of the volumes of {copy.stack}", are_volumes_removed)


def dump(trial: Trial) -> None:
    """The dumps must have a row for each post and issue from before the backup."""
    blog, git = trial.applications
    text = _dump_of(trial, blog)
    _expect_rows(trial, blog, "post", set(text.split("'")))
    with _forwarded_psql(trial, git) as psql:
        psql("gitea", "CREATE DATABASE restored")
        psql("restored", _dump_of(trial, git))
        _expect_rows(trial, git, "issue", set(psql("restored", "SELECT name FROM issue").split()))
        psql("gitea", "DROP DATABASE restored")


def _dump_of(trial: Trial, one: Application) -> str:
    return trial.swarm.admin.ctl("backup", "dump", f"{one.stack}_db", is_output_logged=False)


def _expect_rows(trial: Trial, one: Application, kind: str, found: set[str]) -> None:
    wanted = [write for write in trial.backed_up[one] if write.kind == kind]
    assert wanted
    if missing := [write for write in wanted if write.name not in found]:
        trial.fail(f"dump: {one.example}: it lacks {names(missing)}")
    say(f"  {one.example}: looked up {len(wanted)} rows in the dump")


@contextmanager
def _forwarded_psql(trial: Trial, git: Application) -> Iterator[Callable[[str, str], str]]:
    """Yields a function that runs SQL in a database, with psql on the user's machine."""
    password = trial.swarm.reveal(f"{git.stack}_{git.password_secret}")
    address = ("-h", "127.0.0.1", "-p", LOCAL_PORT)
    command = (images.psql(), *address, "-qAt", "-v", "ON_ERROR_STOP=1", "-U", "gitea")

    def psql(database: str, sql: str) -> str:
        variables = {"PGPASSWORD": password}
        return git.user.run(*command, database, text=sql, variables=variables)

    with git.user.in_background("forward", f"{git.stack}_db", f"{LOCAL_PORT}:5432") as forward:

        def is_listening() -> bool:
            assert forward.poll() is None, "swarmctl forward has exited"
            return bool(git.user.run("ss", "-Hltn", f"sport = {LOCAL_PORT}"))

        until("swarmctl forward", is_listening)
        yield psql
