"""``collegium verify``: recomputes a task from the chain and its artifacts, and reports mismatches."""

import os
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, NoReturn

import typer
from click.core import ParameterSource
from eth_utils.address import is_address

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import JsonOption
from collegium.common.notifications.destinations import Destination
from collegium.common.system.text_file import read_text
from collegium.verify import checks
from collegium.verify.artifact_source import open_source
from collegium.verify.command import no_verdict_on_error, read_token, time_limit
from collegium.verify.discovery import find_deployment
from collegium.verify.earlier_contracts import find_frozen_verifier, run_frozen_verifier
from collegium.verify.errors import VerificationInputError
from collegium.verify.evidence import verify_bundle, verify_bundle_offline
from collegium.verify.rendering import print_log_line, print_verdict
from collegium.verify.signers import parse_signers
from collegium.verify.verdict import Verdict
from collegium.verify.watch.folder import open_folder
from collegium.verify.watch.watcher import WatchConfig, Watcher
from contracts.protocol.deployment import Deployment

app = typer.Typer(
    help="Recompute a task from the chain and its artifacts.",
    add_completion=False,
    pretty_exceptions_show_locals=False,
)

_TaskOption = Annotated[int, typer.Option(min=1, help="The task's number on the chain.")]
RpcUrlsOption = Annotated[
    list[str],
    typer.Option(
        envvar="COLLEGIUM_RPC_URL", help="The chain's JSON-RPC URL. Repeat it to require that several agree."
    ),
]
_DeploymentOption = Annotated[
    Path | None, typer.Option(envvar="COLLEGIUM_DEPLOYMENT_FILE", help="The deployment file.")
]
_CouncilOption = Annotated[
    str | None, typer.Option(help="Instead of --deployment: the Council contract's address.")
]
_TimeoutOption = Annotated[
    float, typer.Option(min=1, max=1e6, help="The time limit of one check, in seconds.")
]

_WATCHING = "With --watch"
_watch_option = partial(typer.Option, rich_help_panel=_WATCHING)


@app.callback(invoke_without_command=True)
def verify(
    context: typer.Context,
    task: _TaskOption,
    deployment: _DeploymentOption = None,
    council: _CouncilOption = None,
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
    timeout_s: _TimeoutOption = 3600.0,
    as_json: JsonOption = False,
    facts: Annotated[bool, typer.Option("--facts", help="List every fact that agrees.")] = False,
    watch: Annotated[
        bool, typer.Option("--watch", help="Keep running, and verify each round as it closes.")
    ] = False,
    folder: Annotated[Path | None, _watch_option(help="Where status and metrics are written.")] = None,
    notify: Annotated[
        str | None,
        _watch_option(envvar="COLLEGIUM_VERIFY_NOTIFY", help="An Apprise URL that receives the alerts."),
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
            raise VerificationInputError("--bundle takes no --watch, --artifacts or --token-file")
        if not (offline or rpc_url):
            raise VerificationInputError("pass --rpc-url, or --bundle with --offline")
        if anchored_by and (bundle is None or not all(map(is_address, anchored_by))):
            raise VerificationInputError("--anchored-by takes an address, and needs --bundle")
        if deployment and not (watch or council) and (frozen := find_frozen_verifier(deployment)):
            _refuse_watch_options(context)
            typer.echo("the deployment has earlier contracts; using the verifier of their release", err=True)
            raise typer.Exit(run_frozen_verifier(frozen, _list_given_options(context)))
        with time_limit(timeout_s):
            token = read_token(token_file) if token_file else None
            source = open_source(artifacts, token=token) if artifacts and bundle is None else None
            known = parse_signers(read_text(signers)) if signers else None
            at = _load_deployment(context, deployment, council, [] if offline else rpc_url)
        if not watch:
            _refuse_watch_options(context)
        if offline:
            if bundle is None or known is None or anchored_by or _is_given(context, "rpc_url"):
                raise VerificationInputError(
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
            raise VerificationInputError(
                "the chain holds only the digests of a task's files: pass --artifacts or --bundle"
            )
        if not watch:
            with time_limit(timeout_s):
                verdict = checks.verify_task(rpc_url, source, at, task, known, facts)
            _end_with(verdict, as_json)
        # Without pinned signers, an endpoint could show a model that it forged, and raise no alert.
        if folder is None or known is None or as_json or facts:
            raise VerificationInputError(
                "--watch needs --folder and --signers, and takes no --json or --facts"
            )
        if at.has_builtin_chain and confirmations:
            raise VerificationInputError(
                "a hub's built-in chain adds no blocks while idle: pass --confirmations 0"
            )
        config = WatchConfig(rpc_url, source, at, task, known, confirmations, stale_s, timeout_s)
        destination = _load_destination(notify)
        with open_folder(folder, at, task) as opened:
            watcher = Watcher(config, opened, destination, print_log_line)
            raise typer.Exit(watcher.run(interval_s, once=once, exit_on_wrong=exit_on_wrong))


def _load_deployment(
    context: typer.Context, file: Path | None, council: str | None, rpc_urls: list[str]
) -> Deployment:
    if council is None and file is not None:
        return Deployment.parse(read_text(file).encode())
    if council is None or not is_address(council) or not rpc_urls or _is_given(context, "deployment"):
        raise VerificationInputError("pass either --deployment, or --council with an address and --rpc-url")
    found = find_deployment(rpc_urls, council)
    addresses = ", ".join(f"{name} {address}" for name, address in found.addresses.items())
    typer.echo(f"found on chain {found.chain_id}, from block {found.block}: {addresses}", err=True)
    return found


def _load_destination(url: str | None) -> Destination | None:
    # Ignoring it would silently end a validator's alerts.
    if "COLLEGIUM_VERIFY_WEBHOOK_URL" in os.environ:
        raise VerificationInputError(
            "replace COLLEGIUM_VERIFY_WEBHOOK_URL with COLLEGIUM_VERIFY_NOTIFY, an Apprise URL"
        )
    if not url:
        return None
    if "://" not in url:
        raise VerificationInputError("--notify takes an Apprise URL, such as jsons://HOST/PATH")
    if find_spec("apprise") is None:
        raise VerificationInputError("--notify needs Apprise: install collegium[verify]")
    return Destination(url, 1)


def _end_with(verdict: Verdict, as_json: bool) -> NoReturn:
    print_verdict(verdict, as_json)
    if verdict.wrong is not None:
        raise typer.Exit(ExitCode.WRONG_FACT)
    raise typer.Exit(ExitCode.OK if verdict.ok else ExitCode.UNCONFIRMED)


def _is_given(context: typer.Context, name: str) -> bool:
    return context.get_parameter_source(name) is ParameterSource.COMMANDLINE


def _list_given_options(context: typer.Context) -> list[str]:
    """Return the command line's options as arguments for another process."""
    arguments = []
    for option in context.command.params:
        if option.name and _is_given(context, option.name):
            value = context.params[option.name]
            for each in value if option.multiple else [value]:
                arguments.append(option.opts[0] if each is True else f"{option.opts[0]}={each}")
    return arguments


def _refuse_watch_options(context: typer.Context) -> None:
    for option in context.command.params:
        if _is_given(context, option.name or "") and getattr(option, "rich_help_panel", None) == _WATCHING:
            raise VerificationInputError(f"{option.opts[0]} needs --watch")
