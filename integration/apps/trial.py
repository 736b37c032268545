"""The state of one run, and the waits and checks that its steps share."""

import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import TypeVar

from cli.lab.wait import TooLateError
from integration.apps.application import Application
from integration.apps.gitea import Gitea
from integration.apps.judge import Judge, PowerCut
from integration.apps.progress import say, until
from integration.apps.report import Row
from integration.apps.swarm import Swarm
from integration.apps.wordpress import WordPress
from integration.apps.writes import Write, downtime, span

T = TypeVar("T")
SETTLE_SECONDS_MAX = 180.0
"""Until ``status`` counts as wrong."""


class Trial:
    def __init__(self, swarm: Swarm, rounds: int) -> None:
        self.swarm, self.rounds = swarm, rounds
        self.applications: list[Application] = [WordPress(swarm, "blog")]
        if len(swarm.host_names) > 1:
            self.applications.append(Gitea(swarm, "git"))
        self.judges = {one: Judge(one) for one in self.applications}
        self.backed_up: dict[Application, list[Write]] = {}
        """The writes that were acknowledged before the backup."""
        self.rows: list[Row] = []
        self.faults: list[str] = []

    def each(self, act: Callable[[Application], T]) -> list[T]:
        """Does it for all applications at once."""
        with ThreadPoolExecutor() as pool:
            return list(pool.map(act, self.applications))

    def fail(self, fault: str) -> None:
        """The run continues, and ends with exit code 1."""
        say(f"FAILED: {fault}")
        self.faults.append(fault)

    @contextmanager
    def without_failed_requests(self, step: str) -> Iterator[None]:
        """For a planned gap, in which the routers queue the requests."""
        before = {one: len(one.errors) for one in self.applications}
        yield
        for one, count in before.items():
            for error in one.errors[count:]:
                self.fail(f"{step}: {one.example}: {error}")

    def roll_out(self, step: str, change: Callable[[Application], None]) -> None:
        """Changes all applications at once and measures it. No request may fail, and no problem may remain."""
        began = time.monotonic()
        with self.without_failed_requests(step):
            self.each(change)
            self.measure(step, began)
        self.expect_problems(step)

    def wait_for_writes(self, since: float) -> None:
        """Until each application has acknowledged a write of every kind that began after that time."""
        for one in self.applications:
            try:
                until(
                    f"writes to {one.example}",
                    lambda one=one: (
                        {write.kind for write in one.ledger.acknowledged(since)} == one.kinds
                    ),
                )
            except TooLateError as error:
                error.add_note(f"the clients' last error: {one.errors[-1:]}")
                raise

    def measure(
        self,
        step: str,
        began: float,
        cut: PowerCut | None = None,
        allowance: int | None = None,
        remarks: Mapping[Application, str] | None = None,
    ) -> None:
        """Waits until the applications work, reads their writes back, and adds a row for each."""
        self.wait_for_writes(time.monotonic())
        ended = time.monotonic()
        verdicts = self.each(lambda one: self.judges[one].check(cut))
        for one, (lost, faults, notes) in zip(self.applications, verdicts, strict=True):
            down = downtime(one.ledger.acknowledged(), began, ended)
            remark = "; ".join(filter(None, [(remarks or {}).get(one), *notes]))
            self.rows.append(Row(step, one.example, down, len(lost), span(lost), allowance, remark))
            say(
                f"  {one.example}: down {down:.1f} s, lost {len(lost)} writes of {span(lost):.1f} s"
            )
            for fault in faults:
                self.fail(f"{step}: {one.example}: {fault}")

    def read_everything(self) -> None:
        verdicts = self.each(lambda one: self.judges[one].check(everything=True))
        for one, verdict in zip(self.applications, verdicts, strict=True):
            say(f"  {one.example}: {len(one.ledger.acknowledged())} acknowledged writes")
            for fault in verdict.faults:
                self.fail(f"at the end: {one.example}: {fault}")

    def expect_problems(self, when: str, count: int = 0) -> None:
        """``status`` must come to show this many."""
        try:
            until("status", lambda: len(self.swarm.problems()) == count, SETTLE_SECONDS_MAX)
        except TooLateError:
            self.fail(f"{when}: expected {count} problems in status: {self.swarm.problems()}")
        self.swarm.admin.ctl("status", check=False)  # for the log

    def wait_for_standbys(self) -> None:
        """Until every protected volume has a standby with data."""

        def are_complete() -> bool:
            standbys = self.swarm.get("/swarmd/volumes").get("Standbys", ())
            wanted = {f"{one.stack}_{name}" for one in self.applications for name in one.volumes}
            return wanted <= {
                one["Name"] for one in standbys if one.get("DataAt") and one["NodeState"] == "ready"
            }

        until("the standbys", are_complete)

    def check_setting(self, when: str, one: Application) -> None:
        """The site must use the config file of its project directory."""
        if (served := one.served_setting()) != (wanted := one.wanted_setting()):
            self.fail(
                f"{when}: {one.example}: {one.config_file} sets {wanted}, the site has {served}"
            )

    def check_cron(self, when: str) -> None:
        """Each job must succeed again: by its schedule if that is every minute, or else when it is triggered."""

        def check(one: Application) -> None:
            job = f"{one.stack}_cron"
            last = max((run["Run"] for run in self.swarm.runs(job)), default=-1)
            if (
                self.swarm.get(f"/services/{job}")["Spec"]["Labels"]["swarmd.schedule"]
                != "* * * * *"
            ):
                one.user.ctl("service", "trigger", "--detach", job)
            ended = until(
                f"a run of {job}",
                lambda: [
                    run for run in self.swarm.runs(job) if run["Run"] > last and run.get("EndedAt")
                ],
            )
            if ended[-1]["Outcome"] != "succeeded":
                self.fail(f"{when}: {job}: {ended[-1]}")
            elif not one.has_cron_worked():
                self.fail(f"{when}: {job} has run, but has not done its work")

        self.each(check)
