"""`collegium node`: run and inspect a node. `deploy.node` adds the set-up commands."""

import signal
from contextlib import suppress
from typing import Annotated

import typer

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import (
    CommandGroup,
    CommandResult,
    JsonOption,
    NotifyOption,
    exit_on_error,
    exit_with_checks,
    fail,
)
from collegium.common.machine.errors import translate_errors
from collegium.common.machine.token_cli import ConfigOption
from tier_global.cli import member_commands
from tier_global.cli.common import NodePart

app = CommandGroup(
    translate_errors,
    help="Set up and run a network's node, and approve tasks. Admins list and admit nodes.",
    # Local variables in a traceback could include a private key.
    pretty_exceptions_show_locals=False,
)

ParentPidOption = Annotated[
    int | None, typer.Option("--parent", hidden=True, help="Exit when this process exits.")
]


@app.command()
def doctor(
    task: Annotated[
        int | None, typer.Option(min=1, help="Also check that the hospitals can run this task.")
    ] = None,
    notify: NotifyOption = False,
    config: ConfigOption = None,
    as_json: JsonOption = False,
) -> None:
    """Check everything a round needs: keys, chain, hub, clock, certificates, disk, server, hospitals."""
    with exit_on_error(translate_errors, as_json):
        from tier_global.daemon.doctor import run_service_checks
        from tier_global.node.settings import open_settings

        checks = run_service_checks(settings := open_settings(config), task)
    if notify:
        from collegium.common.notifications.destinations import send_test

        checks += send_test(settings.notify, f"network {settings.network_name or settings.address}")
    exit_with_checks(checks, as_json)


@app.command()
def start(
    only: Annotated[list[NodePart] | None, typer.Option(help="Run only this part. Repeatable.")] = None,
    config: ConfigOption = None,
    parent_pid: ParentPidOption = None,
) -> None:
    """Run the signer, the SuperNode, the network's server and the REST API, and restart any that crashes."""
    with exit_on_error(translate_errors):
        from tier_global.cli.start import run_node
        from tier_global.logs import configure_logging

        configure_logging()
        exit_code = run_node(config, only or list(NodePart), parent_pid)
    raise typer.Exit(exit_code)


@app.command(hidden=True)
def signer(config: ConfigOption = None, parent_pid: ParentPidOption = None) -> None:
    """Run the signer, which holds the signing key and signs the node's round messages. Part of `start`."""
    from tier_global.node.factory import open_signer
    from tier_global.node.settings import open_settings, stop_when_key_changes
    from tier_global.signer.unix_socket import listen, serve

    with exit_on_error(translate_errors), suppress(KeyboardInterrupt):
        settings = open_settings(config)
        if settings.signer_socket is None:
            fail(ExitCode.BAD_INPUT, f"signer_socket is not set in {settings.file}", as_json=False)
        _prepare_service(parent_pid)
        with open_signer(settings) as node_signer, listen(settings.signer_socket) as server:
            typer.echo(f"signing for {node_signer.node} with {node_signer.address()}", err=True)
            stop_when_key_changes(settings)
            serve(server, node_signer)


@app.command(hidden=True)
def report_status(config: ConfigOption = None, parent_pid: ParentPidOption = None) -> None:
    """Report the status of the network's sites to the hub periodically. Part of `start`."""
    from tier_global.daemon.status_reporter import report_forever
    from tier_global.errors import SetupError
    from tier_global.node.settings import open_settings

    try:
        settings = open_settings(config)
    except SetupError as error:
        # Not BAD_INPUT: on that exit code the supervisor stops the whole node.
        fail(ExitCode.FAILED, str(error), as_json=False)
    with suppress(KeyboardInterrupt):
        _prepare_service(parent_pid)
        report_forever(settings)


@app.result_command("bundle")
def bundle() -> CommandResult:
    """Print the SHA-256 of the installed app bundle, for `allowed_bundles` in node.toml."""
    from tier_global.flower.bundle import installed_bundle

    digest = installed_bundle()
    return CommandResult({"bundle": digest}, digest)


@app.result_command("status")
def status(config: ConfigOption = None) -> CommandResult:
    """Show the node's identity, its state on chain, its recorded replies and its failures."""
    from tier_global.node.settings import open_settings
    from tier_global.node.status import read_status

    node_status = read_status(open_settings(config))
    lines = [
        f"node {node_status.address}, signing key {node_status.signer}",
        f"on chain: {node_status.on_chain}",
        *(
            f"{reply.stored_at}  task {reply.task}, round {reply.round}: {reply.kind}"
            for reply in node_status.replies
        ),
        *(
            f"{failure.failed_at}  task {failure.task}, round {failure.round}: "
            f"{failure.stage} failed ({failure.code}): {failure.reason}"
            for failure in node_status.failures
        ),
        *(
            f"{refused.refused_at}  refused {refused.messages} message(s) of bundle {refused.digest}; "
            f"allowed: {', '.join(node_status.allowed_bundles)}"
            for refused in node_status.refused_bundles
        ),
        *(f"FORGED: {wait.detail}" for wait in node_status.waits or ()),
    ]
    return CommandResult(node_status.model_dump(mode="json"), "\n".join(lines))


def _prepare_service(parent_pid: int | None) -> None:
    """Start logging, and raise `KeyboardInterrupt` on SIGTERM or when the parent exits."""
    from collegium.common.system.processes import die_with_parent
    from tier_global.logs import configure_logging

    configure_logging()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if parent_pid is not None:
        die_with_parent(parent_pid)


app.add_typer(member_commands.app)
