"""The step ``loss``: a power cut of each host in turn, its failover, and its return."""

import time
from collections import Counter

from integration.apps import drill
from integration.apps.application import Application
from integration.apps.judge import PowerCut
from integration.apps.outside import WRITE_SECONDS_MAX
from integration.apps.progress import say
from integration.apps.report import LEADER_SECONDS
from integration.apps.trial import Trial


def lose_hosts(trial: Trial) -> None:
    """Each lost host has the data of the application that has failed over least often."""
    swarm = trial.swarm
    swarm.outside.write_seconds = WRITE_SECONDS_MAX
    failovers = Counter(dict.fromkeys(trial.applications, 0))
    for number in range(1, trial.rounds + 1):
        remaining = list(swarm.host_names)
        while remaining:
            fewest = [one for one in failovers if failovers[one] == min(failovers.values())]
            suitable = [
                host for one in fewest for host in swarm.data_hosts(one.stack) if host in remaining
            ]
            host = (suitable or remaining)[0]
            if not suitable:
                _move(trial, fewest[0], host)
            remaining.remove(host)
            failovers.update(_lose(trial, host, f"round {number}: lose {host}"))


def _move(trial: Trial, application: Application, host: str) -> None:
    say(f"move {application.example} to {host}")
    began = time.monotonic()
    trial.swarm.admin.ctl("volume", "move", f"{application.stack}_{application.volumes[-1]}", host)
    trial.measure(f"move to {host}", began, remarks={application: "moved"})


def _lose(trial: Trial, host: str, step: str) -> list[Application]:
    """Returns the applications whose data the host had."""
    swarm = trial.swarm
    trial.wait_for_standbys()
    affected = [one for one in trial.applications if host in swarm.data_hosts(one.stack)]
    is_leader = swarm.leader() == host
    step += " (leader)" if is_leader else ""
    say(f"{step}, with the data of {' and '.join(one.example for one in affected)}")
    forecast = drill.Forecast(trial, host)

    began = time.monotonic()
    swarm.kill(host)
    cut = PowerCut(began, time.monotonic())
    remarks = {one: f"failover; {forecast.summary(one)}" for one in affected}
    trial.measure(step, began, cut, LEADER_SECONDS if is_leader else 0, remarks)
    for difference in forecast.differences():
        trial.fail(f"{step}: {difference}")
    for one in affected:
        trial.check_setting(step, one)
    trial.expect_problems(step, count=1)
    trial.check_cron(step)

    say(f"{host} returns")
    began = time.monotonic()
    swarm.start(host)
    swarm.admin.ctl("node", "forget", "--yes", host)
    trial.expect_problems(f"{step}, after its return")
    trial.measure(f"{host} returns", began)
    return affected
