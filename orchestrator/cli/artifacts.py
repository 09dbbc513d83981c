"""`collegium task artifacts`: upload files to the hub and download them by digest."""

from pathlib import Path
from typing import Annotated

import typer

from collegium.cli.output import CommandGroup, CommandResult
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import translate_file_errors

app = CommandGroup(name="artifacts", help="Upload and download adapters, reports and specs by digest.")


@app.result_command("put")
def put(file: Annotated[Path, typer.Option(help="The file to upload.")], api: Hub) -> CommandResult:
    """Upload a file under its SHA-256 digest. An interrupted upload resumes."""
    from contracts.digests import file_digest

    with translate_file_errors(file):
        digest = file_digest(file)
        api.upload(digest, file)
    return CommandResult({"digest": digest}, f"uploaded {file} as {digest}")


@app.result_command("get")
def get(
    digest: Annotated[str, typer.Option(help="The artifact's digest.")],
    out: Annotated[Path, typer.Option(help="The file to write.")],
    api: Hub,
) -> CommandResult:
    """Download an artifact. The file appears only after its digest has been verified."""
    with translate_file_errors(out):
        api.download(digest, out)
    return CommandResult({"digest": digest, "file": str(out)}, f"downloaded {digest} to {out}")
