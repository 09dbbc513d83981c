"""``collegium artifacts …``: files to and from the hub."""

from pathlib import Path
from typing import Annotated

import typer

from collegium.cli.output import Answer, Commands
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import file_errors

artifacts = Commands(no_args_is_help=True, help="Artifacts: adapters, reports and specs by their digest.")


@artifacts.answering("put")
def put(file: Annotated[Path, typer.Option(help="The file to store.")], api: Hub) -> Answer:
    """Store a file under its digest; an upload that broke off goes on where it stopped."""
    import hashlib

    with file_errors(file):
        with file.open("rb") as opened:
            digest = "0x" + hashlib.file_digest(opened, "sha256").hexdigest()
        api.upload(digest, file)
    return Answer({"digest": digest}, f"{file} is stored as {digest}")


@artifacts.answering("get")
def get(
    digest: Annotated[str, typer.Option(help="The artifact's digest.")],
    out: Annotated[Path, typer.Option(help="The file to write.")],
    api: Hub,
) -> Answer:
    """Write an artifact to a file, which appears when it is whole and has the digest."""
    with file_errors(out):
        api.download(digest, out)
    return Answer({"digest": digest, "file": str(out)}, f"{digest} is in {out}")
