"""``collegium verify``: recomputes a task from the chain and its artifacts, and reports mismatches."""

from functools import partial
from pathlib import Path
from typing import Annotated, NoReturn

import typer
from click.core import ParameterSource
from eth_utils.address import is_address

from collegium.common.chain.key_file import read_key
from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import JsonOption
from collegium.common.system.text_file import read_text
from collegium.verify import checks
from collegium.verify.artifact_source import open_source
from collegium.verify.command import (
    DeploymentOption,
    RpcUrlsOption,
    TaskOption,
    TimeoutOption,
    no_verdict_on_error,
    read_token,
    time_limit,
)
from collegium.verify.errors import InvalidInputError
from collegium.verify.evidence import verify_bundle, verify_bundle_offline
from collegium.verify.rendering import print_log_line, print_verdict
from collegium.verify.signers import parse_signers
from collegium.verify.verdict import Verdict
from collegium.verify.watch.folder import open_folder
from collegium.verify.watch.watcher import WatchConfig, Watcher
from collegium.verify.watch.webhook import Webhook
from contracts.protocol.deployment import Deployment

app = typer.Typer(
    help="Recompute a task from the chain and its artifacts.",
    add_completion=False,
    pretty_exceptions_show_locals=False,
)

_WATCHING = "With --watch"
_watch_option = partial(typer.Option, rich_help_panel=_WATCHING)


@app.callback(invoke_without_command=True)
def verify(
    context: typer.Context,
    task: TaskOption,
    deployment: DeploymentOption,
    rpc_url: RpcUrlsOption = [],  # noqa: B006
    artifacts: Annotated[
        str | None,
        typer.Option(
            envvar="COLLEGIUM_ARTIFACT_FOLDER",
            help="A folder of artifacts, or the URL of a hub that serves them.",
        ),
    ] = None,
    bundle: Annotated[
        Path | None,
        typer.Option(help="An evidence bundle to use instead of --artifacts; its audit log is checked too."),
    ] = None,
    offline: Annotated[
        bool,
        typer.Option(
            "--offline", help="Use the bundle's signed events instead of --rpc-url. Needs --signers."
        ),
    ] = False,
    anchored_by: Annotated[
        list[str] | None,
        typer.Option(
            help="An account that anchored the bundle's audit log (default: the relayer). Repeatable."
        ),
    ] = None,
    signers: Annotated[
        Path | None,
        typer.Option(help="A file of keys to pin: 'council THRESHOLD MEMBER…', or lines of 'NODE KEY'."),
    ] = None,
    token_file: Annotated[Path | None, typer.Option(help="A file with the API token for the hub.")] = None,
    timeout_s: TimeoutOption = 3600.0,
    as_json: JsonOption = False,
    facts: Annotated[bool, typer.Option("--facts", help="List every fact that agrees.")] = False,
    watch: Annotated[
        bool, typer.Option("--watch", help="Keep running, and sign a verdict on each round.")
    ] = False,
    folder: Annotated[Path | None, _watch_option(help="Where verdicts and metrics are written.")] = None,
    key_file: Annotated[Path | None, _watch_option(help="The key that signs verdicts.")] = None,
    webhook_url: Annotated[
        str | None, _watch_option(envvar="COLLEGIUM_VERIFY_WEBHOOK_URL", help="Where alerts are posted.")
    ] = None,
    confirmations: Annotated[int, _watch_option(min=0, help="Ignore this many of the latest blocks.")] = 12,
    interval_s: Annotated[int, _watch_option(min=1, max=86_400, help="Seconds between checks.")] = 30,
    stale_s: Annotated[
        int, _watch_option(min=1, help="Report an outage after this many seconds without a block.")
    ] = 3600,
    once: Annotated[bool, _watch_option("--once", help="Exit after one check.")] = False,
    exit_on_wrong: Annotated[bool, _watch_option("--exit-on-wrong", help="Exit at a wrong fact.")] = False,
) -> None:
    """Recompute a task from the chain and its artifacts, and report the first mismatch.

    Exit code: 0 ok, 1 wrong fact, 2 no verdict, 3 ok under a stated condition, 4 timed out.
    """
    with no_verdict_on_error(as_json):
        if bundle is not None and (watch or token_file or _is_given(context, "artifacts")):
            raise InvalidInputError("--bundle takes no --watch, --artifacts or --token-file")
        if not (offline or rpc_url):
            raise InvalidInputError("pass --rpc-url, or --bundle with --offline")
        if anchored_by and (bundle is None or not all(map(is_address, anchored_by))):
            raise InvalidInputError("--anchored-by takes an address, and needs --bundle")
        with time_limit(timeout_s):
            token = read_token(token_file) if token_file else None
            source = open_source(artifacts, token=token) if artifacts and bundle is None else None
            known = parse_signers(read_text(signers)) if signers else None
            at = Deployment.parse(read_text(deployment).encode())
        if not watch:
            _refuse_watch_options(context)
        if offline:
            if bundle is None or known is None or anchored_by or _is_given(context, "rpc_url"):
                raise InvalidInputError(
                    "--offline needs --bundle and --signers, and takes no --rpc-url or --anchored-by"
                )
            with time_limit(timeout_s):
                verdict = verify_bundle_offline(bundle, at, task, known, facts)
            _end_with(verdict, as_json)
        if bundle is not None:
            with time_limit(timeout_s):
                verdict = verify_bundle(bundle, rpc_url, at, task, known, facts, anchored_by or ())
            _end_with(verdict, as_json)
        if source is None:
            raise InvalidInputError("pass --artifacts or --bundle")
        if not watch:
            with time_limit(timeout_s):
                verdict = checks.verify_task(rpc_url, source, at, task, known, facts)
            _end_with(verdict, as_json)
        # Without pinned signers, an endpoint could make the validator sign a model that it forged.
        if folder is None or key_file is None or known is None or as_json or facts:
            raise InvalidInputError(
                "--watch needs --folder, --key-file and --signers, and takes no --json or --facts"
            )
        if at.has_builtin_chain and confirmations:
            raise InvalidInputError(
                "a hub's built-in chain adds no blocks while idle: pass --confirmations 0"
            )
        config = WatchConfig(rpc_url, source, at, task, known, confirmations, stale_s, timeout_s)
        webhook = Webhook(webhook_url) if webhook_url else None
        with open_folder(folder, at, task, read_key(key_file)) as opened:
            watcher = Watcher(config, opened, webhook, print_log_line)
            raise typer.Exit(watcher.run(interval_s, once=once, exit_on_wrong=exit_on_wrong))


def _end_with(verdict: Verdict, as_json: bool) -> NoReturn:
    print_verdict(verdict, as_json)
    if verdict.wrong is not None:
        raise typer.Exit(ExitCode.WRONG_FACT)
    raise typer.Exit(ExitCode.OK if verdict.ok else ExitCode.UNCONFIRMED)


def _is_given(context: typer.Context, name: str) -> bool:
    return context.get_parameter_source(name) is ParameterSource.COMMANDLINE


def _refuse_watch_options(context: typer.Context) -> None:
    for option in context.command.params:
        if _is_given(context, option.name or "") and getattr(option, "rich_help_panel", None) == _WATCHING:
            raise InvalidInputError(f"{option.opts[0]} needs --watch")
