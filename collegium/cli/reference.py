"""Generates the CLI reference page from the commands' own help. Run by `make generate`."""

import inspect
from collections.abc import Iterator

import click

from collegium.cli.catalog import CATALOG
from collegium.cli.plugins import load_command

_INTRODUCTION = """\
# Command line

Every command starts with `collegium` and accepts `--help`. Results go to stdout, and progress and errors to
stderr. `make generate` generates this page from the code.

| Exit code | Meaning |
|---|---|
| 0 | Success |
| 1 | Failure |
| 2 | Invalid usage or input |
| 3 | Refused, by a policy or for lack of permission |
| 4 | Timed out |"""


def render_page() -> str:
    """Return the reference for all built-in commands as Markdown. Needs all extras to be installed."""
    rows = (
        f"| [`{name}`](#collegium-{name}) | {info.role} | {info.summary} |" for name, info in CATALOG.items()
    )
    blocks = [_INTRODUCTION, "\n".join(("| Command | For | Purpose |", "|---|---|---|", *rows))]
    for name in CATALOG:
        blocks += _render_command(load_command(name), ["collegium", name])
    return "\n\n".join(blocks) + "\n"


def _render_command(command: click.Command, path: list[str]) -> Iterator[str]:
    yield f"{'##' if len(path) == 2 else '###'} `{' '.join(path)}`"
    if command.help:
        yield inspect.cleandoc(command.help)
    parameters = [each for each in command.params if not getattr(each, "hidden", False)]
    if parameters:
        yield "\n".join(("| Parameter | Description |", "|---|---|", *map(_render_parameter, parameters)))
    if isinstance(command, click.Group):
        for name, subcommand in command.commands.items():
            if not subcommand.hidden:
                yield from _render_command(subcommand, [*path, name])


def _render_parameter(parameter: click.Parameter) -> str:
    is_option = isinstance(parameter, click.Option)
    names = (
        parameter.opts + parameter.secondary_opts if is_option else [parameter.human_readable_name.upper()]
    )
    notes = [" ".join((getattr(parameter, "help", None) or "").split())]
    if isinstance(parameter.type, click.Choice):
        notes.append(f"One of {', '.join(f'`{choice}`' for choice in parameter.type.choices)}.")
    if parameter.required:
        notes.append("Required.")
    elif isinstance(shown := getattr(parameter, "show_default", None), str):
        notes.append(f"Default: `{shown}`.")
    elif parameter.default and not callable(parameter.default):
        notes.append(f"Default: `{parameter.default}`.")
    if parameter.envvar:
        notes.append(f"Environment: `{parameter.envvar}`.")
    description = " ".join(notes).strip().replace("|", "\\|")
    return f"| {', '.join(f'`{name}`' for name in names)} | {description} |"


if __name__ == "__main__":
    click.echo(render_page(), nl=False)
