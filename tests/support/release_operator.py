"""An operator who renames services, swaps and moves routes, and interrupts deploys. ``release_oracle`` judges."""

import json
from collections.abc import Callable

from tests.support.careless_operator import STACK, StuckError, Terminal
from tests.support.operator_oracle import ALLOW
from tests.support.release_files import ADMIN, OFFICE, SHOP, SLOW, Editor, Files
from tests.support.release_oracle import Rule

RELEASE_SECONDS_MAX = 900
"""This is longer than the progress deadline."""
KEPT_ROUTE = "it keeps the route for settings that are not in the files"
"""A path that a command has closed cannot leave the service of its host name."""


class ReleaseOperator(Terminal):
    def __init__(self, site, rng) -> None:
        super().__init__(site, rng)
        self._editor = Editor(rng)
        self._served = self._editor.first()
        """The files that were last served as a whole."""
        self._wanted = self._served
        """The files of the last deploy, before they were broken."""
        self._is_whole = True
        self._releases: dict[int, Files] = {}
        """The releases that have succeeded, by number."""
        self._restricted_in_files: set[str] = set()
        self._fault: Callable[[], None] | None = None
        """The fault that has met the last command."""
        self._second_code, self._was_refused = 0, False

    def begin(self) -> None:
        for app in self._served.apps.values():
            self._oracle.note(repr(app))
        self._expect_served(self._served, self._run(*self._deploy_command(self._served))[0])

    def incident(self) -> None:
        self._oracle.note("--- incident")
        self._was_refused = False
        rng = self._rng
        if self._is_whole and rng.random() < 0.4:
            self._restrict()
        if len(self._releases) > 1 and rng.random() < 0.3:
            self._roll_back()
        else:
            self._release()
        if not self._is_whole and rng.random() < 0.7:
            self._repair()
        if self._oracle.violations:
            raise StuckError

    def end(self) -> None:
        if not self._is_whole:
            self._repair()

    # -------------------------------------------------------------------------------- operations

    def _restrict(self) -> None:
        route, app = self._rng.choice(list(self._served.owners.items()))
        self._oracle.restricted.add(route)
        if self._rng.random() < 0.5:
            self._oracle.note(f"the files get an allow-list for {route}")
            self._restricted_in_files.add(route)
            return
        if self._oracle.responses[route].is_restricted:
            return  # a command that changes nothing does not take a setting over from the files
        # Only the stateful service never gets another route, to which its label would apply.
        label = f"{ALLOW if app.is_stateful else f'{ALLOW}.{route}'}={OFFICE}"
        code, output = self._run(
            "service", "update", "-d", "--label-add", label, f"{STACK}_{app.name}"
        )
        assert code == 0, output
        self._oracle.enforce([route])

    def _release(self) -> None:
        rng = self._rng
        files = self._wanted = self._editor.edited(self._served)
        if rng.random() < 0.4:
            files = self._editor.broken(files, self._served)
        flags = [flag for flag in ("--atomic", "--detach") if rng.random() < 0.3]
        self._draw_fault(seconds=50 if files.migration == SLOW else 10)
        code = self._deploy(files, *flags)
        if self._fault == self.second_deploy:
            self._expect_served(self._wanted, self._second_code)
        elif files.is_good and self._fault in (None, self.new_leader):
            self._expect_served(files, code, is_detached="--detach" in flags)
            self._oracle.enforce(self._restricted_in_files)
        elif code == 0 and "--detach" not in flags:
            self._expect_served(files, code)
        else:
            is_unattended = files.is_good and self._fault == self.dead_client
            self._inspect(files, must_be_whole=is_unattended or "--atomic" in flags)

    def _roll_back(self) -> None:
        number, files = self._rng.choice(list(self._releases.items())[-3:-1])
        self._draw_fault(seconds=6)
        code = self._restore(number)
        if self._fault == self.second_deploy:
            self._expect_served(self._wanted, self._second_code)
        elif self._fault in (None, self.new_leader):
            self._expect_served(files, code)
        else:
            self._inspect(files, must_be_whole=self._fault == self.dead_client)

    def _repair(self) -> None:
        self._oracle.note("repair")
        match self._rng.choice(("deploy", "deploy", "rollback", "rollback --to")):
            case "deploy":
                files = self._rng.choice((self._served, self._wanted))
                self._expect_served(files, self._deploy(files))
            case "rollback":
                self._oracle.submitted(self._served)
                self._expect_served(self._served, self._run("stack", "rollback", STACK)[0])
            case _:
                number = max(self._releases)
                self._expect_served(self._releases[number], self._restore(number))

    def _restore(self, number: int) -> int:
        self._oracle.note(f"files: {self._releases[number]}")
        self._oracle.submitted(self._releases[number])
        return self._run("stack", "rollback", "--to", str(number), STACK)[0]

    def _deploy(self, files: Files, *flags: str) -> int:
        self._oracle.submitted(files)
        code, output = self._run(*self._deploy_command(files, *flags))
        self._was_refused |= KEPT_ROUTE in output and bool({SHOP, ADMIN} & self._oracle.restricted)
        return code

    def _deploy_command(self, files: Files, *flags: str) -> tuple[str, ...]:
        self._oracle.note(f"files: {files}")
        self.done["deploy"] += 1
        path = self._site.directory / f"{self.done['deploy']}.yaml"
        path.write_text(json.dumps(files.compose(self._restricted_in_files)))
        return "stack", "deploy", "--prune", *flags, "--resolve-image=never", "-c", str(path), STACK

    # -------------------------------------------------------------------------------- faults

    def _draw_fault(self, seconds: float) -> None:
        """Arms a fault for the next command: before one of its requests, or while it waits."""
        rng, self._fault = self._rng, None
        faults = (self.ctrl_c, self.dead_client, self.second_deploy) * 2 + (self.new_leader,)
        if (fault := rng.choice((*faults, None))) is None:
            return

        def inject() -> None:
            # A deploy that has not started its release yet would supersede the second one.
            if fault != self.second_deploy or self._site.is_releasing():
                self._fault = fault
                self.done[fault.__name__] += 1
                self._oracle.note(f"FAULT {fault.__name__.replace('_', ' ')}")
                fault()

        if rng.random() < 0.35:
            self._site.swarmctl.after_requests(rng.randint(2, 30), inject)
        else:
            self._site.swarmctl.after_seconds(seconds * rng.random() ** 2, inject)

    def ctrl_c(self) -> None:
        raise KeyboardInterrupt

    def dead_client(self) -> None:
        self._site.swarmctl.kill()

    def new_leader(self) -> None:
        self._site.change_leader(self._rng.choice((0, 3)))

    def second_deploy(self) -> None:
        """It reverts the first one, repeats it, or builds on it."""
        choices = (self._served, self._wanted, self._editor.edited(self._wanted))
        self._wanted = self._rng.choice(choices)
        with self._site.second_client():
            self._second_code = self._deploy(self._wanted)
            self._check_exit(self._wanted, self._second_code)

    # -------------------------------------------------------------------------------- checks

    def _differences(self, files: Files) -> str:
        return ", ".join(self._oracle.differences(files, self._site.services()))

    def _check_exit(self, files: Files, code: int) -> None:
        if code == 0 and (differences := self._differences(files)):
            self._oracle.violated(Rule.EXIT_CODE, differences)

    def _expect_served(self, files: Files, code: int, *, is_detached: bool = False) -> None:
        if code and self._was_refused:
            self._oracle.note("the run ends at a documented refusal")
            raise StuckError
        if code:
            self._stuck(Rule.SUCCEEDS, f"exit code {code}")
        if not is_detached:
            self._check_exit(files, code)
        self._await_end()
        if differences := self._differences(files):
            self._stuck(Rule.SUCCEEDS, differences)
        if problems := self._problems():
            self._stuck(Rule.REPORTED, f"after a success: {problems}")
        self._settle(files)

    def _inspect(self, files: Files, *, must_be_whole: bool) -> None:
        """Judges what an interrupted or failed release has left."""
        self._await_end()
        for candidate in (files, self._served):
            if candidate.is_good and not self._differences(candidate):
                self._settle(candidate)
                return
        detail = f"old: {self._differences(self._served)}; new: {self._differences(files)}"
        if must_be_whole and self._is_whole:
            self._stuck(Rule.WHOLE, detail)
        self._is_whole = False
        if not self._problems():
            self._stuck(Rule.REPORTED, detail)

    def _await_end(self) -> None:
        if not self._until(self._site.is_at_rest, RELEASE_SECONDS_MAX, pause=2):
            self._stuck(Rule.ENDS, "a release or an update is still pending")

    def _settle(self, files: Files) -> None:
        self._served, self._is_whole = files, True
        self._oracle.settled(files)
        latest = max(self._history(), key=lambda release: int(release["Release"]))
        self._oracle.note(f"release {latest['Release']}: {latest['Outcome']}")
        if latest["Outcome"] == "succeeded":
            self._releases.setdefault(int(latest["Release"]), files)

    def _problems(self) -> list[str]:
        """Gives the rows of `status` about the stack."""
        _, output = self._site.swarmctl("status", "--format", "{{json .}}")
        return [line for line in output.splitlines() if line.startswith("{") and STACK in line]
