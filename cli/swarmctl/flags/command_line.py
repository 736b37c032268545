"""Click commands with docker's command-line syntax (``--detach=false``, ``-f=json``), lazy loading, and ``--node``."""

import importlib
from collections.abc import Mapping, Sequence
from functools import cache
from inspect import getdoc
from typing import Any

import click
from typing_extensions import override

from cli.swarmctl.client import current_client, use_client
from cli.swarmctl.command_table import Lazy
from cli.swarmctl.flags.declared_command import NODE, DeclaredCommand
from cli.swarmctl.flags.flag_options import click_parameter

_MAX_SUGGESTIONS = 3


class Command(click.Command):
    """A command whose boolean flags accept ``=true`` and ``=false``, as docker's do."""

    usage_exit_code = 2
    """Of a wrong command line."""

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            args, switched_off = self._normal(args)
            rest = super().parse_args(ctx, args)
        except click.UsageError as error:
            error.exit_code = self.usage_exit_code  # type: ignore[misc]  # of this error only
            raise
        for name in switched_off:
            if name in ctx.params:
                ctx.params[name] = False
            elif not ctx.resilient_parsing:  # a flag of ``without_effect``
                click.echo(f"WARNING: --{name.replace('_', '-')}=false has no effect", err=True)
        return rest

    def _normal(self, args: Sequence[str]) -> tuple[list[str], list[str]]:
        """The arguments in click's syntax, and the names of the boolean flags that are set to false."""
        options = {
            text: param
            for param in self.params
            if isinstance(param, click.Option)
            for text in param.opts
        }
        normal: list[str] = []
        off: list[str] = []
        rest = list(args)
        while rest:
            word = rest.pop(0)
            is_argument = word[:1] != "-" or word == "-"
            if word == "--" or (is_argument and not self._interspersed):
                return [*normal, word, *rest], off
            flag, sign, value = _split(word)
            option = options.get(flag)
            if option is not None and option.is_flag and sign:
                (normal if _is_on(flag, value) else off).append(
                    flag if _is_on(flag, value) else str(option.name)
                )
                continue
            normal += [flag, value] if sign and flag[:2] != "--" else [word]
            if option is not None and not option.is_flag and not sign and rest:
                normal.append(rest.pop(0))
        return normal, off

    @property
    def _interspersed(self) -> bool:
        return bool(self.context_settings.get("allow_interspersed_args", True))


def _split(word: str) -> tuple[str, str, str]:
    if word.startswith("--") or (word[:1] == "-" and word[1:2].isalpha() and word[2:3] == "="):
        return word.partition("=")
    return word, "", ""


def _is_on(flag: str, value: str) -> bool:
    from cli.swarmctl.flags.arguments import boolean  # noqa: PLC0415 - slow to load, rarely needed

    try:
        return boolean(value)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint=flag) from None


class Group(click.Group):
    """A command group that suggests similar names for an unknown command."""

    command_class = Command

    @override
    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = args[0]
        if self.get_command(ctx, name) is None and not name.startswith("-"):
            import difflib  # noqa: PLC0415 - slow to load, rarely needed

            near = difflib.get_close_matches(name, self.list_commands(ctx), _MAX_SUGGESTIONS)
            hint = f" Did you mean {' or '.join(near)}?" if near else ""
            ctx.fail(
                f"There is no command {name!r} (docs/limits.md says what is not there yet).{hint}"
            )
        return super().resolve_command(ctx, args)


Group.group_class = Group


class LazyGroup(Group):
    """A command group of these commands."""

    def __init__(self, *, lazy: Mapping[str, Lazy], **more: Any) -> None:  # noqa: ANN401 - click's
        super().__init__(**more)
        self._lazy = lazy

    @override
    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self._lazy)

    @override
    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        named = self._lazy.get(cmd_name)
        if named is None:
            return None
        command = getattr(importlib.import_module(named.module), named.attribute)
        return as_click(command) if isinstance(command, DeclaredCommand) else command

    @override
    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for section in dict.fromkeys(named.section for named in self._lazy.values()):
            if section:
                with formatter.section(section):
                    formatter.write_dl(
                        [
                            (n, lazy.help)
                            for n, lazy in self._lazy.items()
                            if lazy.section == section
                        ]
                    )


class NodeCommand(Command):
    """A command about objects on one node, with the flag ``--node``."""

    def __init__(self, *arguments: Any, **more: Any) -> None:  # noqa: ANN401 - click's
        super().__init__(*arguments, **more)
        self.params.append(
            click.Option(NODE.names, callback=_on_node, expose_value=False, **NODE.settings)
        )


def _on_node(_context: click.Context, _option: click.Parameter, value: str | None) -> None:
    if value:
        use_client(current_client().on_node(value))


@cache
def as_click(declared: DeclaredCommand) -> click.Command:
    """A declared command for click: it reads the unusual command lines, and writes help and errors."""
    form = declared.form
    made = (NodeCommand if form.has_node else Command)(
        form.name,
        context_settings={"allow_interspersed_args": not form.stops_at_argument, **form.settings},
        callback=declared.function,
        help=getdoc(declared.function),
        params=[
            *map(click_parameter, declared.parameters),
            *(not_yet(f"--{flag}", what) for flag, what in form.refused.items()),
        ],
    )
    made.usage_exit_code = form.usage_exit_code
    return made


class NodeGroup(Group):
    """A command group of these commands."""

    command_class = NodeCommand


def not_yet(flag: str, what: str, verb: str = "are") -> click.Option:
    """A flag of docker's that is not supported yet."""

    def refuse(_context: click.Context, _option: click.Parameter, value: Any) -> None:  # noqa: ANN401
        if value:
            raise click.UsageError(f"{flag}: {what} {verb} not available yet")

    return click.Option(
        [flag], multiple=True, callback=refuse, expose_value=False, hidden=True, metavar="VALUE"
    )


def without_effect(flag: str, why: str) -> click.Option:
    """A boolean flag of docker's that is accepted and has no effect."""
    return click.Option([flag], is_flag=True, expose_value=False, help=why)
