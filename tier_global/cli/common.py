"""How the node's commands answer: a sentence, or one JSON envelope with ``--json``; exit codes."""

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from enum import IntEnum, StrEnum
from pathlib import Path
from typing import Annotated, NoReturn

import typer

ConfigOption = Annotated[
    Path | None,
    typer.Option(
        "--config",
        envvar="COLLEGIUM_CONFIG",
        readable=False,
        help="The node's node.toml, if not at its usual place.",
    ),
]
JsonOption = Annotated[bool, typer.Option("--json", help="Print one JSON envelope on stdout.")]


class NodePart(StrEnum):
    """What ``collegium node start`` runs."""

    SIGNER = "signer"
    SUPERNODE = "supernode"
    SERVER = "server"


class ExitCode(IntEnum):
    """What a command's exit code says."""

    DONE = 0
    FAILED = 1
    BAD_INPUT = 2
    REFUSED = 3


def print_result(data: Mapping[str, object], sentence: str, as_json: bool) -> None:
    """Say what was done."""
    if as_json:
        typer.echo(json.dumps({"ok": True, "data": data}))
    else:
        typer.echo(sentence)


def fail(code: ExitCode, sentence: str, as_json: bool) -> NoReturn:
    """Say why nothing was done, and exit."""
    if as_json:
        typer.echo(json.dumps({"ok": False, "error": {"code": code.name.lower(), "message": sentence}}))
    typer.echo(sentence, err=True)
    raise typer.Exit(code)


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
