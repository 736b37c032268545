"""Shows backups and their settings."""

from collections.abc import Mapping
from typing import Any, Final

from cli.swarmctl.output.display import echo
from cli.swarmctl.output.formatting import ago, cut, go_duration, moment, seconds_of, short, size
from cli.swarmctl.output.table import Row, show_table

COLUMNS: Final = {
    "ID": "ID",
    "Started": "STARTED",
    "Status": "STATUS",
    "Duration": "DURATION",
    "Volumes": "VOLUMES",
    "Images": "IMAGES",
    "Size": "SIZE",
    "Error": "ERROR",
}
ERROR_CHARS_MAX: Final = 60
_NEVER: Final = "0001-"
Json = Mapping[str, Any]


def counted(count: int, noun: str) -> str:
    """``1 volume``, ``2 volumes``."""
    return f"{count} {noun}{'s' * (count != 1)}"


def row(backup: Json, now: float, *, whole: bool) -> Row:
    """A line of ``backup ls``."""
    return {
        "ID": short(backup["ID"], whole=whole),
        "Started": moment(seconds_of(backup["StartedAt"])),
        "StartedSince": ago(backup["StartedAt"], now),
        "Status": backup["Outcome"],
        "Duration": _duration(backup),
        "Volumes": str(backup["VolumeCount"]),
        "Images": str(backup["ImageCount"]),
        "Size": size(backup["SizeBytes"], digits=3)
        if backup["Outcome"] in ("complete", "partial")
        else "",
        "Error": cut(backup["Error"], ERROR_CHARS_MAX, whole=whole),
    }


def show_config(config: Json, *more: tuple[str, str]) -> None:
    """Prints the settings, and the mounts that backups leave out."""
    keep = [f"{count} {name.lower()}" for name, count in config["Retention"].items() if count]
    schedule = config["Schedule"] and f"{config['Schedule']} ({config['Timezone'] or 'UTC'})"
    upcoming = "paused after a restore" if config["Paused"] else _time(config["NextRunAt"])
    lines = [
        ("Repository:", config["Repository"]),
        ("Password secret:", config["PasswordSecret"]),
        ("Env secret:", config["EnvSecret"]),
        ("Schedule:", schedule or "none"),
        ("Next backup:", upcoming),
        ("Keep:", ", ".join(keep) or "all backups"),
        *more,
    ]
    show_table([line for line in lines if line[1]], whole=True)
    if config["Excluded"]:
        echo("\nNot included in backups:")
        fields = ("Service", "Source", "Target", "Reason")
        rows = [[one[name] for name in fields] for one in config["Excluded"]]
        show_table([[name.upper() for name in fields], *rows], whole=True)


def show_status(status: Json, now: float) -> None:
    """Prints the settings, and the last backup of the swarm and of each volume and dump."""
    good = (
        status["LastGoodID"] and f"{short(status['LastGoodID'])}, {ago(status['LastGoodAt'], now)}"
    )
    checked = (
        _time(status["CheckedAt"])
        and f"{ago(status['CheckedAt'], now)}: {status['CheckError'] or 'ok'}"
    )
    show_config(
        status,
        ("Running:", short(status["Running"])),
        ("Last complete:", good or "never"),
        ("Last check:", checked or "never"),
    )
    rows = [
        [
            one["Name"],
            one["NodeName"],
            ago(one["BackedUpAt"], now) if one["BackupID"] else "never",
            size(one["SizeBytes"], digits=3) if one["BackupID"] else "",
            one["Error"],
        ]
        for one in status["Volumes"]
    ]
    if rows:
        echo()
        show_table([["VOLUME", "NODE", "LAST BACKUP", "SIZE", "ERROR"], *rows])
    dumps = [
        [
            f"{one['Service']}.{one['Slot']}",
            one["NodeName"],
            ago(one["BackedUpAt"], now) if one["BackupID"] else "never",
            short(one["BackupID"]),
            one["Error"],
        ]
        for one in status.get("Dumps", ())  # release 0.2.0 has none
    ]
    if dumps:
        echo()
        show_table([["DUMP", "NODE", "LAST BACKUP", "ID", "ERROR"], *dumps])


def _duration(backup: Json) -> str:
    if backup["EndedAt"].startswith(_NEVER):
        return ""
    seconds = seconds_of(backup["EndedAt"]) - seconds_of(backup["StartedAt"])
    return go_duration(max(1, round(seconds)) * 10**9)


def _time(text: str) -> str:
    return "" if text.startswith(_NEVER) else moment(seconds_of(text))
