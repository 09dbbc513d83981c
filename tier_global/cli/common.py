"""Options shared by the node's commands."""

from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

OwnerKeyOption = Annotated[
    Path | None,
    typer.Option(
        "--owner-key-file",
        help="Key file of the node's own account, if that differs from the signing key.",
    ),
]


class NodePart(StrEnum):
    """A service that `collegium node start` can run."""

    SIGNER = "signer"
    SUPERNODE = "supernode"
    SERVER = "server"
    API = "api"
