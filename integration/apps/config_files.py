"""The step ``config``: a file of the project is changed, rolled out and rolled back."""

from integration.apps.application import Application
from integration.apps.trial import Trial

KEPT, ROLLED_BACK = 32, 16
"""Values of the setting. The examples have neither, so a later failover shows which release it has started."""


def change_config(trial: Trial) -> None:
    def change(one: Application) -> None:
        db = trial.swarm.tasks(f"{one.stack}_db")
        trial.check_setting("config: at first", one)
        for value in (KEPT, ROLLED_BACK):
            one.edit_setting(value)
            if one.config_file not in one.user.ctl("stack", "plan", one.stack):
                trial.fail(f"config: {one.example}: the plan does not name {one.config_file}")
            one.deploy("--atomic")
            trial.check_setting("config: after a deploy", one)
        one.user.ctl("stack", "rollback", one.stack)
        one.edit_setting(KEPT)
        trial.check_setting("config: after the rollback", one)
        if trial.swarm.tasks(f"{one.stack}_db") != db:
            trial.fail(f"config: {one.example}: the database was restarted")

    trial.roll_out("config", change)
