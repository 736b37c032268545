"""The careless operator of a stack that one command protects. ``stack_oracle`` judges.

The stack has a database, an uploads service and a scheduled job on its files. Further volumes and services come and go.
The database has a generated password, and the uploads service a shipped file.
The operator also clones the stack, and rehearses releases.
"""

import json
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from tests.support.careless_operator import (
    FAILOVER_SECONDS,
    PRINTED_TIME,
    SETTLE_SECONDS_MAX,
    STACK,
    Terminal,
)
from tests.support.operator_oracle import Rule
from tests.support.stack_oracle import DATA, FILES, PROMISED_OUTAGE_SECONDS

NAMES = {DATA: ("db", "store"), FILES: ("uploads", "media")}
"""The names that the service of each volume may have."""
EXTRAS = ("wal", "cache", "reader")
"""A second volume of the database, a service with a volume of its own, and one that reads the files."""
HARMLESS = frozenset((
    "new_release", "broken_release", "old_file", "renamed_file", "edited_file", "stack_rollback", "service_rollback",
    "docker_update", "prune", "forget", "protect", "power_cut", "partition", "lost_disk", "reboot",
    "clone", "remove_clone", "good_rehearsal", "bad_rehearsal",
))  # fmt: skip
"""The operations and faults that must not prevent a failover."""
HARMLESS_IN_OUTAGE = HARMLESS | {"recreate", "scale", "move"}
"""Before it, they may leave the stack without a standby or its last sync, and `status` then decides."""
RISKS = ("standby-", "failover-", "volumes-split")
"""How the kinds of the problems begin that take the promise of a failover back."""
ADVISED_MOVE = re.compile(r"attempts have failed .*?`swarmctl (volume move [^`]+)`")
NO_NEW_STANDBY = re.compile(r"volume (\S+) on \S+ has no standby, and gets none")
CLONE, REHEARSAL = f"{STACK}-staging", f"{STACK}-rehearsal-"
REMOVAL_SECONDS_MAX = 400
"""By then `status` reports a rehearsal that is not removed."""
REQUESTS_MAX = 60
"""About as many as a rehearsal sends."""


@dataclass(frozen=True, kw_only=True)
class File:
    version: int = 1
    names: tuple[str, str] = ("db", "uploads")
    extras: frozenset[str] = frozenset()
    protect: bool | None = None
    is_broken: bool = False
    check: str = ""
    """The image of a job that runs only in rehearsals."""

    def compose(self) -> dict:
        def service(*volumes: str, image="ok:1", **deploy: object) -> dict:
            return {
                "image": image,
                "command": [str(self.version)],
                "volumes": [f"{one}:/{one}" if ":" not in one else one for one in volumes],
                "deploy": {"placement": {"constraints": ["node.role==worker"]}, **deploy},
            }

        server = {"replicas": 1, "update_config": {"monitor": "2s", "failure_action": "rollback"}}
        image = "unhealthy:1" if self.is_broken else "ok:1"
        schedule = {"swarmd.schedule": "* * * * *"}
        services = {
            self.names[0]: service("data", *self.extras & {"wal"}, **server),
            self.names[1]: service("files", "./app.conf:/app.conf:ro", image=image, **server),
            "cron": service("files", image="exit:15", mode="replicated-job", labels=schedule),
        }
        if self.version % 5:  # some files lack it, so that deploys prune without it
            services[self.names[0]]["environment"] = {"PASSWORD": '{{secret "password"}}'}
        optional = {"cache": service("cache", **server), "reader": service("files:/f:ro", **server)}
        services |= {name: one for name, one in optional.items() if name in self.extras}
        if self.check:
            services["smoke"] = service(image=self.check, labels={"swarmd.rehearse.check": "true"})
        volumes = {name: {} for name in ("data", "files", *sorted(self.extras - {"reader"}))}
        wanted = {} if self.protect is None else {"protect": self.protect}
        return {
            "services": services,
            "volumes": volumes,
            "secrets": {"password": {"x-generate": 32}},
            "x-swarmd": {"ship-files": True, **wanted},
        }


class StackOperator(Terminal):
    def __init__(self, site, rng) -> None:
        super().__init__(site, rng)
        self._files: list[File] = []
        self._removed: list[str] = []
        self._kept: set[str] = set()
        self._password = ""
        self._expects_failover = self._has_standby = self._was_clean = self._has_copied = False

    def begin(self) -> None:
        extras = frozenset(self._rng.sample(EXTRAS, self._rng.randint(0, 2)))
        assert self._deploy(File(extras=extras, protect=self._rng.choice((True, None))))
        self._password = self._revealed()
        assert len(self._password) == 32, self._password
        self.settle()

    def incident(self) -> None:
        self._oracle.note("--- incident")
        if not self._oracle.is_protected:
            self._draw((self.protect,))
            self.settle()
        self._site.wait(self._rng.uniform(0, 10))
        self._expects_failover = self._has_standby
        self._operate(self._rng.choice((0, 1, 1, 2, 3)), pauses=(0, 1, 6, 20))
        # At least once in a run. The fault then meets the copy that a killed client has left.
        if self._rng.random() < 0.4 or not self._has_copied:
            self._has_copied = True
            self._draw((self.clone, self.good_rehearsal, self.bad_rehearsal))
        faults = (self.power_cut, self.power_cut, self.power_cut, self.partition, self.partition)
        self._draw((*faults, self.lost_disk, self.lost_disk, self.reboot, self.lost_quorum))
        self.settle()

    def _draw(self, choices: Sequence[Callable[[], None]]) -> None:
        chosen = self._rng.choice(choices)
        self.done[chosen.__name__] += 1
        self._oracle.note(chosen.__name__.replace("_", " "))
        self._expects_failover &= chosen.__name__ in (
            HARMLESS_IN_OUTAGE if self._lost else HARMLESS
        )
        chosen()
        self._expects_failover &= self._oracle.is_protected

    def _operate(self, count: int, pauses: Sequence[float]) -> None:
        operations = (self.new_release, self.broken_release, self.old_file, self.renamed_file)
        operations += (self.edited_file, self.edited_file, self.recreate, self.docker_update)
        operations += (self.remove_service, self.edited_file, self.stack_rollback)
        operations += (self.stack_rollback, self.service_rollback, self.scale, self.drain)
        operations += (self.move, self.prune, self.forget, self.protect, self.unprotect)
        operations += (self.clone, self.remove_clone, self.good_rehearsal, self.bad_rehearsal)
        for _ in range(count):
            self._draw(operations)
            self._site.wait(self._rng.choice(pauses))

    # -------------------------------------------------------------------------------- faults

    def power_cut(self) -> None:
        self._outage(self._site.cut_power)

    def partition(self) -> None:
        self._outage(self._site.cut_off)

    def lost_disk(self) -> None:
        self._outage(self._site.fail_disk, self._oracle.writer)

    def reboot(self) -> None:
        def shut_down(node: str) -> None:
            volumes = self._site.volumes_in_use()
            self._site.shut_down(node)
            if self._was_clean:
                self._oracle.stopped(volumes)

        self._outage(shut_down, self._oracle.writer)

    def lost_quorum(self) -> None:
        self._site.stop_manager(30)

    def _victim(self) -> str:
        return self._rng.choice([*[self._oracle.writer] * 9, *self._site.workers])

    def _outage(self, fault: Callable[[str], None], node: str = "") -> None:
        site, oracle, rng = self._site, self._oracle, self._rng
        node = self._lost = node or self._victim()
        was_clean = self._was_clean = self._is_clean()
        is_promised = was_clean and {*NAMES} <= {*site.volumes_in_use()}
        self._expects_failover |= is_promised
        oracle.note(f"  {node} goes, after a status {'without' if was_clean else 'with'} risks")
        oracle.host_lost(node, was_clean=was_clean)
        fault(node)
        since = site.now()

        def is_back() -> bool:
            return all(oracle.has_written(one, since, other_than=node) for one in NAMES)

        if rng.random() < 0.8:
            self._operate(rng.choice((1, 2, 2, 3)), pauses=(0, 0, 1, 12))
            site.wait(rng.choice((3, 20, FAILOVER_SECONDS)))
            self._operate(rng.choice((0, 0, 1)), pauses=(1, 20))
        elif not self._until(is_back, PROMISED_OUTAGE_SECONDS, 1) and is_promised:
            self._run("status")
            oracle.violated(Rule.PROMISE, f"it still waits for {node}")
        oracle.check_survivors(site.disks(), node, but=self._left_behind())
        self._expects_failover &= f"{STACK}_wal" not in self._left_behind()
        if self._expects_failover and self._stopped_services():
            self._deploy_again()
        if self._expects_failover and not self._until(is_back):
            self._run("status")
            oracle.violated(Rule.FAILOVER, f"the stack still waits for {node}")
        if self._can_replace(node) and rng.random() < 0.35:
            self._draw((self.loss_for_good,))
        else:
            site.bring_back(node)
            oracle.note(f"  {node} is back")
        oracle.host_returned()
        self._lost = ""

    def _can_replace(self, node: str) -> bool:
        own = (name for name, one in self._oracle.ledgers.items() if one.node == node)
        return all(map(self._oracle.can_recover, own)) and not self._left_behind()

    def _left_behind(self) -> list[str]:
        """The volumes that had no service when their node was removed. Only `node recover` brings them back."""
        return [name for name, one in self._oracle.ledgers.items() if one.node in self._removed]

    def loss_for_good(self) -> None:
        site, node = self._site, self._lost
        site.cut_power(node)
        state = ("node", "inspect", "--format", "{{.Status.State}}", node)
        self._until(lambda: site.swarmctl(*state)[1].strip() == "down")
        self._removed.append(node)
        steps = [self._recover, lambda: self._run("node", "rm", "--force", node)]
        for step in self._rng.sample(steps, 2):
            step()
            site.wait(self._rng.choice((0, 10)))
        self._oracle.check_survivors(site.disks(), node)
        if self._oracle.ledgers.keys() - site.volumes_in_use():
            for volume in NO_NEW_STANDBY.findall(self._run("status")[1]):
                self._oracle.standby_removed(volume, site.disks()[node])
        site.replace(node)

    def _recover(self) -> None:
        """Accepts the loss that the plans print."""
        self._end_drains()
        for node in self._removed:
            words = ("node", "recover", node)
            if times := PRINTED_TIME.findall(self._run(*words, "--dry-run")[1]):
                self._oracle.accepted_loss(node, self._earliest(times))
                self._run(*words, "--yes")

    # ---------------------------------------------------------------------------- operations

    def protect(self) -> None:
        detach = self._detach() or self._rng.choice(((), ("--detach",)))
        self._run("stack", "protect", "--yes", *detach, STACK)
        self._learn_protection({True, self._oracle.is_protected})

    def unprotect(self) -> None:
        if self._rng.random() < 0.7:
            self._run("stack", "protect", "--off", STACK)
            self._learn_protection({False})
        else:
            self._deploy(self._next(protect=False))
        if self._rng.random() < 0.6:
            self._site.wait(self._rng.choice((0, 2, 15)))
            self.protect()

    def new_release(self) -> None:
        self._deploy(self._next())

    def broken_release(self) -> None:
        self._deploy(self._next(is_broken=True), *self._rng.choice(((), ("--atomic",))))

    def old_file(self) -> None:
        self._deploy(replace(self._rng.choice(self._files), protect=None))

    def renamed_file(self) -> None:
        self._deploy(self._next(names=tuple(map(self._rng.choice, NAMES.values()))))

    def edited_file(self) -> None:
        file = self._next(extras=self._files[-1].extras ^ {self._rng.choice(EXTRAS)})
        self._deploy(
            replace(file, version=self._rng.choice((file.version, self._files[-1].version)))
        )

    def docker_update(self) -> None:
        """Docker's clients send the whole spec, with only the labels of their own file."""
        for service in self._lines("service", "inspect", self._service()):
            spec = service["Spec"]
            spec["Labels"] = {"com.docker.stack.namespace": STACK}
            spec["TaskTemplate"]["ForceUpdate"] = spec["TaskTemplate"].get("ForceUpdate", 0) + 1
            path = f"/services/{service['ID']}/update?version={service['Version']['Index']}"
            code = self._site.swarmctl.request("POST", path, spec)
            self._oracle.note(f"  Docker updates {spec['Name']}: {code}")

    def recreate(self) -> None:
        volumes, was_clean = self._site.volumes_in_use(), not self._lost and self._is_clean()
        if self._run("stack", "rm", *self._detach(), STACK)[0] == 0 and was_clean:
            self._oracle.stopped(volumes)
        self._site.wait(self._rng.choice((0, 3, 20)))
        self._deploy_again()

    def remove_service(self) -> None:
        """It may return only after the host has."""
        self._run("service", "rm", self._service())

    def stack_rollback(self) -> None:
        good = [one["Release"] for one in self._history() if one["Outcome"] == "succeeded"]
        to = ("--to", str(self._rng.choice(good))) if good and self._rng.random() < 0.5 else ()
        self._run("stack", "rollback", "--detach", *to, STACK)
        self._may_have_stopped()

    def service_rollback(self) -> None:
        self._run("service", "rollback", "--detach", self._service())
        self._may_have_stopped()

    def scale(self) -> None:
        replicas = self._rng.choice((0, 0, 1))
        detach = ("--detach",) if replicas else self._detach()
        self._run("service", "scale", *detach, f"{self._service()}={replicas}")

    def drain(self) -> None:
        volumes, node = self._rng.choice(("move", "wait")), self._victim()
        self._run("node", "drain", "--volumes", volumes, *self._maybe_detach(), node)

    def move(self) -> None:
        volume, node = self._rng.choice((DATA, FILES)), self._rng.choice(self._site.workers)
        self._run("volume", "move", *self._maybe_detach(), volume, node)

    def prune(self) -> None:
        for node in self._site.workers:
            if node != self._lost:
                self._site.prune(node)

    def forget(self) -> None:
        self._forget_everything()

    def clone(self) -> None:
        site, began = self._site, self._site.now()
        flags, last_row = self._rng.choice(((), ("--replace",), ("--replace",))), site.next_row()
        self._disturb_next_command()
        if self._run("stack", "clone", *flags, STACK, CLONE)[0] == 0:
            for volume in NAMES:
                if (rows := site.rows_in_use(volume.replace(STACK, CLONE))) is not None:
                    self._oracle.check_copy(volume, rows, began, last_row)

    def remove_clone(self) -> None:
        self._run(
            "stack", "rm", *self._maybe_detach(), self._rng.choice([CLONE, *sorted(self._kept)])
        )

    def good_rehearsal(self) -> None:
        self._rehearse(self._next(check=self._rng.choice(("", "exit:1"))))

    def bad_rehearsal(self) -> None:
        before = [one["Release"] for one in self._history()]
        bad = self._rng.choice(({"is_broken": True}, {"check": "crash:1"}))
        has_passed = self._rehearse(self._next(**bad))
        if has_passed or [one["Release"] for one in self._history()] != before:
            self._oracle.violated(Rule.REHEARSAL, str(bad))

    # ------------------------------------------------------------------------------ commands

    def _rehearse(self, file: File) -> bool:
        mode = self._rng.choice(("--rehearse", "--rehearse", "--rehearse=only"))
        keep, earlier = self._rng.choice(((), (), ("--keep",))), self._rehearsals()
        self._disturb_next_command()
        has_passed = self._deploy(file, mode, *keep)
        if keep and not has_passed:
            self._kept |= self._rehearsals() - earlier
        return has_passed

    def _disturb_next_command(self) -> None:
        site = self._site
        acts = (site.swarmctl.kill, site.swarmctl.kill, site.change_leader, None, None)
        if act := self._rng.choice(acts):
            count = self._rng.randrange(self._rng.choice((REQUESTS_MAX // 3, REQUESTS_MAX)))
            self._oracle.note(f"  after {count} requests: {act.__name__}")
            site.swarmctl.after_requests(count, act)

    def _rehearsals(self) -> set[str]:
        """The names of those of which anything exists."""
        return {name.partition("_")[0] for name in self._site.names() if name.startswith(REHEARSAL)}

    def _maybe_detach(self) -> tuple[str, ...]:
        return self._detach() or self._rng.choice(((), ("--detach",)))

    def _service(self) -> str:
        names = NAMES[self._rng.choice((DATA, FILES))]
        return self._present(names) or f"{STACK}_{names[0]}"

    def _next(self, **changes) -> File:
        version = max(one.version for one in self._files) + 1
        protect = self._rng.choice((None, self._oracle.is_protected or None))
        fields = {"version": version, "is_broken": False, "check": "", "protect": protect} | changes
        return replace(self._files[-1], **fields)

    def _deploy(self, file: File, *flags: str) -> bool:
        path = self._site.directory / "compose.yaml"
        path.write_text(json.dumps(file.compose()))
        path.with_name("app.conf").write_text(str(file.version // 2))
        self._oracle.note(f"  {replace(file, extras=sorted(file.extras))}")
        detach = () if any(one.startswith("--rehearse") for one in flags) else ("--detach",)
        flags = (*detach, "--prune", "--resolve-image=never", *flags)
        code, _ = self._run("stack", "deploy", *flags, "-c", str(path), STACK)
        before = self._oracle.is_protected
        is_real = "--rehearse=only" not in flags
        wanted = file.protect if is_real and file.protect is not None else before
        self._learn_protection({wanted} if code == 0 else {wanted, before})
        if code == 0 and is_real:
            self._files.append(file)
        return code == 0

    def _deploy_again(self) -> None:
        if not self._until(lambda: self._deploy(self._next(protect=None))):
            self._stuck(Rule.AVAILABLE, "its stack cannot be deployed again")

    # --------------------------------------------------------------------------- inspections

    def _revealed(self) -> str:
        return self._site.swarmctl("secret", "reveal", f"{STACK}_password")[1].strip()

    def _learn_protection(self, permitted: set[bool]) -> None:
        is_on = (
            "no longer" in self._site.swarmctl("stack", "protect", "--off", "--dry-run", STACK)[1]
        )
        if is_on not in permitted:
            self._oracle.violated(Rule.PROTECTION, f"it is {'on' if is_on else 'off'}")
        self._oracle.protected(is_on=is_on)

    def _may_have_stopped(self) -> None:
        """A rollback restores the replicas, and may return to a time without a service."""
        self._expects_failover &= bool(self._lost) or not self._stopped_services()

    def _stopped_services(self) -> list[str]:
        """Without replicas, or with a broken image. One that is missing has no name."""
        names = [self._present(one) for one in NAMES.values()]
        specs = {name: self._spec(name) if name else {} for name in names}
        return [
            name
            for name, spec in specs.items()
            if not (spec and spec["Mode"]["Replicated"]["Replicas"])
            or "unhealthy" in spec["TaskTemplate"]["ContainerSpec"]["Image"]
        ]

    def _risks(self) -> list[dict]:
        lines = self._site.swarmctl("status", "--format", "{{json .}}")[1].splitlines()
        rows = [json.loads(line) for line in lines if line.startswith("{")]
        self._oracle.may_disagree = any(one["Kind"] == "volumes-split" for one in rows)
        return [one for one in rows if one["Kind"].startswith(RISKS)]

    def _is_clean(self) -> bool:
        risks = self._risks()
        for one in risks:
            self._oracle.note(f"    {one['Name']}: {one['State']}: {one['Reason']}")
        return self._oracle.is_protected and not risks

    def settle(self) -> None:
        """Takes back drains, scaling and removals, and recovers removed nodes. The swarm must do the rest by itself."""
        oracle, site = self._oracle, self._site
        self._end_drains()

        def is_at_rest() -> bool:
            if self._left_behind():
                self._recover()
            return not self._is_releasing()

        if not self._until(is_at_rest, pause=5):
            self._stuck(Rule.RELEASE, f"it is still pending after {SETTLE_SECONDS_MAX} s")
        if self._stopped_services():
            self._deploy_again()
        site.wait(3)
        since = site.now()

        if not self._until(
            lambda: is_at_rest() and all(oracle.has_written(one, since) for one in NAMES), pause=5
        ):
            self._stuck(Rule.AVAILABLE, f"no write for {SETTLE_SECONDS_MAX} s with all hosts up")
        if self._revealed() != self._password:  # no later value can equal a lost one
            oracle.violated(Rule.PASSWORD, "it was changed or deleted")
        self._learn_protection({oracle.is_protected})
        self._has_standby = oracle.is_protected
        if oracle.is_protected:
            self._await_standby()

    def _await_standby(self) -> None:
        oracle, site = self._oracle, self._site
        since, volumes = site.now(), site.volumes_in_use()
        if not self._until(
            lambda: all(oracle.is_replicated(one, site.disks(), since) for one in volumes)
        ):
            self._stuck(Rule.PROTECTION, "no other host gets new rows")
        site.wait(3)  # the sync that has brought the rows may not have ended

    def _await_no_rehearsal(self) -> None:
        """A kept one would take a day to expire."""
        for name in sorted(self._kept & self._rehearsals()):
            self._run("stack", "rm", "--detach", name)
        if not self._until(lambda: not self._rehearsals(), REMOVAL_SECONDS_MAX, pause=10):
            left = sorted({name for name in self._site.names() if name.startswith(REHEARSAL)})
            self._stuck(Rule.LEFTOVER, ", ".join(left))

    def end(self) -> None:
        """Only once, since each `status` runs a drill."""
        self._await_no_rehearsal()

        def is_clean() -> bool:
            """Moves to a failed disk are given up, and `status` then names the command that repeats them."""
            if self._is_clean():
                return True
            for move in ADVISED_MOVE.findall(json.dumps(self._risks())):
                self._run(*move.split())
            return False

        if self._oracle.is_protected and not self._until(is_clean, pause=30):
            self._stuck(Rule.PROTECTION, "status keeps warning")
