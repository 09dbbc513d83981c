"""`python -m tier_global.daemon`: the processes that `collegium node start` runs."""

import signal
from contextlib import suppress
from typing import Annotated

import typer

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import exit_on_error, fail
from collegium.common.machine.commands import ConfigOption
from collegium.common.machine.errors import translate_errors
from collegium.common.system.processes import die_with_parent
from tier_global.errors import SetupError
from tier_global.logs import configure_logging
from tier_global.node.settings import open_settings, stop_when_key_changes

# Each process imports only what it needs. Plain tracebacks, because Typer's could show a private key.
app = typer.Typer(add_completion=False, pretty_exceptions_enable=False, rich_markup_mode=None)

ParentOption = Annotated[int | None, typer.Option(help="Exit when this process exits.")]


@app.command()
def start(only: list[str] | None = None, config: ConfigOption = None, parent: ParentOption = None) -> None:
    """Supervise the parts that run as the node's user."""
    from tier_global.daemon.start import NodePart, run_node

    with exit_on_error(translate_errors):
        raise typer.Exit(run_node(config, list(map(NodePart, only or NodePart)), parent))


@app.command()
def signer(config: ConfigOption = None, parent: ParentOption = None) -> None:
    """Hold the signing key, and sign the node's round messages."""
    from tier_global.node.factory import open_signer
    from tier_global.signer.unix_socket import listen, serve

    with exit_on_error(translate_errors), suppress(KeyboardInterrupt):
        settings = open_settings(config)
        if settings.signer_socket is None:
            fail(ExitCode.BAD_INPUT, f"signer_socket is not set in {settings.file}", as_json=False)
        _prepare_service(parent)
        with open_signer(settings) as node_signer, listen(settings.signer_socket) as server:
            typer.echo(f"signing for {node_signer.node} with {node_signer.address()}", err=True)
            stop_when_key_changes(settings)
            serve(server, node_signer)


@app.command()
def report_status(config: ConfigOption = None, parent: ParentOption = None) -> None:
    """Report the status of the network's sites to the hub periodically."""
    from tier_global.daemon.status_reporter import report_forever

    try:
        settings = open_settings(config)
    except SetupError as error:
        # Not BAD_INPUT: on that exit code the supervisor stops the whole node.
        fail(ExitCode.FAILED, str(error), as_json=False)
    with suppress(KeyboardInterrupt):
        _prepare_service(parent)
        report_forever(settings)


def _prepare_service(parent: int | None) -> None:
    """Start logging, and raise `KeyboardInterrupt` on SIGTERM or when the parent exits."""
    configure_logging()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if parent is not None:
        die_with_parent(parent)


if __name__ == "__main__":
    app()
