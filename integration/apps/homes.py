"""The layout ``--homes``: the data starts on two workers behind home routers, and all links are searched."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from integration.apps.outside import READ_SECONDS_MAX
from integration.apps.progress import say
from integration.apps.search import generated_secrets
from integration.apps.swarm import HOMES, HOSTS
from integration.apps.trial import Trial
from integration.support.capture import Capture, capture
from integration.support.home_routers import change_public_address

QUERY = "SELECT 'planted-in-a-query'"
TOKEN_CHARS = 32


@contextmanager
def placed_at_home(trial: Trial) -> Iterator[None]:
    """The block deploys while the managers are paused, so that each sync goes from one home to the other."""
    swarm = trial.swarm
    for manager in HOSTS:
        swarm.admin.ctl("node", "update", "--availability", "pause", manager)
    yield
    trial.wait_for_standbys()
    for manager in HOSTS:
        swarm.admin.ctl("node", "update", "--availability", "active", manager)
    volumes = swarm.get("/swarmd/volumes")
    if (used := {copy["Node"] for copy in volumes["Volumes"] + volumes["Standbys"]}) != set(HOMES):
        trial.fail(f"homes: data and standbys are on {sorted(used)}")
    say(f"\n{swarm.admin.ctl('network', 'verify', '--paths')}")


@contextmanager
def searched_links(trial: Trial) -> Iterator[None]:
    """No link may carry a planted value during the block. Afterwards the swarm has no homes and no encryption."""
    values = _planted(trial) | generated_secrets(trial.swarm)
    with capture(trial.swarm.switch, values.values()) as seen:
        _send_planted(trial)
        _change_addresses(trial)
        yield
        _remove_homes(trial)
    sent = (f"{host} {count / 1e6:.0f} MB" for host, count in sorted(seen.sent_bytes.items()))
    say(f"  searched {', '.join(sent)} for {sorted(values)}")
    if found := _found(seen, values):
        trial.fail(f"capture: readable between hosts: {sorted(found)}")
    if seen.plain_vxlan_frames:
        trial.fail(f"capture: {seen.plain_vxlan_frames} frames of plain VXLAN")
    if seen.missed_frames or seen.sent_bytes.keys() != set(trial.swarm.host_names):
        trial.fail(f"capture: it has missed a host, or {seen.missed_frames} frames")
    _control(trial)


def _planted(trial: Trial) -> dict[str, str]:
    blog, git = trial.applications
    return {
        "cookie": blog.site.headers["Cookie"][-TOKEN_CHARS:],
        "token": git.site.headers["Authorization"][-TOKEN_CHARS:],
        "query": QUERY,
        "password": trial.swarm.reveal(f"{git.stack}_{git.password_secret}"),
    }


def _found(seen: Capture, values: dict[str, str]) -> set[str]:
    readable = {value for _, value in seen.found}
    return {name for name, value in values.items() if value in readable}


def _send_planted(trial: Trial) -> None:
    """Sends requests through every manager, and a query with the database's password from every node."""
    swarm, git = trial.swarm, trial.applications[1]
    for _ in HOSTS:
        first, *others = swarm.outside.addresses
        swarm.outside.addresses = [*others, first]
        trial.each(lambda application: application.served_setting())
    script = (
        "export PGSSLMODE=disable PGPASSWORD=$(cat /run/secrets/password); "
        f"""psql -h {git.stack}_db -U gitea -o /dev/null -c "{QUERY}, '$PGPASSWORD'" """
    )
    swarm.admin.ctl(
        *(
            "service",
            "create",
            "--name",
            "query",
            "--mode",
            "global-job",
            "--restart-condition",
            "none",
        ),
        *("--network", f"{git.stack}_default", "--no-resolve-image"),
        *("--secret", f"source={git.stack}_{git.password_secret},target=password"),
        *("--entrypoint", "sh", "postgres:15", "-c", script),
    )
    swarm.admin.ctl("service", "rm", "query")


def _change_addresses(trial: Trial) -> None:
    say(step := "new home addresses")
    began = time.monotonic()
    for home in HOMES:
        change_public_address(trial.swarm.switch, home)
    trial.measure(step, began)
    trial.expect_problems(step)


def _remove_homes(trial: Trial) -> None:
    say(step := "drain the homes")
    swarm, began = trial.swarm, time.monotonic()
    swarm.outside.write_seconds = READ_SECONDS_MAX
    for home in HOMES:
        swarm.admin.ctl("node", "update", "--availability", "pause", home)
    for home in HOMES:
        swarm.admin.ctl("node", "drain", home)
    trial.measure(step, began)
    for home in HOMES:
        swarm.kill(home)
        swarm.admin.ctl("node", "rm", "--force", home)


def _control(trial: Trial) -> None:
    """Without encryption, the same search must find every planted value."""
    say(step := "encryption off")
    began, values = time.monotonic(), _planted(trial)
    with trial.without_failed_requests(step):
        trial.swarm.admin.ctl("swarm", "update", "--encrypt-traffic=false")
        trial.measure(step, began)
    with capture(trial.swarm.switch, values.values()) as seen:
        _send_planted(trial)
    found = _found(seen, values)
    say(
        f"  the control has found {sorted(found)} in {seen.plain_vxlan_frames} frames of plain VXLAN"
    )
    if found != values.keys() or not seen.plain_vxlan_frames:
        trial.fail(f"capture: the control has found only {sorted(found)}")
