"""The labs of this machine on disk: the plan of each, and the locks that commands hold while they change one.

```
 /var/lib/swarmd-lab/NAME/lab.json     the plan; the directory is created with it, and it is removed last
                    /NAME/m1/          a host's data root and log; survives a reboot of the machine
 /run/swarmd-lab/NAME/m1/              a host's exec root; does not survive
```

Commands lock the lab's directory with flock(2), which the kernel releases when the process exits: exclusively to create
or remove the lab, shared to change single hosts, each of which is locked exclusively by its own directory.
"""

import contextlib
import fcntl
import ipaddress
import json
import os
import re
import shutil
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, fields, replace
from pathlib import Path

from cli.lab import disk
from cli.lab.conditions import Conditions
from cli.lab.programs import kept_open
from cli.lab.wait import TooLateError, wait_for
from common.errors import ConflictError, InvalidInputError, NotFoundError, SystemFailureError
from common.system.files import replace_durably

SWITCH = "switch"
"""The name that is locked, like a host's, to recreate the switch."""
STATE_ROOT = Path("/var/lib/swarmd-lab")
RUN_ROOT = Path("/run/swarmd-lab")
NAME_CHARACTERS_MAX = 32
HOSTS_MAX = 100
LOCK_SECONDS_MAX = 60.0
NETWORKS = ipaddress.IPv4Network("10.124.0.0/16")
"""Each lab gets its own /24. The machine has no route there."""
NETWORK_PREFIX = 24
_NAME = re.compile(rf"[A-Za-z0-9][A-Za-z0-9_.-]{{0,{NAME_CHARACTERS_MAX - 1}}}")
_LIKE_A_HOST = re.compile(r".*-[mw][0-9]+")
_RECORD = "lab.json"
_UNFINISHED = ".unfinished-"
_NAMESPACES = Path("/run/netns")


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The stored description of a lab."""

    name: str
    managers: int
    workers: int
    network: str
    log_level: str = "info"
    disk_bytes: int | None = None
    """The size of each host's own disk; without one, hosts use the machine's."""
    conditions: Mapping[str, Conditions] = field(default_factory=dict)
    """By hostname."""
    encrypts_traffic: bool = False
    """Whether the swarm is initialized with ``--encrypt-traffic``."""
    is_complete: bool = False
    """Whether ``lab up`` has completed."""

    @property
    def manager_names(self) -> list[str]:
        """Names of the managers' hosts."""
        return [f"m{number}" for number in range(1, self.managers + 1)]

    @property
    def worker_names(self) -> list[str]:
        """Names of the workers' hosts."""
        return [f"w{number}" for number in range(1, self.workers + 1)]

    @property
    def hosts(self) -> list[str]:
        """All hostnames; a host's index in the list determines its address."""
        return [*self.manager_names, *self.worker_names]

    @property
    def namespaces(self) -> list[str]:
        """Names of all network namespaces: the switch's, then the hosts'."""
        return [self.name, *(f"{self.name}-{host}" for host in self.hosts)]


def check(plan: Plan) -> None:
    """Validates a plan.

    Raises:
        InvalidInputError: it is invalid.
    """
    check_name(plan.name)
    if _LIKE_A_HOST.fullmatch(plan.name):
        raise InvalidInputError(f"invalid lab name {plan.name!r}: it must not end like a host name")
    if plan.managers < 1 or plan.workers < 0:
        raise InvalidInputError("a lab needs at least one manager")
    if len(plan.hosts) > HOSTS_MAX:
        raise InvalidInputError(f"a lab can have at most {HOSTS_MAX} hosts, not {len(plan.hosts)}")
    if plan.disk_bytes is not None and plan.disk_bytes < disk.BYTES_MIN:
        raise InvalidInputError(
            f"a disk must have at least {disk.BYTES_MIN // 1024**2} MiB, not {plan.disk_bytes} bytes",
            hint="give the size with a unit, such as --disk 1g",
        )


def check_name(name: str) -> None:
    """Validates a lab's name, which also names directories and namespaces.

    Raises:
        InvalidInputError: it is invalid.
    """
    if not _NAME.fullmatch(name):
        raise InvalidInputError(
            f"invalid lab name {name!r}: use at most {NAME_CHARACTERS_MAX} letters, digits, "
            "'_', '.' and '-', starting with a letter or digit"
        )


def free_network(taken: Sequence[str]) -> str:
    """The first free network.

    Raises:
        ConflictError: there is none.
    """
    for network in NETWORKS.subnets(new_prefix=NETWORK_PREFIX):
        if str(network) not in taken:
            return str(network)
    raise ConflictError("too many labs: no free subnet is left")


class Records:
    """The stored labs of this machine."""

    def __init__(
        self,
        state_root: Path = STATE_ROOT,
        run_root: Path = RUN_ROOT,
        on_wait: Callable[[str], None] = lambda _text: None,
    ) -> None:
        """``on_wait`` is called with a message when another command holds a lock."""
        self._state_root, self._run_root, self._on_wait = state_root, run_root, on_wait

    def state(self, name: str) -> Path:
        """The directory of a lab on disk."""
        return self._state_root / name

    def memory(self, name: str) -> Path:
        """The directory of a lab that a reboot removes."""
        return self._run_root / name

    def names(self) -> list[str]:
        """Names of all labs."""
        return sorted(path.parent.name for path in self._state_root.glob(f"[!.]*/{_RECORD}"))

    def read(self, name: str) -> Plan:
        """The plan of a lab.

        Raises:
            NotFoundError: there is no such lab.
            SystemFailureError: the file cannot be read.
        """
        check_name(name)
        try:
            raw = json.loads((self.state(name) / _RECORD).read_bytes())
            stored = raw.get("conditions", {})
            raw["conditions"] = {host: Conditions(**values) for host, values in stored.items()}
            known = {item.name for item in fields(Plan)}
            return Plan(**{key: value for key, value in raw.items() if key in known})
        except FileNotFoundError:
            there = ", ".join(self.names())
            hint = f"available labs: {there}" if there else "create one with swarmctl lab up"
            raise NotFoundError(f"lab {name!r} not found", hint=hint) from None
        except (OSError, ValueError, TypeError, AttributeError) as error:
            path = self.state(name) / _RECORD
            raise SystemFailureError(f"cannot read {path}: {error}") from error

    # --------------------------------------------------------------------------- locks

    @contextlib.contextmanager
    def exclusive(self, name: str) -> Iterator[Plan]:
        """Locks the whole lab exclusively."""
        self.read(name)
        with self._held(self.state(name), fcntl.LOCK_EX, f"lab {name}"):
            yield self.read(name)

    @contextlib.contextmanager
    def shared(self, name: str, hosts: Sequence[str]) -> Iterator[Plan]:
        """Locks these hosts exclusively, and the lab against removal."""
        self.read(name)
        with contextlib.ExitStack() as stack:
            stack.enter_context(self._held(self.state(name), fcntl.LOCK_SH, f"lab {name}"))
            for host in sorted(set(hosts)):  # always in the same order, which prevents deadlocks
                directory = self.state(name) / host
                directory.mkdir(mode=0o700, exist_ok=True)
                what = f"{host} of lab {name}"
                stack.enter_context(self._held(directory, fcntl.LOCK_EX, what))
            yield self.read(name)

    @contextlib.contextmanager
    def _held(self, directory: Path, kind: int, what: str) -> Iterator[None]:
        """Holds a lock on a directory, after checking that it was not replaced meanwhile."""
        try:
            descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        except FileNotFoundError:
            raise NotFoundError(f"{what} no longer exists") from None
        try:
            if not _lock(descriptor, kind):
                self._on_wait(f"another command is changing {what}: waiting for it")
                try:
                    wait_for(what, lambda: _lock(descriptor, kind), seconds=LOCK_SECONDS_MAX)
                except TooLateError:
                    raise ConflictError(f"another command is changing {what}") from None
            if not _is_named(descriptor, directory):
                raise NotFoundError(f"{what} no longer exists")
            kept_open.add(descriptor)
            yield
        finally:
            kept_open.discard(descriptor)
            os.close(descriptor)

    # ------------------------------------------------------------------------- create and remove

    @contextlib.contextmanager
    def new(self, wanted: Plan) -> Iterator[Plan]:
        """Stores the plan of a new lab with a free network, and locks the lab exclusively.

        Raises:
            ConflictError: the lab or one of its network namespaces exists already.
        """
        check(wanted)
        for root in (self._state_root, self._run_root):
            root.mkdir(mode=0o700, parents=True, exist_ok=True)
        with contextlib.ExitStack() as stack:
            with self._held(self._state_root, fcntl.LOCK_EX, "the list of labs"):
                self._refuse_if_taken(wanted)
                taken = [self.read(name).network for name in self.names()]
                plan = replace(wanted, network=free_network(taken))
                fresh = self._written(plan)
                stack.enter_context(self._held(fresh, fcntl.LOCK_EX, f"lab {plan.name}"))
                fresh.rename(self.state(plan.name))
            yield plan

    def _refuse_if_taken(self, wanted: Plan) -> None:
        if self.state(wanted.name).exists():
            is_complete = self.read(wanted.name).is_complete
            raise ConflictError(
                f"lab {wanted.name!r} already exists"
                + ("" if is_complete else ", but it is incomplete: its creation was interrupted"),
                hint=f"remove it with swarmctl lab down --name {wanted.name}, or choose another --name",
            )
        for name in wanted.namespaces:
            if (_NAMESPACES / name).exists():
                raise ConflictError(
                    f"network namespace {name!r} already exists and does not belong to this lab",
                    hint="choose another name with --name",
                )

    def _written(self, plan: Plan) -> Path:
        """Creates the directory of a new lab under a temporary name."""
        self._sweep()
        fresh = Path(tempfile.mkdtemp(prefix=_UNFINISHED, dir=self._state_root))
        _write(fresh, plan)
        return fresh

    def _sweep(self) -> None:
        """Removes directories that killed commands have left; the caller holds the lock on the list of labs."""
        for left in self._state_root.glob(f"{_UNFINISHED}*"):
            shutil.rmtree(left)

    def complete(self, plan: Plan) -> None:
        """Stores that the lab is complete."""
        self.update(replace(plan, is_complete=True))

    def update(self, plan: Plan) -> None:
        """Stores a changed plan; the caller holds the lab's exclusive lock."""
        _write(self.state(plan.name), plan)

    def remove(self, name: str) -> None:
        """Removes all directories of a lab, the plan last; the caller holds its exclusive lock."""
        shutil.rmtree(self.memory(name), ignore_errors=True)
        state = self.state(name)
        for path in state.iterdir():
            if path.name != _RECORD:
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        with self._held(self._state_root, fcntl.LOCK_EX, "the list of labs"):
            state.rename(
                self._state_root / f"{_UNFINISHED}{name}"
            )  # so that a partly removed lab is not listed
            self._sweep()
            for root in (self._run_root, self._state_root):
                with contextlib.suppress(OSError):  # there are other labs
                    root.rmdir()


def _write(directory: Path, plan: Plan) -> None:
    text = json.dumps(asdict(plan), indent=2)
    replace_durably(directory / _RECORD, f"{text}\n".encode())


def _lock(descriptor: int, kind: int) -> bool:
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _is_named(descriptor: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except FileNotFoundError:
        return False
