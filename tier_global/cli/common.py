"""How the node's commands answer: a sentence, or one JSON envelope with ``--json``; exit codes."""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from collegium.cli.exit_codes import ExitCode
from collegium.cli.output import fail

ConfigOption = Annotated[
    Path | None,
    typer.Option(
        "--config",
        envvar="COLLEGIUM_CONFIG",
        readable=False,
        help="The node's node.toml, if not at its usual place.",
    ),
]


class NodePart(StrEnum):
    """What ``collegium node start`` runs."""

    SIGNER = "signer"
    SUPERNODE = "supernode"
    SERVER = "server"


@contextmanager
def handle_errors(as_json: bool) -> Iterator[None]:
    """What goes wrong becomes a sentence and an exit code."""
    from collegium.client.errors import HubRejectedError, HubUnavailableError
    from contracts.errors import ProtocolError
    from tier_global.errors import NodeRefusalError, SetupError, TierGlobalError

    try:
        yield
    except (HubRejectedError, NodeRefusalError, ProtocolError) as error:
        fail(ExitCode.REFUSED, str(error), as_json)
    except SetupError as error:
        fail(ExitCode.BAD_INPUT, str(error), as_json)
    except (TierGlobalError, HubUnavailableError) as error:
        fail(ExitCode.FAILED, str(error), as_json)
    except OSError as error:
        fail(ExitCode.BAD_INPUT, f"{error.filename}: {error.strerror}", as_json)
