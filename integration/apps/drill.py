"""The step ``drill``, and the comparison of a drill's answer with the real loss of the host."""

import json

from integration.apps.application import Application
from integration.apps.progress import say
from integration.apps.trial import Trial


def drill(trial: Trial) -> None:
    """Both stacks must survive the loss of any host, and the drill must change nothing."""
    trial.wait_for_standbys()
    before = _tasks(trial)
    say(f"\n{trial.swarm.admin.ctl('node', 'drill')}")
    if _tasks(trial) != before:
        trial.fail("drill: it has changed the tasks")
    for host in trial.swarm.host_names:
        for difference in Forecast(trial, host).misjudged():
            trial.fail(f"drill of {host}: {difference}")


def _tasks(trial: Trial) -> dict[str, dict[str, str]]:
    services = (f"{one.stack}_{name}" for one in trial.applications for name in ("web", "db"))
    return {service: trial.swarm.tasks(service) for service in services}


class Forecast:
    """What ``node drill`` says about a host now."""

    def __init__(self, trial: Trial, host: str) -> None:
        self._trial, self._host, self._before = trial, host, _tasks(trial)
        # A wrong answer must not end the run: the real loss shows what is right.
        output = trial.swarm.admin.ctl("node", "drill", "--format", "json", host, check=False)
        self._rows = {row["Service"]: row for row in map(json.loads, output.splitlines())}

    def summary(self, application: Application) -> str:
        service = f"{application.stack}_db"
        if (outcome := self._outcome(service)) != "fails-over":
            return f"drill: {outcome}"
        row = self._rows[service]
        return f"drill: after {row['Seconds']:.0f} s, losing up to {row['LossSeconds']:.0f} s"

    def _outcome(self, service: str) -> str:
        """A service that the loss does not affect has no row."""
        return self._rows.get(service, {}).get("Outcome", "keeps-running")

    def misjudged(self) -> list[str]:
        """The services on the host must fail over, and the others keep running."""
        return [
            f"{service} runs on {sorted(tasks.values())}, and the drill says {self._outcome(service)}"
            for service, tasks in self._before.items()
            if self._outcome(service)
            != ("fails-over" if self._host in tasks.values() else "keeps-running")
        ]

    def differences(self) -> list[str]:
        """After the loss: where the drill was wrong."""
        if found := self.misjudged():
            return found
        for service, tasks in _tasks(self._trial).items():
            if self._outcome(service) == "keeps-running":
                if tasks != self._before[service]:
                    found.append(f"{service} was to keep running, but its task was replaced")
            elif (hosts := sorted(tasks.values())) != (said := self._rows[service]["Nodes"]):
                found.append(f"{service} runs on {hosts}, and the drill said {said}")
        return found
