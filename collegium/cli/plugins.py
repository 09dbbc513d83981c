"""Lazy loading of the `collegium` command's subcommands from entry points.

Each entry point in the group `collegium.commands` names a Typer app. Several packages can contribute to one
command group: the apps `plugin` and `plugin.publish` are merged into `collegium plugin`. An app that has a
name of its own becomes a subgroup instead.

When run as root, a command rejects every path argument that another user controls. A parameter declared with
`readable=False` is exempt: its command must check the path itself, or open it only after dropping privileges.
"""

import os
from collections import defaultdict
from collections.abc import Iterator
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path
from typing import Any

import click
from typer.core import TyperArgument, TyperGroup
from typer.main import get_command
from typer.utils import get_params_from_function

from collegium.cli.catalog import CATALOG, CommandInfo
from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import fail
from collegium.common.system.privileges import UnsafePathError, require_root_only

ENTRY_POINT_GROUP = "collegium.commands"


class RootGroup(TyperGroup):
    """The `collegium` command group. It imports a subcommand only when that subcommand is invoked."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        installed = _find_entry_points()
        # Collegium's own commands come first, then third-party ones.
        for name in (*CATALOG, *sorted(installed.keys() - CATALOG.keys())):
            if name in installed:
                self.add_command(_LazyCommand(name, installed[name]))

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands by role, without the frames that would make the help exceed one screen."""
        entries, sections = _find_entry_points(), defaultdict(list)
        for name in self.list_commands(ctx):
            info = _describe(name, entries[name])
            sections[info.role].append((name, info.summary))
        sections["Options"] = [
            (each.opts[0], each.help or "") for each in self.params if isinstance(each, click.Option)
        ]
        self.format_usage(ctx, formatter)
        formatter.write(f"{self.help}\n")
        for title, rows in sections.items():
            formatter.write_heading(click.style(title, bold=True))
            for name, summary in rows:
                formatter.write(f"  {name:<10} {summary}\n")

    def invoke(self, ctx: click.Context) -> Any:
        """Run the subcommand. If it lacks a dependency, name the extra to install and exit with code 1."""
        # Cover the whole invocation, because commands import their heavy dependencies only when they run.
        try:
            return super().invoke(ctx)
        except ModuleNotFoundError as error:
            name = ctx.invoked_subcommand or ""
            message = f"`collegium {name}` needs the module {error.name}, which is not installed"
            if (info := CATALOG.get(name)) and info.extra:
                message += f"; install it with: pip install 'collegium[{info.extra}]'"
            fail(ExitCode.FAILED, message, as_json=False)


class _LazyCommand(click.Command):
    """Placeholder that loads a command on invocation."""

    def __init__(self, name: str, entries: list[EntryPoint]) -> None:
        super().__init__(name)
        self._entries = entries

    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        command = _load(self.name or "", self._entries)
        return command.make_context(info_name, args, parent, **extra)


def load_command(name: str) -> click.Command:
    """Import the top-level command `name` from its entry points and return it with all its subcommands.

    If this process is root, the command's path parameters are patched to reject paths that another user can
    modify, except those declared with `readable=False`.

    Raises:
        KeyError: No entry point has this name.
        ImportError: A dependency of the command is not installed.
    """
    return _load(name, _find_entry_points()[name])


def _describe(name: str, entries: list[EntryPoint]) -> CommandInfo:
    package = entries[0].module.partition(".")[0]
    return CATALOG.get(name) or CommandInfo("Plugins", f"Provided by the package {package}.")


def _find_entry_points() -> dict[str, list[EntryPoint]]:
    by_command: dict[str, list[EntryPoint]] = {}
    for entry in sorted(entry_points(group=ENTRY_POINT_GROUP), key=lambda entry: entry.name):
        by_command.setdefault(entry.name.partition(".")[0], []).append(entry)
    return by_command


def _load(name: str, entries: list[EntryPoint]) -> click.Command:
    additions = [get_command(entry.load()) for entry in entries]
    if entries[0].name == name:
        command = additions.pop(0)
    else:
        command = TyperGroup(help=_describe(name, entries).summary, no_args_is_help=True)
    command.name = name
    if isinstance(command, click.Group):
        for addition in additions:
            subcommands = [addition]
            if isinstance(addition, click.Group) and not addition.name:
                subcommands = list(addition.commands.values())
            for subcommand in subcommands:
                # The first definition wins, so a plugin cannot replace a command of the main app.
                command.commands.setdefault(subcommand.name or "", subcommand)
    for each in _walk(command):
        # Typer adds these to every app unless the app opts out; only a root command should have them.
        each.params = [p for p in each.params if p.name not in ("install_completion", "show_completion")]
        if isinstance(each, TyperGroup):
            each.suggest_commands = False  # Click does it, and Typer would repeat its suggestion.
        _restore_argument_help(each)
        _guard_paths(each)
    return command


def _walk(command: click.Command) -> Iterator[click.Command]:
    yield command
    for subcommand in command.commands.values() if isinstance(command, click.Group) else ():
        yield from _walk(subcommand)


def _restore_argument_help(command: click.Command) -> None:
    """Work around Typer 0.20, which loses the help of positional arguments with Click 8.5."""
    arguments = [p for p in command.params if isinstance(p, TyperArgument) and p.help is None]
    if arguments and command.callback is not None:
        declared = get_params_from_function(command.callback)
        for argument in arguments:
            argument.help = getattr(declared[argument.name or ""].default, "help", None)


class _RootOnlyPath(click.Path):
    """A path parameter that root accepts only if no other user controls it."""

    def __init__(self, declared: click.Path) -> None:
        vars(self).update(vars(declared))

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        # Check the path as it was typed, before Click resolves its symlinks.
        try:
            require_root_only(Path(value), recursive=True)
        except UnsafePathError as error:
            self.fail(str(error), param, ctx)
        return super().convert(value, param, ctx)


def _guard_paths(command: click.Command) -> None:
    if os.geteuid() == 0:
        for parameter in command.params:
            if isinstance(parameter.type, click.Path) and parameter.type.readable:
                parameter.type = _RootOnlyPath(parameter.type)
