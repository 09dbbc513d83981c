"""`collegium plugin publish`: store a task's code at the hub."""

from pathlib import Path
from typing import Annotated

import typer

from collegium.common.cli.output import CommandGroup, CommandResult, bad_input
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import translate_file_errors

app = CommandGroup()


@app.result_command("publish")
def publish(wheel: Annotated[Path, typer.Argument(help="The plugin's wheel.")], api: Hub) -> CommandResult:
    """Store a plugin in the hub's artifact store. Networks can fetch it once a task or template names it."""
    from contracts.errors import InvalidPluginError
    from contracts.task.plugin import MAX_PLUGIN_BYTES, PluginWheel

    try:
        with translate_file_errors(wheel), wheel.open("rb") as file:
            plugin = PluginWheel.parse(file.read(MAX_PLUGIN_BYTES + 1))
    except InvalidPluginError as error:
        raise bad_input(f"{wheel}: {error}", error.code) from error
    api.upload(plugin.digest, wheel)
    return CommandResult({"digest": plugin.digest}, f"published {plugin.name} as {plugin.digest}")
