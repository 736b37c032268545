"""Empties, truncates and deletes each kind of file below a used data root, and starts swarmd on it.

Kinds that cannot hide each other's damage share a start. With ``ONE_AT_A_TIME=1`` each kind has its own.
The short form gives each kind one of the three damages, in turn.
"""

import functools
import itertools
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest

from cli.lab.host import HostFailedError
from cli.swarmd.data_root import RULES, IfDamaged, Rule, rule_of
from integration.conftest import make_host
from integration.support.exhaustive import IS_EXHAUSTIVE
from integration.support.host import Host, run, wait_for

DOCKERFILE = """\
FROM hello:1
RUN --mount=type=cache,target=/cache echo cached >/cache/file && mkdir /data && seq 1000 >/data/seed
VOLUME /data
"""
SEED = "".join(f"{number}\n" for number in range(1, 1001))
DAMAGES: dict[str, Callable[[Path], None]] = {
    "emptied": lambda path: os.truncate(path, 0),
    "truncated": lambda path: os.truncate(path, min(path.stat().st_size // 2, 100)),
    "deleted": Path.unlink,
}
REPORTS = {
    "images/index": "the image index was damaged",
    "images/configs/*": "had a damaged config",
    "images/blobs/*": "has a damaged blob",
    "images/layers/*/fs/**": "was unpacked again",
    "images/layers/*/size": "was unpacked again",
    "images/layers/*/implicit": "was unpacked again",
    "images/layers/*/summary": "was unpacked again",
    "containers/*/record": "its volumes were kept",
    "volumes/*/record": "volume named had a damaged record",
    "network/networks/*/record": "had a damaged record and was removed",
    "agent/volumes": "the volume assignments were damaged",
    "wireguard-keys": "the WireGuard keys were damaged",
}
OPTIONAL = {"images/layers/*/summary", "volumes/*/record", "agent/volumes", "wireguard-keys"}
"""Their absence is no damage: an earlier release, a user or a new node leaves a data root without them."""
ABSENT = {
    "agent/assignments.encrypted",
    "swarm/snapshots/**", "swarm/certificates/swarm-node.key.next", "agent/volumes.frozen", "volumes/*/record.kept",
    "agent/last-answer", "agent/pairs",
    "images/partial/*", "images/unflushed/**", "build/mounts/*/unflushed", "build/containers/**",
    "containers/*/still", "containers/*/work/**", "disk-probe", "restic-cache/**", "damaged/**",
    "reserve/*", "swarm/raft/reserve", "network/addresses/*", "access-log/*",
    "volumes/.standbys/**", "volumes/.index-*/**", "task-logs/**", "task-logs.ages", "swarm/snapshots.ages",
}  # fmt: skip
"""Kinds that the data root may lack: they exist only during an operation, after hours, or with further set-up."""


@dataclass(frozen=True)
class Used:
    """A host that is off, and a copy of its data root."""

    host: Host
    copy: Path
    image_id: str

    def files(self, rule: Rule | None) -> list[Path]:
        """Relative to the data root."""
        return [path for path, its_rule in self._rules.items() if its_rule is rule]

    @functools.cached_property
    def _rules(self) -> dict[Path, Rule | None]:
        found = (path for path in self.copy.rglob("*") if path.is_symlink() or not path.is_dir())
        paths = (path.relative_to(self.copy) for path in found)
        return {path: rule_of(str(path)) for path in paths}

    def damage(self, rules: Sequence[Rule], how: str) -> set[str]:
        """Restores the data root and damages it; returns the patterns of the files that have changed."""
        self.host.power_cut()
        shutil.rmtree(self.host.data_root)
        run("cp", "-a", self.copy, self.host.data_root)
        self.host.log.write_bytes(b"")
        changed = set()
        for rule in rules:
            for path in (self.host.data_root / file for file in self.files(rule)):
                if how == "deleted" or (not path.is_symlink() and path.stat().st_size):
                    DAMAGES[how](path)
                    changed.add(rule.pattern)
        return changed


def restore_saved_snapshot(host: Host) -> None:
    saved = str(host.directory / "saved")
    host.ctl("swarm", "leave", "--force")
    host.ctl("swarm", "snapshot", "restore", "--advertise-addr", host.address, saved)


@pytest.fixture(scope="module")
def used() -> Iterator[Used]:
    host = make_host()
    try:
        host.init()
        # A restored swarm begins with a Raft snapshot; any other writes its first after 30 seconds.
        host.ctl("swarm", "snapshot", "save", str(host.directory / "saved"))
        restore_saved_snapshot(host)
        host.import_hello("1")
        image_id = host.ctl("build", "-q", "-t", "built", "-", text=DOCKERFILE).stdout.strip()
        host.ctl("network", "create", "local")
        host.ctl("network", "create", "--driver", "overlay", "overlay")
        host.ctl("run", "-d", "--name", "db", "--network", "local", "-v", "named:/data", "built")
        host.ctl("create", "--name", "anonymous", "built")
        host.ctl("exec", "db", "sh", "-c", "seq 1000 >/written")
        host.create_hello("--network", "overlay", "--mount", "type=volume,target=/scratch")
        wait_for("the record of images in use", (host.data_root / "images/service-use").exists)
        host.power_cut()
        run("cp", "-a", host.data_root, host.directory / "copy")
        yield Used(host, host.directory / "copy", image_id)
    finally:
        host.erase()


def rules(*if_damaged: IfDamaged) -> list[Rule]:
    return [rule for rule in RULES if rule.if_damaged in if_damaged]


def groups() -> list[Sequence[Rule]]:
    survivable = rules(IfDamaged.DISCARDED, IfDamaged.KEPT)
    reported = rules(IfDamaged.REPORTED)
    if os.environ.get("ONE_AT_A_TIME"):
        return [[rule] for rule in (*survivable, *reported) if rule.pattern not in ABSENT]
    of_images = [rule for rule in reported if rule.pattern.startswith("images/")]
    others = [rule for rule in reported if rule not in of_images]
    pairs = itertools.zip_longest(of_images, others)
    return [survivable, *([rule for rule in pair if rule] for pair in pairs)]


def cases(damaged: Sequence[Sequence[Rule]]) -> list[object]:
    return [
        pytest.param(group, how, id=f"{group[0].pattern}-{how}")
        for group, in_turn in zip(damaged, itertools.cycle(DAMAGES))
        for how in (DAMAGES if IS_EXHAUSTIVE else [in_turn])
    ]


def test_every_file_has_a_rule_and_every_rule_a_file(used: Used) -> None:
    assert used.files(None) == [], "add a rule to cli/swarmd/data_root.py"
    assert {rule.pattern for rule in RULES if not used.files(rule)} <= ABSENT


@pytest.mark.parametrize(("group", "how"), cases(groups()))
def test_swarmd_starts_and_runs_no_damaged_layer(
    used: Used, group: Sequence[Rule], how: str
) -> None:
    host, changed = used.host, used.damage(group, how)
    data = {path: path.read_bytes() for path in host.data_root.glob("volumes/*/_data/*")}

    host.start()

    ran = host.ctl(
        "run", "--rm", "--pull", "never", used.image_id, "cat", "/data/seed", check=False
    )
    if "images/configs/*" in changed:
        assert "No such image" in ran.stderr
    else:
        assert ran.stdout == SEED, ran.stderr
    if not changed & {"containers/*/record", "images/configs/*", "network/networks/*/record"}:
        host.ctl("start", "db")
        if "containers/*/upper/**" not in changed:
            assert host.ctl("exec", "db", "cat", "/written").stdout == SEED
        host.ctl("logs", "db")
    host.ctl("system", "df", "-v")
    assert {path: path.read_bytes() for path in data} == data
    reported = changed.intersection(REPORTS) - (OPTIONAL if how == "deleted" else set())
    reasons = "\n".join(path.read_text() for path in host.data_root.glob("damaged/*/reason"))
    assert [pattern for pattern in reported if REPORTS[pattern] not in reasons] == []
    assert bool(reasons) == bool(reported), reasons
    assert "Traceback" not in host.log.read_text(), host.tail()


@pytest.mark.parametrize(
    ("group", "how"),
    cases([[rule] for rule in rules(IfDamaged.FATAL) if rule.pattern not in ABSENT]),
)
def test_damaged_raft_data_and_keys_name_the_recovery(
    used: Used, group: Sequence[Rule], how: str
) -> None:
    host = used.host
    used.damage(group, how)

    try:
        host.start()
    except HostFailedError:
        message = host.tail(1)
    else:
        message = host.ctl("info", "--format", "{{.Swarm.Error}}").stdout

    assert "join" in message, host.tail()
    assert "Traceback" not in host.log.read_text(), host.tail()


def test_a_raft_log_without_its_last_records_names_the_recovery(used: Used) -> None:
    host = used.host
    used.damage([], "truncated")
    segment = max(host.data_root.glob("swarm/raft/log-*"))
    os.truncate(segment, len(segment.read_bytes().rstrip(b"\0")) // 2)

    with pytest.raises(HostFailedError):
        host.start()

    assert "acknowledged records" in host.tail(1)
    assert "swarmctl swarm snapshot ls" in host.tail(1)


def test_the_only_manager_recovers_as_the_messages_say(used: Used) -> None:
    host = used.host
    used.damage([], "deleted")
    shutil.rmtree(host.data_root / "swarm/raft")

    host.start()

    assert "backup restore --swarm" in host.ctl("status", check=False).stderr
    restore_saved_snapshot(host)
    assert "Leader" in host.ctl("node", "ls").stdout


def test_the_named_recovery_keeps_containers_and_volumes(used: Used) -> None:
    host = used.host
    used.damage(rules(IfDamaged.FATAL), "emptied")

    (host.data_root / "swarm").rename(host.directory / "swarm.damaged")
    host.start()
    host.init()

    host.ctl("start", "db")
    assert host.ctl("exec", "db", "cat", "/data/seed").stdout == SEED


def test_status_reports_damage_and_a_task_gets_a_repaired_layer(used: Used) -> None:
    host = used.host
    used.damage([rule for rule in RULES if rule.pattern == "images/layers/*/size"], "emptied")

    host.start()

    wait_for("the problem", lambda: "unpacked again" in host.ctl("status", check=False).stdout)
    assert str(host.data_root / "damaged") in "".join(host.api("GET", "/info")["Warnings"])
    wait_for("the service", lambda: host.page(check=False))
