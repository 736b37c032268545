"""The steps of a run. A new one is a function of the trial that calls ``trial.measure``, and an entry of ``STEPS``."""

import time
from collections.abc import Callable
from contextlib import nullcontext
from typing import NamedTuple

from integration.apps import images
from integration.apps.application import Application
from integration.apps.backups import backup, dump
from integration.apps.config_files import change_config
from integration.apps.drill import drill
from integration.apps.homes import placed_at_home
from integration.apps.logs import ship_logs
from integration.apps.lost_hosts import lose_hosts
from integration.apps.passwords import change_password
from integration.apps.rehearsals import rehearse
from integration.apps.rewinds import rewind, rewind_on_one_host
from integration.apps.search import search
from integration.apps.swarm import HOSTS
from integration.apps.trial import Trial
from integration.apps.upgrade import upgrade


def deploy(trial: Trial) -> None:
    """The start of every run, before the clients write. A deploy needs no grant for ``exec``; later commands do."""
    trial.each(lambda one: one.check_out())
    if len(trial.swarm.host_names) == 1:  # as the examples' READMEs say
        trial.each(lambda application: application.edit("compose.yaml", ", protect: true", ""))
    with placed_at_home(trial) if trial.swarm.has_homes else nullcontext():
        trial.each(lambda one: one.deploy())
    for one in trial.applications:
        one.connect()
        one.grant("--allow-add", "exec")
    trial.each(lambda one: one.install())
    trial.expect_problems("deploy")


def release(trial: Trial) -> None:
    """A new image for the web server and the job."""

    def update(one: Application) -> None:
        web, db = (trial.swarm.tasks(f"{one.stack}_{name}") for name in ("web", "db"))
        one.user.variables[one.tag_variable] = images.NEXT
        one.deploy("--atomic")
        if trial.swarm.tasks(f"{one.stack}_web").keys() & web.keys():
            trial.fail(f"release: {one.example}: the old task still runs")
        if trial.swarm.tasks(f"{one.stack}_db") != db:
            trial.fail(f"release: {one.example}: the database was restarted")

    trial.roll_out("release", update)


def protect(trial: Trial) -> None:
    """The files protect the stacks; the command waits for their standbys."""
    began = time.monotonic()
    protected = {one["Stack"] for one in trial.swarm.get("/swarmd/protections")}
    for one in trial.applications:
        if one.stack not in protected:
            trial.fail(f"protect: the deploy has not protected {one.example}")
        one.user.ctl("stack", "protect", one.stack)
        if len(hosts := trial.swarm.data_hosts(one.stack)) != 1:
            trial.fail(f"protect: {one.example} has volumes on {sorted(hosts)}")
    trial.measure("protect", began)
    trial.expect_problems("protect")


def drain(trial: Trial) -> None:
    """Of the host that has data of the most applications."""
    swarm = trial.swarm
    hosts = [host for one in trial.applications for host in swarm.data_hosts(one.stack)]
    host, began = max(swarm.host_names, key=hosts.count), time.monotonic()
    moved = {one: "moved" for one in trial.applications if host in swarm.data_hosts(one.stack)}
    with trial.without_failed_requests("drain"):
        swarm.admin.ctl("node", "drain", host)
        if left := [one.example for one in moved if host in swarm.data_hosts(one.stack)]:
            trial.fail(f"drain: {host} still has the data of {left}")
        trial.measure(f"drain {host}", began, remarks=moved)
    swarm.admin.ctl("node", "update", "--availability", "active", host)
    trial.wait_for_standbys()
    trial.expect_problems("drain")


class Step(NamedTuple):
    run: Callable[[Trial], None]
    needs: tuple[str, ...] = ()
    hosts: tuple[str, ...] = HOSTS
    """Steps with the same hosts share a lab."""


STEPS = {
    "release": Step(release),
    "config": Step(change_config),
    "protect": Step(protect),
    "rehearse": Step(rehearse, needs=("protect",)),
    "rewind": Step(rewind, needs=("protect",)),
    "backup": Step(backup),
    "dump": Step(dump, needs=("backup",)),
    "password": Step(change_password, needs=("backup",)),
    "drill": Step(drill, needs=("protect",)),
    "drain": Step(drain, needs=("protect",)),
    "loss": Step(lose_hosts, needs=("config", "protect")),
    "upgrade": Step(upgrade),
    "logs": Step(ship_logs),
    "search": Step(search),
    "one-host": Step(rewind_on_one_host, hosts=HOSTS[:1]),
}
"""In the order in which they run, under continuous writes."""
