"""Follows the instructions of a stage: what each one changes in the image's config, and what has to be done. Pure."""

import json
import posixpath
import re
from collections import ChainMap
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from common.errors import InvalidInputError
from common.model.container_spec import HealthConfig
from worker.build.dockerfile import instructions as of
from worker.build.dockerfile.instructions import CommandLine, Instruction, Source
from worker.build.dockerfile.statements import DockerfileError
from worker.build.dockerfile.words import RESULT_CHARACTERS_MAX, Budget, expand, expand_words
from worker.containers.signals import signal_number

DEFAULT_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
DEFAULT_SHELL: Final = ("/bin/sh", "-c")
PROXIES: Final = frozenset(
    name
    for upper in ("HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY")
    for name in (upper, upper.lower())
)
"""Build arguments that every command gets without ARG, and that no cache key holds."""
SCRIPTS: Final = "/dev/pipes"
"""Where a heredoc that is a program lies."""
_NANO: Final = 1_000_000_000
_ALONE: Final = re.compile(r"<<-?\s*(['\"]?)([^'\"\s]+)\1")
Settings = dict[str, Any]
PORT_MAX: Final = 65_535
_PORTS: Final = re.compile(
    r"(\d{1,5})(?:-(\d{1,5}))?(?:/(tcp|udp|sctp))?", re.ASCII | re.IGNORECASE
)
VARIABLES_MAX: Final = 20_000
"""Of ENV and ARG together."""
PATH_CHARACTERS_MAX: Final = 4095
WORD_CHARACTERS_MAX: Final = 16 * 1024
"""Of a source, which may be a signed URL, or of an option."""
COMMAND_CHARACTERS_MAX: Final = 4 * 1024 * 1024
"""Of a command with its variables: twice what Linux passes to a program by default."""
_SIGNAL_CHARACTERS_MAX: Final = 64
_ENTRY_COST: Final = 32
"""What a port, or a copy of a variable or label, takes from the budget."""
_LINK: Final = "--link has no effect: the files are copied again when an earlier step changes"
_SSH_RIGHTS: Final = (
    "uid, gid and mode of an ssh mount have no effect: every user of the step may use the agent"
)
_GROWING: Final = ("Labels", "ExposedPorts", "Volumes")


@dataclass(frozen=True, slots=True, kw_only=True)
class RunCommand:
    """A command to run."""

    argv: tuple[str, ...]
    env: Mapping[str, str]
    """Without the proxies."""
    proxies: Mapping[str, str] = field(default_factory=dict)
    user: str = ""
    directory: str = "/"
    mounts: tuple[of.RunMount, ...] = ()
    network: str = ""
    scripts: tuple[tuple[str, bytes], ...] = ()
    """Programs of heredocs: name and text."""
    identity: str = ""
    """All of it that its result depends on, except the mounts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyFiles:
    """Files to copy."""

    copy: of.Copy
    """With all variables replaced, and an absolute target."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MakeDirectory:
    """Directories that may be missing."""

    paths: tuple[str, ...]
    user: str


Operation = RunCommand | CopyFiles | MakeDirectory


@dataclass(frozen=True, slots=True, kw_only=True)
class Work:
    """An instruction, ready to be done."""

    source: Source
    shown: str
    """With its variables replaced."""
    created_by: str
    """As the image's history has it."""
    operation: Operation | None = None
    """None changes the config alone."""
    volumes: tuple[str, ...] = ()
    """The directories that a VOLUME names."""
    warnings: tuple[str, ...] = ()


class StageState:
    """The config of a stage's image, and the variables that count."""

    def __init__(
        self,
        settings: Mapping[str, Any],
        global_args: Mapping[str, str],
        build_args: Mapping[str, str | None],
        escape: str = "\\",
        budget: Budget | None = None,
    ) -> None:
        """Raises InvalidInputError: the budget does not cover a copy of the settings."""
        self._budget = budget or Budget()
        self._settings: Settings = dict(settings)
        """Without ``Env``, which ``_lines`` has. Changed in place: a copy for each instruction would be quadratic."""
        lines = self._settings.pop("Env", None) or ()
        grown = {name: settings[name] for name in _GROWING if settings.get(name)}
        self._budget.spend(_ENTRY_COST * (len(lines) + sum(map(len, grown.values()))))
        self._settings |= {name: dict(entries) for name, entries in grown.items()}
        if isinstance(triggers := settings.get("OnBuild"), list):
            self._settings["OnBuild"] = list(triggers)
        self._lines = {str(line).partition("=")[0]: str(line) for line in lines}
        self._env = {name: line.partition("=")[2] for name, line in self._lines.items()}
        self.author = ""
        self.used_args: set[str] = set()
        """Build arguments that ARG has asked for."""
        self._global_args, self._build_args, self._escape = global_args, build_args, escape
        self._args: dict[str, str] = {}
        self._variables = ChainMap(self._env, self._args)
        self._has_cmd = False

    @property
    def settings(self) -> Settings:
        """The "config" part of the image's config."""
        env = {"Env": list(self._lines.values())} if self._lines else {}
        return {**env, **self._settings}

    def begin_stage(self) -> Sequence[str]:
        """Starts a stage on this config: without arguments, and with a PATH.

        Returns the ONBUILD instructions of the base image, which hold for one build alone.
        """
        self._args.clear()
        self.used_args, self._has_cmd = set(), False
        if "PATH" not in self._env:
            self._set_env("PATH", DEFAULT_PATH)
        triggers = self._settings.pop("OnBuild", None) or ()
        if not isinstance(triggers, list | tuple) or not all(isinstance(t, str) for t in triggers):
            raise InvalidInputError("invalid image config: OnBuild is not a list of strings")
        return triggers

    def _set_env(self, name: str, value: str) -> None:
        self._env[name], self._lines[name] = value, f"{name}={value}"

    def _check_variables(self) -> None:
        if len(self._env) + len(self._args) > VARIABLES_MAX:
            raise InvalidInputError(f"the stage has more than {VARIABLES_MAX} variables")

    def _add(self, setting: str, entries: Iterable[tuple[str, object]]) -> None:
        if not self._settings.get(setting):
            self._settings[setting] = {}
        self._settings[setting].update(entries)

    def _expand(self, text: str) -> str:
        return expand(text, self._variables, escape=self._escape, budget=self._budget)

    @property
    def _shell(self) -> tuple[str, ...]:
        shell = tuple(self._settings.get("Shell") or DEFAULT_SHELL)
        self._budget.spend(sum(len(word) + 1 for word in shell))
        return shell

    def follow(self, instruction: Instruction) -> Work:
        """Applies an instruction to the config.

        Raises:
            InvalidInputError: it cannot be; names the line.
        """
        try:
            return self._follow(instruction)
        except DockerfileError:
            raise
        except InvalidInputError as error:
            line = instruction.source.first_line
            raise DockerfileError(line, error.message, hint=error.hint) from error

    def _follow(self, instruction: Instruction) -> Work:  # noqa: C901, PLR0911, PLR0912 - a table
        settings, source = self._settings, instruction.source
        match instruction:
            case of.Arg():
                return self._arg(instruction)
            case of.Env():
                # All are expanded first: one value does not see the others.
                pairs = [(self._expand(k), self._expand(v)) for k, v in instruction.pairs]
                for name, value in pairs:
                    self._set_env(name, value)
                self._check_variables()
                return _config(source, "ENV " + " ".join(f"{k}={v}" for k, v in pairs))
            case of.Label():
                pairs = [(self._expand(k), self._expand(v)) for k, v in instruction.pairs]
                self._add("Labels", pairs)
                return _config(source, "LABEL " + " ".join(f"{k}={v}" for k, v in pairs))
            case of.Run():
                return self._run(instruction)
            case of.Copy():
                return self._copy(instruction)
            case of.Cmd():
                settings["Cmd"] = self._command(instruction.command)
                self._has_cmd = True
                return _config(source, f"CMD {_quoted(settings['Cmd'])}")
            case of.Entrypoint():
                settings["Entrypoint"] = self._command(instruction.command)
                if not self._has_cmd:  # that of the base image was for another program
                    settings.pop("Cmd", None)
                return _config(source, f"ENTRYPOINT {_quoted(settings['Entrypoint'])}")
            case of.Shell():
                settings["Shell"] = list(instruction.words)
                return _config(source, f"SHELL {_quoted(settings['Shell'])}")
            case of.Workdir():
                settings["WorkingDir"] = self._absolute(self._expand(instruction.path))
                text = f"WORKDIR {settings['WorkingDir']}"
                operation = MakeDirectory(
                    paths=(settings["WorkingDir"],), user=settings.get("User") or ""
                )
                return Work(source=source, shown=text, created_by=text, operation=operation)
            case of.User():
                settings["User"] = self._expand(instruction.user)
                return _config(source, f"USER {settings['User']}")
            case of.Expose():
                ports = [
                    word
                    for port in instruction.ports
                    for word in expand_words(
                        port, self._variables, escape=self._escape, budget=self._budget
                    )
                ]
                for port in ports:
                    self._add("ExposedPorts", _exposed(port, self._budget))
                return _config(source, f"EXPOSE {' '.join(ports)}")
            case of.Volume():
                paths = [self._expand(path) for path in instruction.paths]
                if not all(paths):
                    raise InvalidInputError("VOLUME specified can not be an empty string")
                self._add("Volumes", ((path, {}) for path in paths))
                work = _config(source, f"VOLUME [{' '.join(paths)}]")
                return replace(work, volumes=tuple(map(_clean, paths)))
            case of.StopSignal():
                settings["StopSignal"] = self._expand(instruction.signal)
                if settings["StopSignal"]:
                    signal_number(settings["StopSignal"][:_SIGNAL_CHARACTERS_MAX])
                return _config(source, f"STOPSIGNAL {settings['StopSignal']}")
            case of.Healthcheck():
                settings["Healthcheck"] = _healthcheck(instruction.check)
                return _config(source, f"HEALTHCHECK {json.dumps(settings['Healthcheck'])}")
            case of.Maintainer():
                self.author = instruction.name
                return _config(source, f"MAINTAINER {instruction.name}")
            case of.OnBuild():
                settings["OnBuild"] = settings.get("OnBuild") or []
                settings["OnBuild"].append(instruction.instruction)
                return _config(source, f"ONBUILD {instruction.instruction}")

    def _absolute(self, path: str) -> str:
        """A path from the working directory on, without ``.`` and ``..``."""
        whole = posixpath.join(self._settings.get("WorkingDir") or "/", path)
        if len(whole) > PATH_CHARACTERS_MAX:
            raise InvalidInputError(f"a path has more than {PATH_CHARACTERS_MAX} characters")
        return _clean(whole)

    def _arg(self, instruction: of.Arg) -> Work:
        texts = []
        for name, default in instruction.names:
            self.used_args.add(name)
            value = self._build_args.get(name)
            if value is None:
                value = (
                    self._expand(default) if default is not None else self._global_args.get(name)
                )
            if value is not None:
                self._budget.spend(len(value))
                self._args[name] = value
            texts.append(name if value is None else f"{name}={value}")
        self._check_variables()
        return _config(instruction.source, "ARG " + " ".join(texts))

    def _command(self, command: CommandLine) -> list[str]:
        return [*self._shell, *command.words] if command.is_shell else list(command.words)

    def _run(self, instruction: of.Run) -> Work:
        if instruction.security == "insecure":
            raise InvalidInputError(
                "RUN --security=insecure is not allowed: it would give the command full privileges on this host",
                hint="run the command in a privileged container instead",
            )
        if not instruction.command.words:
            work = _config(instruction.source, "RUN")
            return replace(work, warnings=("RUN without a command has no effect",))
        argv, scripts = self._argv(instruction)
        env = {"PATH": DEFAULT_PATH, **self._args, **self._env}
        if sum(map(len, (*argv, *env, *env.values()))) > COMMAND_CHARACTERS_MAX:
            raise InvalidInputError(
                f"the command and its variables have more than {COMMAND_CHARACTERS_MAX} characters"
            )
        mounts = tuple(
            replace(
                mount,
                options=tuple((name, self._expand(value)) for name, value in mount.options),
            )
            for mount in instruction.mounts
        )
        _check_words([value for mount in mounts for _, value in mount.options])
        user, directory = self._settings.get("User") or "", self._settings.get("WorkingDir") or "/"
        texts = [[name, text.decode(errors="surrogateescape")] for name, text in scripts]
        operation = RunCommand(
            argv=tuple(argv),
            env=env,
            proxies={
                name: value
                for name in sorted(PROXIES)
                if (value := self._build_args.get(name)) is not None
            },
            user=user,
            directory=directory,
            mounts=mounts,
            network=instruction.network,
            scripts=scripts,
            identity=json.dumps(
                [argv, sorted(env.items()), user, directory, instruction.network, texts]
            ),
        )
        arguments = [f"{name}={value}" for name, value in self._args.items()]
        counted = f"|{len(arguments)} {' '.join(arguments)} " if arguments else ""
        self._budget.spend(len(counted))
        return Work(
            source=instruction.source,
            shown=instruction.source.text,
            created_by=f"RUN {counted}{' '.join(argv)} # buildkit",
            operation=operation,
            warnings=tuple(_SSH_RIGHTS for mount in mounts if _sets_agent_rights(mount)),
        )

    def _argv(self, instruction: of.Run) -> tuple[list[str], tuple[tuple[str, bytes], ...]]:
        """The words to run. A heredoc alone is a script; others are the shell's to read."""
        command, heredocs = instruction.command, instruction.heredocs
        if not heredocs or not command.is_shell:
            return self._command(command), ()
        line = command.words[0]
        first = heredocs[0]
        if len(heredocs) == 1 and _ALONE.fullmatch(line.strip()):
            if not first.text.startswith("#!"):
                return [*self._shell, first.text], ()
            program, _, argument = first.text.partition("\n")[0][2:].strip().partition(" ")
            words = [program, *([argument.strip()] if argument.strip() else [])]
            script = first.text.encode(errors="surrogateescape")
            return [*words, f"{SCRIPTS}/{first.name}"], ((first.name, script),)
        text = "".join(f"\n{one.text}{one.name}" for one in heredocs)
        return [*self._shell, line + text], ()

    def _copy(self, instruction: of.Copy) -> Work:
        target = self._expand(instruction.target)
        is_directory = target.endswith(("/", "/.", "/..")) or target in ("", ".", "..")
        clean = self._absolute(target)
        heredocs = tuple(
            replace(one, text=self._expand_text(one.text)) if one.is_expanded else one
            for one in instruction.heredocs
        )
        copy = replace(
            instruction,
            paths=tuple(map(self._expand, instruction.paths)),
            target=clean.rstrip("/") + "/" if is_directory else clean,
            chown=self._expand(instruction.chown),
            chmod=self._expand(instruction.chmod),
            checksum=self._expand(instruction.checksum),
            exclude=tuple(map(self._expand, instruction.exclude)),
            heredocs=heredocs,
        )
        _check_words((*copy.paths, *copy.exclude))
        word = "ADD" if copy.is_add else "COPY"
        names = [*copy.paths, *(f"<<{one.name}" for one in heredocs)]
        text = " ".join([word, *names, copy.target])
        return Work(
            source=instruction.source,
            shown=text,
            created_by=f"{text} # buildkit",
            operation=CopyFiles(copy=copy),
            warnings=(_LINK,) if copy.link else (),
        )

    def _expand_text(self, text: str) -> str:
        """In a heredoc quotes are text, and all else is as between double quotes."""
        return self._expand('"' + text.replace('"', "\0") + '"').replace("\0", '"')


def _config(source: Source, text: str) -> Work:
    return Work(source=source, shown=text, created_by=text)


def _clean(path: str) -> str:
    return "/" + posixpath.normpath(f"/{path}").lstrip("/")


def _check_words(words: Sequence[str]) -> None:
    """Bounds the expanded sources or mount options of one instruction."""
    if any(len(word) > WORD_CHARACTERS_MAX for word in words):
        raise InvalidInputError(f"a path or option has more than {WORD_CHARACTERS_MAX} characters")
    if sum(map(len, words)) > RESULT_CHARACTERS_MAX:
        raise InvalidInputError(f"the paths have more than {RESULT_CHARACTERS_MAX} characters")


def _sets_agent_rights(mount: of.RunMount) -> bool:
    return mount.type == "ssh" and any(name in ("uid", "gid", "mode") for name, _ in mount.options)


def _quoted(words: Sequence[str]) -> str:
    """As Docker shows a list in a history."""
    return f"[{' '.join(json.dumps(word, ensure_ascii=False) for word in words)}]"


def _exposed(text: str, budget: Budget) -> Iterable[tuple[str, Settings]]:
    """``80``, ``53/udp`` or ``8000-8010`` as an image has them."""
    match = _PORTS.fullmatch(text)
    first = int(match[1]) if match else 0
    last = int(match[2] or first) if match else 0
    if not match or not 0 < first <= last <= PORT_MAX:
        raise InvalidInputError(f"invalid containerPort: {text}")
    budget.spend(_ENTRY_COST * (last - first + 1))
    protocol = (match[3] or "tcp").lower()
    return ((f"{port}/{protocol}", {}) for port in range(first, last + 1))


def _healthcheck(check: HealthConfig) -> Settings:
    numbers = {
        "Interval": check.interval_seconds,
        "Timeout": check.timeout_seconds,
        "StartPeriod": check.start_period_seconds,
        "StartInterval": check.start_interval_seconds,
    }
    result: Settings = {"Test": list(check.test)}
    result |= {name: round(value * _NANO) for name, value in numbers.items() if value}
    if check.retries:
        result["Retries"] = check.retries
    return result
