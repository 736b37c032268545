"""An operator who runs swarmctl at the worst moments, on a simulated swarm or a real one.

Each *incident* has a few commands, a fault, more commands before the managers have noticed it, and a repair.
The stack has a database, its migration, and a web service with a route. ``operator_oracle`` judges.
"""

import json
import random
import re
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Protocol

from tests.support.operator_oracle import (
    ALLOW,
    ERROR_LIMIT,
    FAILOVER,
    LEASE,
    MAINTENANCE,
    OF_DATABASE,
    OF_WEB,
    OFF,
    STANDBY,
    Oracle,
    Rule,
)

STACK, VOLUME, MANAGER = "shop", "shop_data", "m1"
NAMES, WEB_NAMES = ("db", "store"), ("web", "www")
"""A renamed file renames both services."""
STANDBY_SECONDS, LEASE_SECONDS, LOSS_SECONDS = 15, 15, 120
PROTECTION = {
    STANDBY: f"{STANDBY_SECONDS}s",
    FAILOVER: f"{LOSS_SECONDS}s",
    LEASE: f"{LEASE_SECONDS}s",
}
PROTECTIONS = (tuple(PROTECTION), (STANDBY,), (LEASE,), ())
"""What a file may have of them."""
ROUTE_VALUES = {
    ALLOW: ("192.0.2.0/24", "198.51.100.0/24"),
    MAINTENANCE: ("true",),
    ERROR_LIMIT: ("2%", "5%"),
}
FAILOVER_SECONDS = 55
"""Long enough for a host to be marked down, and for its lease to expire."""
SETTLE_SECONDS_MAX, POLL_SECONDS = 240, 3
RELEASES = frozenset((
    "new_release", "broken_release", "old_file", "renamed_file", "stripped_file", "edited_file", "stack_rollback",
    "service_rollback", "prune", "change_route", "power_cut", "partition", "lost_migration",
))  # fmt: skip
"""The operations and faults that neither stop the database nor move its data, so they must not prevent a failover."""
PRINTED_TIME = re.compile(r"\((\d{4}-\d\d-\d\dT[\d:]+Z)\)")


class Site(Protocol):
    """A manager and its workers. It reports the database's starts and rows to its oracle."""

    oracle: Oracle
    directory: Path
    workers: Sequence[str]

    def now(self) -> float: ...
    def wait(self, seconds: float) -> None: ...
    def swarmctl(self, *words: str) -> tuple[int, str]:
        """The exit code and all output. A command that takes too long is interrupted."""

    def containers(self, version: int, *, is_broken: bool) -> tuple[dict, dict, dict]:
        """The compose keys of the database, the migration and the web service that say what they run."""

    def disks(self) -> Mapping[str, Collection[int]]:
        """The rows that are anywhere on each worker's disk."""

    def schema(self) -> Collection[int]:
        """The migration steps that the running database has."""

    def prune(self, node: str) -> None: ...
    def cut_power(self, node: str) -> None: ...
    def cut_off(self, node: str) -> None: ...
    def shut_down(self, node: str) -> bool:
        """Returns whether swarmd was told that the host shuts down. If not, the containers outlive it."""

    def bring_back(self, node: str) -> None: ...
    def replace(self, node: str) -> None:
        """Joins a host with an empty disk in place of a removed one."""

    def stop_manager(self, seconds: float) -> None: ...


@dataclass(frozen=True, kw_only=True)
class File:
    """A revision of the compose file."""

    version: int = 1
    database: str = NAMES[0]
    settings: Mapping[str, str]
    is_broken: bool = False

    def __str__(self) -> str:
        settings = (f"{name.rpartition('.')[2]}={value}" for name, value in self.settings.items())
        words = (f"version {self.version}", self.database, *["broken"] * self.is_broken, *settings)
        return f"the file ({', '.join(words)})"


class StuckError(Exception):
    """A violation after which the run cannot continue."""


class Terminal:
    """The commands that every operator runs, and their log."""

    def __init__(self, site: Site, rng: random.Random) -> None:
        self._site, self._oracle, self._rng = site, site.oracle, rng
        self.done = Counter[str]()
        """How often each operation and fault was drawn."""
        self._lost = ""

    def end(self) -> None:
        """The inspections after the last incident."""

    def _run(self, *words: str) -> tuple[int, str]:
        self._oracle.before_request()
        self._oracle.note(f"  $ swarmctl {' '.join(words)}")
        code, output = self._site.swarmctl(*words)
        lines = output.splitlines() if words == ("status",) else output.splitlines()[-6:]
        for line in [*lines, *[f"exit code {code}"] * bool(code)]:
            self._oracle.note(f"    {line[:240]}")
        self._oracle.before_request()
        return code, output

    def _earliest(self, printed: Sequence[str]) -> float:
        """A site whose clocks are wrong has ``true_time``."""
        true_time = getattr(self._site, "true_time", float)
        return min(true_time(datetime.fromisoformat(text).timestamp()) for text in printed)

    def _detach(self) -> tuple[str, ...]:
        """During an outage nothing waits, so that the next command also comes before its detection."""
        return ("--detach",) if self._lost else ()

    def _lines(self, *words: str) -> list[dict]:
        code, output = self._site.swarmctl(*words, "--format", "{{json .}}")
        lines = output.splitlines() if code == 0 else ()
        return [json.loads(line) for line in lines if line.startswith("{")]

    def _history(self) -> list[dict]:
        return self._lines("stack", "history", STACK)

    def _is_releasing(self) -> bool:
        return any(one["Outcome"] == "pending" for one in self._history())

    def _spec(self, service: str) -> dict:
        return next((one["Spec"] for one in self._lines("service", "inspect", service)), {})

    def _present(self, names: Collection[str]) -> str:
        """The name that a service has now, which a rollback may have changed."""
        found = self._site.swarmctl("service", "ls", "--format", "{{.Name}}")[1].split()
        return next((f"{STACK}_{name}" for name in names if f"{STACK}_{name}" in found), "")

    def _until(self, is_met, seconds=SETTLE_SECONDS_MAX, pause=POLL_SECONDS) -> bool:
        deadline = self._site.now() + seconds
        while not is_met():
            if self._site.now() >= deadline:
                return False
            self._site.wait(pause)
        return True

    def _stuck(self, rule: Rule, detail: str) -> None:
        self._run("status")
        self._oracle.violated(rule, detail)
        raise StuckError

    def _end_drains(self) -> None:
        for node in self._lines("node", "ls"):
            if node["Availability"] != "Active" and node["Hostname"] != self._lost:
                self._run("node", "update", "--availability", "active", node["Hostname"])

    def _forget_everything(self) -> None:
        """It may delete only writes that are lost already, so the oracle makes no allowance for it."""
        for node in self._site.workers:
            self._run("node", "forget", "--yes", node)


class Operator(Terminal):
    def __init__(self, site: Site, rng: random.Random) -> None:
        super().__init__(site, rng)
        self._settings = site.oracle.settings
        self._files: list[File] = []
        self._release: File | None = None
        """The file of the last deploy, unless a rollback has followed."""
        self._outages = 0
        self._expects_failover = False
        self._has_removed = False
        """A rollback may then return to a stack without the database."""
        self._renamed_at = 0.0

    def begin(self) -> None:
        """The protection is in the file, or a command adds it as the manual shows."""
        is_in_file = self._rng.random() < 0.6
        assert self._deploy(File(settings=PROTECTION if is_in_file else {}))
        self.settle()
        if not is_in_file:
            self._set(self._database(), PROTECTION)
            assert self._settings.is_on(FAILOVER)
            self.settle()

    def incident(self) -> None:
        rng = self._rng
        self._oracle.note("--- incident")
        if not self._settings.is_on(FAILOVER) and rng.random() < 0.7:
            self._set(self._database(), PROTECTION)
            self.settle()
        self._site.wait(rng.uniform(0, STANDBY_SECONDS))
        self._expects_failover = self._oracle.can_recover
        self._operate(rng.choice((0, 0, 1, 2)), pauses=(0, 1, 6))
        faults = (self.power_cut, self.power_cut, self.partition, self.lost_migration)
        faults += (self.drained_reboot, self.stopped_reboot, self.reboot, self.lost_quorum)
        self._draw(faults)
        self.settle()

    def _draw(self, choices: Sequence[Callable[[], None]]) -> None:
        chosen = self._rng.choice(choices)
        self.done[chosen.__name__] += 1
        self._oracle.note(chosen.__name__.replace("_", " "))
        self._expects_failover &= chosen.__name__ in RELEASES and self._settings.is_on(FAILOVER)
        chosen()
        self._expects_failover &= self._settings.is_on(FAILOVER)
        if self._expects_failover and chosen.__name__.endswith(
            "rollback"
        ):  # it restores the replicas
            self._expects_failover = self._replicas() != 0

    def _operate(self, count: int, pauses: Sequence[float]) -> None:
        operations = (self.new_release, self.broken_release, self.old_file, self.renamed_file)
        operations += (self.stripped_file, self.edited_file, self.recreate, self.prune)
        operations += (self.stack_rollback, self.service_rollback, self.scale, self.drain)
        operations += (self.move, self.change_protection, self.change_route, self.change_route)
        for _ in range(count):
            self._draw(operations)
            self._site.wait(self._rng.choice(pauses))
            self._inspect()

    # -------------------------------------------------------------------------------- faults

    def power_cut(self) -> None:
        self._outage(self._victim(), self._site.cut_power)

    def partition(self) -> None:
        self._outage(self._victim(), self._site.cut_off)

    def lost_migration(self) -> None:
        """The host dies between two steps."""
        version = self._next_version()
        self._deploy(replace(self._files[-1], version=version + 1, is_broken=False))
        self._until(lambda: version in self._site.schema(), seconds=30, pause=0.5)
        is_attended = self._rng.random() < 0.5
        self._outage(self._oracle.writer, self._site.cut_power, is_attended=is_attended)

    def drained_reboot(self) -> None:
        node = self._oracle.writer
        code, _ = self._run("node", "drain", "--volumes", "wait", node)
        if code == 0 and node == self._oracle.writer:
            self._oracle.stopped()
        self._outage(node, self._site.cut_power)

    def stopped_reboot(self) -> None:
        self._scale(0)
        self._outage(self._oracle.writer, self._site.cut_power)

    def reboot(self) -> None:
        def shut_down(node: str) -> None:
            began = self._site.now()
            has_stopped_writers = self._site.shut_down(node)
            if has_stopped_writers and node == self._oracle.writer:
                self._oracle.stopped()
            elif node == self._oracle.writer:
                self._oracle.daemon_stopped(began)

        self._outage(self._oracle.writer, shut_down)

    def lost_quorum(self) -> None:
        """More often than the restart policy has attempts."""
        for _ in range(2):
            self._site.stop_manager(LEASE_SECONDS + 8)
            self._until(self._writes_from_now(), seconds=30)

    def _victim(self) -> str:
        return self._rng.choice([*[self._oracle.writer] * 9, *self._site.workers])

    def _outage(self, node: str, fault: Callable[[str], None], *, is_attended=True) -> None:
        site, oracle, rng = self._site, self._oracle, self._rng
        oracle.before_request()
        # Without `stack protect`, a rename is a planned stop until the new service runs.
        self._expects_failover &= oracle.has_written(self._renamed_at)
        fault(node)
        oracle.host_lost(node)
        oracle.note(f"  {node} is gone")
        self._lost = node
        if is_attended:
            self._operate(rng.choice((0, 1, 1, 2, 3)), pauses=(0, 0, 1))
            site.wait(rng.choice((3, 20, FAILOVER_SECONDS, FAILOVER_SECONDS)))
            self._operate(rng.choice((0, 0, 1)), pauses=(1, 20))
        else:
            site.wait(FAILOVER_SECONDS)
        self._outages += 1
        if self._outages % 3 == 0:  # not always: later incidents must meet old copies too
            self._forget_everything()
        oracle.check_survivors(site.disks())
        if self._expects_failover and not self._until(lambda: oracle.writer != node):
            self._run("status")
            oracle.violated(Rule.FAILOVER, f"the database is still on {node}")
        if oracle.can_recover and rng.random() < 0.35:
            self._draw((self.loss_for_good,))
        else:
            site.bring_back(node)
            oracle.note(f"  {node} is back")
        oracle.host_returned()
        self._lost = ""

    def loss_for_good(self) -> None:
        """The manual says to recover the node before removing it."""
        site, node = self._site, self._lost
        site.cut_power(node)
        state = ("node", "inspect", "--format", "{{.Status.State}}", node)
        self._until(lambda: site.swarmctl(*state)[1].strip() == "down")
        steps = [self._recover, lambda: self._abandon("node", "rm", "--force", node)]
        for step in self._rng.sample(steps, 2):
            step()
            site.wait(self._rng.choice((0, 10)))
        self._oracle.check_survivors(site.disks())
        site.replace(node)

    def _recover(self) -> None:
        """Accepts the loss that the plan prints."""
        self._end_drains()  # or no node may be left for the data
        if self._has_removed and not self._database(default=""):
            self._deploy_again()  # a recovery is only for volumes that a service waits for
        words = ("node", "recover", self._lost)
        if times := PRINTED_TIME.findall(self._run(*words, "--dry-run")[1]):
            self._oracle.accepted_loss(self._earliest(times))
            self._run(*words, "--yes")

    def _abandon(self, *words: str) -> None:
        if " empty" in self._run(*words)[1]:
            self._oracle.warned_of_empty_start()

    # ---------------------------------------------------------------------------- operations

    def new_release(self) -> None:
        self._deploy(replace(self._files[-1], version=self._next_version(), is_broken=False))

    def broken_release(self) -> None:
        file = replace(self._files[-1], version=self._next_version(), is_broken=True)
        self._deploy(file, *self._rng.choice(((), ("--atomic",))))

    def old_file(self) -> None:
        self._deploy(self._rng.choice(self._files))

    def renamed_file(self) -> None:
        other = NAMES[self._files[-1].database == NAMES[0]]
        self._deploy(replace(self._files[-1], database=other))

    def stripped_file(self) -> None:
        kept = self._rng.choice(PROTECTIONS[1:])
        settings = {name: one for name, one in self._files[-1].settings.items() if name in kept}
        self._deploy(replace(self._files[-1], settings=settings))

    def edited_file(self) -> None:
        settings = {name: PROTECTION[name] for name in self._rng.choice(PROTECTIONS[:2])}
        for name in self._rng.sample(OF_WEB, self._rng.randint(0, 2)):
            settings[name] = self._rng.choice(ROUTE_VALUES[name])
        self._deploy(replace(self._files[-1], settings=settings))

    def recreate(self) -> None:
        self._has_removed = True
        if self._rng.random() < 0.5:
            self._run("stack", "rm", "--detach", STACK)
            self._settings.stack_removed()
        else:
            self._run("service", "rm", self._database())
        self._site.wait(self._rng.choice((0, 3)))
        self._deploy_again()

    def _deploy_again(self) -> None:
        file = replace(self._files[-1], is_broken=False)
        if not self._until(lambda: self._deploy(file)):
            self._stuck(Rule.AVAILABLE, "its stack cannot be deployed again")

    def prune(self) -> None:
        for node in self._site.workers:
            if node != self._lost:
                self._site.prune(node)

    def stack_rollback(self) -> None:
        good = [one["Release"] for one in self._history() if one["Outcome"] == "succeeded"]
        to = ("--to", str(self._rng.choice(good))) if good and self._rng.random() < 0.5 else ()
        self._note_unfinished_rename()
        code, output = self._run("stack", "rollback", "--detach", *to, STACK)
        self._expects_failover &= "back to 0" not in output and not self._has_removed
        if code == 0:
            self._release = None
            self._oracle.scaled(is_wanted=True)

    def service_rollback(self) -> None:
        service, names = self._rng.choice(self._services())
        code, output = self._run("service", "rollback", "--detach", service)
        if code == 0:
            self._settings.rolled_back(names, output)
            if names is OF_DATABASE:
                self._oracle.scaled(is_wanted=True)

    def scale(self) -> None:
        self._scale(self._rng.choice((0, 0, 1)))

    def drain(self) -> None:
        volumes, node = self._rng.choice(("move", "wait")), self._victim()
        self._oracle.relocating()
        self._abandon("node", "drain", "--volumes", volumes, *self._detach(), node)

    def move(self) -> None:
        self._oracle.relocating()
        self._run("volume", "move", *self._detach(), VOLUME, self._rng.choice(self._site.workers))

    def change_protection(self) -> None:
        wanted = self._rng.choice(PROTECTIONS)
        values = {name: value * (name in wanted) for name, value in PROTECTION.items()}
        self._set(self._database(), values)

    def change_route(self) -> None:
        name = self._rng.choice(OF_WEB)
        is_removed = self._settings.is_on(name) and self._rng.random() < 0.6
        self._set(self._web(), {name: OFF if is_removed else self._rng.choice(ROUTE_VALUES[name])})

    # ------------------------------------------------------------------------------ commands

    def _set(self, service: str, values: Mapping[str, str]) -> None:
        flags = [
            f"--label-add={name}={value}" if value else f"--label-rm={name}"
            for name, value in values.items()
            if value or name not in (STANDBY, FAILOVER, ERROR_LIMIT)
        ]
        flags += [
            f"--{name.rpartition('.')[2]}=off"
            for name in (STANDBY, FAILOVER, ERROR_LIMIT)
            if values.get(name) == OFF
        ]
        if self._run("service", "update", "--detach", *flags, service)[0] == 0:
            self._settings.commanded(values)

    def _scale(self, replicas: int) -> None:
        detach = ("--detach",) if replicas else self._detach()
        code, _ = self._run("service", "scale", *detach, f"{self._database()}={replicas}")
        if code == 0:
            self._oracle.scaled(is_wanted=bool(replicas))
            if not (replicas or detach):
                self._oracle.stopped()

    def _next_version(self) -> int:
        return max(one.version for one in self._files) + 1

    def _deploy(self, file: File, *flags: str) -> bool:
        path = self._site.directory / "compose.yaml"
        path.write_text(json.dumps(self._compose(file)))
        self._oracle.note(f"  {file}")
        is_new = all(one.version != file.version for one in self._files)
        flags = ("--detach", "--prune", "--resolve-image=never", *flags)
        is_rename = bool(self._files) and self._files[-1].database != file.database
        code, _ = self._run("stack", "deploy", *flags, "-c", str(path), STACK)
        if is_rename:
            self._renamed_at = self._site.now()
        self._settings.deployed(file.settings, is_accepted=code == 0)
        self._oracle.scaled(is_wanted=True)
        self._release = file if code == 0 else None
        if code == 0:
            self._files.append(file)
            self._settings.released(OF_WEB if is_new else ())
        return code == 0

    def _compose(self, file: File) -> dict:
        database, migration, web = self._site.containers(file.version, is_broken=file.is_broken)

        def deploy(role: str, names: Collection[str] = (), **more: object) -> dict:
            labels = {name: value for name, value in file.settings.items() if name in names}
            labels |= {"swarmd.route": "shop.test:8080"} if names is OF_WEB else {}
            return {"placement": {"constraints": [f"node.role=={role}"]}, "labels": labels, **more}

        database |= {
            "volumes": ["data:/data"],
            "networks": {"default": {"aliases": ["sql"]}},
            "stop_grace_period": "5s",
            "deploy": deploy(
                "worker",
                OF_DATABASE,
                replicas=1,
                update_config={"monitor": "1s"},
                restart_policy={"condition": "on-failure", "max_attempts": 1, "delay": "1s"},
            ),
        }
        migration |= {"depends_on": [file.database], "deploy": deploy("manager")}
        web |= {
            "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
            "deploy": deploy(
                "manager", OF_WEB, update_config={"monitor": "2s", "failure_action": "rollback"}
            ),
        }
        services = {
            file.database: database,
            "migrate": migration,
            WEB_NAMES[NAMES.index(file.database)]: web,
        }
        return {"services": services, "volumes": {"data": {}}}

    # --------------------------------------------------------------------------- inspections

    def _database(self, default: str = f"{STACK}_{NAMES[0]}") -> str:
        return self._present(NAMES) or default

    def _replicas(self) -> int | None:
        mode = self._spec(self._database()).get("Mode")
        return mode["Replicated"]["Replicas"] if mode else None

    def _web(self) -> str:
        return self._present(WEB_NAMES) or f"{STACK}_{WEB_NAMES[0]}"

    def _services(self) -> tuple[tuple[str, Collection[str]], ...]:
        return (self._database(), OF_DATABASE), (self._web(), OF_WEB)

    def _inspect(self) -> None:
        for service, names in self._services():
            if spec := self._spec(service):
                labels = self._after_handover(spec) if names is OF_WEB else spec["Labels"]
                self._oracle.check_settings(labels, names)
        if not self._release:
            self._note_unfinished_rename()

    def _note_unfinished_rename(self) -> None:
        webs = [self._spec(f"{STACK}_{name}") for name in WEB_NAMES]
        for web in webs if all(webs) else ():
            self._settings.may_stay(web["Labels"])

    def _after_handover(self, spec: dict) -> dict[str, str]:
        """A service that a deploy is replacing keeps the restrictions of its own file until it is removed."""
        name = self._release and f"{STACK}_{WEB_NAMES[NAMES.index(self._release.database)]}"
        labels = spec["Labels"]
        if not name or name == spec["Name"] or not (successor := self._spec(name)):
            return labels
        return {key: text for key, text in labels.items() if key in successor["Labels"]}

    def _writes_from_now(self) -> Callable[[], bool]:
        since = self._site.now()
        return lambda: self._oracle.has_written(since)

    def settle(self) -> None:
        """Takes back drains, scaling and removals, and nothing else: the swarm must do the rest by itself."""
        oracle, site = self._oracle, self._site
        self._end_drains()

        for _ in range(2):  # the end of a release may restart the database
            self._await_write()
            if not self._until(lambda: not self._is_releasing()):
                self._run("stack", "history", STACK)
                self._stuck(Rule.RELEASE, f"it is still pending after {SETTLE_SECONDS_MAX} s")
        self._check_migration()
        self._inspect()
        oracle.settled()
        since = site.now()
        if self._settings.is_on(STANDBY) and not self._until(
            lambda: oracle.is_replicated(site.disks(), since)
        ):
            self._run("status")
            oracle.missed_standby()
        site.wait(POLL_SECONDS)  # the sync that has brought the row may not have ended

    def _await_write(self) -> None:
        has_written = self._writes_from_now()

        def runs() -> bool:
            if has_written():
                return True
            replicas = self._replicas()
            if replicas == 0:
                self._scale(1)
            elif replicas is None and self._has_removed and not self._is_releasing():
                self._deploy_again()
            return False

        self._site.wait(1)
        if not self._until(runs):
            self._stuck(Rule.AVAILABLE, f"no write for {SETTLE_SECONDS_MAX} s with all hosts up")

    def _check_migration(self) -> None:
        """After a loss of data, the migration has until the timeout to run again."""
        last = self._history()[-1:]
        if self._release and last and last[0]["Outcome"] == "succeeded" and not last[0]["Rollback"]:

            def lacking() -> list[int]:
                return self._oracle.lacking_steps(self._release.version, self._site.schema())

            if not self._until(lambda: not lacking()):
                self._run("status")
                self._oracle.violated(Rule.MIGRATION, f"steps {lacking()} of {self._release}")
                self._release = None
