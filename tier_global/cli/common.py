"""Options and error handling shared by the node's commands."""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from collegium.cli.exit_codes import ExitCode
from collegium.cli.output import CommandError, bad_input, fail

ConfigOption = Annotated[
    Path | None,
    typer.Option(
        "--config",
        envvar="COLLEGIUM_CONFIG",
        readable=False,
        help="Path of node.toml, if it is not in the default location.",
    ),
]


class NodePart(StrEnum):
    """A service that `collegium node start` can run."""

    SIGNER = "signer"
    SUPERNODE = "supernode"
    SERVER = "server"
    API = "api"


@contextmanager
def translate_errors() -> Iterator[None]:
    """Re-raise expected errors from the block as a `CommandError` with the matching exit code."""
    from collegium.client.errors import HubRejectedError, HubUnavailableError
    from contracts.errors import ProtocolError
    from tier_global.errors import NodeRefusalError, SetupError, TierGlobalError

    try:
        yield
    except (HubRejectedError, NodeRefusalError, ProtocolError) as error:
        raise CommandError(str(error), code="refused", exit_code=ExitCode.REFUSED) from error
    except SetupError as error:
        raise bad_input(str(error), "bad_input") from error
    except (TierGlobalError, HubUnavailableError) as error:
        raise CommandError(str(error)) from error
    except OSError as error:
        raise bad_input(f"{error.filename}: {error.strerror}", "bad_input") from error


@contextmanager
def handle_errors(as_json: bool) -> Iterator[None]:
    """Print expected errors from the block, and exit with their exit code."""
    try:
        with translate_errors():
            yield
    except CommandError as error:
        fail(error.exit_code, str(error), as_json)
