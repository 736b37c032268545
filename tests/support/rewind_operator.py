"""An operator who deploys destructive migrations, and rewinds and undoes beside faults. ``rewind_oracle`` judges."""

import json
from datetime import datetime

from tests.support.careless_operator import MANAGER, STACK, StuckError, Terminal
from tests.support.rewind_oracle import Rule

LAYOUTS = {
    "one group": (["node.role==worker"],) * 2,
    "two groups": (
        ["node.role==worker", "node.hostname!=w3"],
        ["node.hostname!=w1", "node.hostname!=w2"],
    ),
    "one host": ([], []),
}
"""The constraints of the database and of the uploads."""
PHASES = ("stopping", "staging", "applying", "starting")
BEFORE_2, UNDO = ("--before-release", "2"), ("--undo",)
POINT_SECONDS_MAX = 16


def compose(version, layout="one group", *, broken="", is_renamed=False):
    def service(image, constraints=(), **keys):
        deploy = {"placement": {"constraints": constraints}, "update_config": {"monitor": "1s"}}
        return {"image": image, "deploy": deploy, **keys}

    database, web = ("store", "www") if is_renamed else ("db", "web")
    command, migrated = [str(version)], {"migrate": {"condition": "service_completed_successfully"}}
    services = {
        database: service("slow:1", LAYOUTS[layout][0], volumes=["data:/data"]),
        "uploads": service("uploads:1", LAYOUTS[layout][1], volumes=["files:/files"]),
        "migrate": service(
            "crash:2" if broken == "migrate" else "exit:2", command=command, depends_on=[database]
        ),
        web: service(
            "unhealthy:1" if broken == "web" else "web:1", command=command, depends_on=migrated
        ),
    }
    services["migrate"]["deploy"]["restart_policy"] = {"condition": "none"}
    services[web]["deploy"]["labels"] = {"swarmd.route": "shop.test:80"}
    services[web]["deploy"]["update_config"]["failure_action"] = "rollback"
    return {"services": services, "volumes": {"data": {}, "files": {}}}


class RewindOperator(Terminal):
    def __init__(self, site, rng, layout=None):
        super().__init__(site, rng)
        self._layout, self._version = layout or rng.choice(list(LAYOUTS)), 1
        self._served = {}
        """The versions that ran after each release."""
        self._before = {}
        """By release: the bounds of the time of its restore point."""
        self._undoable = 0

    def begin(self, file=None):
        self._site.protect(is_local=self._layout == "one host")
        self.release(file or compose(1, self._layout))

    def release(self, file):
        assert self.deploy(file, "--detach")[0] == 0
        self.settle()

    def command(self, line):
        code, output = self._run(*line.split())
        assert code == 0, output
        return output

    def refusal(self, line):
        code, output = self._run(*line.split())
        assert code != 0, output
        return output

    def incident(self):
        rng = self._rng
        self._oracle.note("--- incident")
        faults = [self.new_leader, self.full_disk, None]
        is_hasty = False
        if self._version == 1 or rng.random() < 0.4:
            self._draw_release(is_hasty=(is_hasty := rng.random() < 0.25))
        if not is_hasty:  # a failover may repeat a migration that it has lost
            faults += [self.power_cut, self.power_cut, self.partition, self.loss_for_good]
        self.rewind(
            self._draw_target(), rng.choice(faults), rng.choice(PHASES), rng.random() ** 3 * 5
        )
        if self._oracle.violations:
            raise StuckError

    def deploy(self, file, *flags):
        path, began = self._site.directory / "compose.yaml", self._site.now()
        path.write_text(json.dumps(file))
        self._oracle.may_migrate = True
        number = self._site.release.number + 1 if self._site.release else 1
        self._before[number] = began, began + POINT_SECONDS_MAX
        flags = ("--prune", "--resolve-image=never", *flags)
        return self._run("stack", "deploy", *flags, "-c", str(path), STACK)

    def _draw_release(self, *, is_hasty):
        """A hasty operator rewinds while the release is in progress."""
        rng = self._rng
        self._version += 1
        broken, is_renamed = rng.choice(("", "", "web", "migrate")), rng.random() < 0.2
        if broken == "web":  # an undo would rightly return to a new service that fails
            is_renamed = "www" in self._site.versions()
        self._oracle.note(f"version {self._version}, {broken=}, {is_renamed=}")
        file = compose(self._version, self._layout, broken=broken, is_renamed=is_renamed)
        self.deploy(file, "--detach", *["--atomic"] * (rng.random() < 0.3))
        if is_hasty:
            self._site.wait(rng.uniform(0, 5))
            return
        self.settle()
        if not broken and self._version not in self._site.versions().values():
            self._stuck(Rule.SUCCEEDS, self._site.release.reason)

    def points(self):
        return self._lines("stack", "rewind", STACK)

    def _draw_target(self):
        if not (points := self.points()):
            self._site.wait(
                70
            )  # the only point of a new standby may be from the middle of a release
            points = self.points()
        known = {point["BeforeRelease"] for point in points} & self._before.keys()
        if self._undoable in known and self._rng.random() < 0.7:
            return UNDO
        if known and self._rng.random() < 0.7:
            return "--before-release", str(self._rng.choice(sorted(known)))
        return "--at", self._rng.choice(points)["Time"]

    def _expect(self, flag, value=""):
        """Tells the oracle the requested time. Returns the versions of that time, if the stack was at rest."""
        if flag == "--at":
            point = [point for point in self.points() if point["Time"] <= value][-1]
            since = min(value, *(group["WrittenUntil"] for group in point["Groups"]))
            self._oracle.wanted = [
                datetime.fromisoformat(text).timestamp() for text in (since, value)
            ]
            return self._served.get(point["Release"])
        number = int(value or self._undoable)
        self._oracle.wanted = self._before[number]
        return self._served.get(number - 1)

    def rewind(self, target, fault=None, phase=PHASES[0], seconds=0.0):
        """The fault comes that long after the phase has begun. Returns whether the rewind was committed."""
        site, oracle = self._site, self._oracle
        earlier, present = self._expect(*target), self._served.get(site.release.number)
        site.observer.expects_route, oracle.may_migrate = present is not None, False
        code, output = self._run("stack", "rewind", "-y", *target, *["-d"] * bool(fault), STACK)
        if code:
            self._stuck(Rule.SUCCEEDS, output)
        if fault:
            self.await_phase(phase)
            site.wait(seconds)
            oracle.note(f"FAULT {fault.__name__} while {site.release.rewind.phase}")
            fault()
        self.settle()
        site.observer.expects_route, release = False, site.release
        oracle.note(f"release {release.number}: {release.outcome} {release.reason}")
        self.done["committed" if release.has_rewound else "aborted"] += 1
        if release.has_rewound:
            self._before[release.number] = oracle.committed_at[-1:] * 2
            self._undoable = 0 if "--undo" in target else release.number
            self.done["undone"] += "--undo" in target
        elif fault == self.new_leader:
            self._stuck(Rule.SUCCEEDS, release.reason)
        if (wanted := earlier if release.has_rewound else present) not in (None, site.versions()):
            oracle.violated(Rule.VERSION, f"{site.versions()} instead of {wanted}")
        return release.has_rewound

    def await_phase(self, phase):
        if not self._until(lambda: self._site.release.rewind.phase == phase, 60, pause=0.25):
            self._stuck(Rule.SUCCEEDS, f"it is never {phase}: {self._site.release.reason}")

    def settle(self):
        site = self._site
        self._until(site.is_at_rest, pause=1)
        since, is_protected = site.now(), site.state.stacks[STACK].protection
        if not self._until(
            lambda: site.is_at_rest() and (not is_protected or site.is_synced(since)), pause=1
        ):
            self._run("stack", "history", STACK)
            self._stuck(Rule.ENDS, f"{site.versions()} run")
        self._oracle.may_migrate = False
        self._served[site.release.number] = site.versions()

    # -------------------------------------------------------------------------------- faults

    def _victim(self):
        standbys = self._site.state.standbys.values()
        nodes = {node for standby in standbys for node in (standby.source_id, standby.target_id)}
        return self._rng.choice(sorted(nodes - {MANAGER} or nodes))

    def new_leader(self):
        self._site.change_leader(self._rng.choice((0, 3)))

    def full_disk(self, node=None):
        self._site.agents.points.errors[node or self._victim()] = "no space left"
        self._site.wait(10)
        self._site.agents.points.errors.clear()

    def power_cut(self, node=None, seconds=None):
        self._outage(self._site.cut_power, node or self._victim(), seconds)

    def partition(self):
        self._outage(self._site.cut_off, self._victim())

    def _outage(self, fault, node, seconds=None):
        self._oracle.note(f"  {node} is gone")
        fault(node)
        self._site.wait(seconds or self._rng.choice((2, 20, 50)))
        self._oracle.note(f"  {node} is back")
        self._site.bring_back(node)

    def loss_for_good(self, node=None):
        """Only the layout with one group has a spare node."""
        site, node = self._site, node or self._victim()
        if self._layout != "one group":
            self.power_cut(node)
            return
        site.cut_power(node)
        site.wait(17)
        self._run("node", "recover", "--yes", node)
        self._run("node", "rm", "--force", node)
        site.replace(node)
