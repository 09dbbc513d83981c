"""`collegium audit`: check the audit log for tampering."""

import tempfile
from contextlib import closing
from pathlib import Path
from typing import Annotated, BinaryIO

import typer

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError, CommandGroup, CommandResult, bad_input, print_status
from collegium.common.system.files import atomic_writer
from contracts.audit.integrity import AnchoredEpoch, check_log, recorded_gaps
from contracts.audit.log import AuditRow, InvalidAuditRowError, read_rows
from orchestrator.cli.client import TokenFileOption, UrlOption, load_local_settings, open_hub
from orchestrator.cli.inputs import parse_address, read_deployment_file, translate_file_errors
from orchestrator.cli.server import HubConfigOption, as_hub_user, load_hub_settings

app = CommandGroup()


@app.result_command("verify")
def verify(
    file: Annotated[
        Path | None, typer.Argument(help="An exported log. Default: fetch it from the hub.")
    ] = None,
    url: UrlOption = None,
    token_file: TokenFileOption = None,
    from_database: Annotated[
        bool, typer.Option("--from-database", help="Read the hub's database instead of calling its API.")
    ] = False,
    out: Annotated[Path | None, typer.Option(help="Keep the fetched log in this JSON Lines file.")] = None,
    rpc_url: Annotated[
        str | None, typer.Option(envvar="COLLEGIUM_RPC_URL", help="The chain's JSON-RPC URL.")
    ] = None,
    deployment: Annotated[
        Path | None, typer.Option(envvar="COLLEGIUM_DEPLOYMENT_FILE", help="The deployment file.")
    ] = None,
    anchored_by: Annotated[
        list[str] | None,
        typer.Option(help="Address that anchored the log. Default: the registry's helper. Repeatable."),
    ] = None,
    accept_gap: Annotated[
        list[str] | None, typer.Option(help="Rows FIRST-LAST that you know a restore lost. Repeatable.")
    ] = None,
    _config: HubConfigOption = None,
) -> CommandResult:
    """Verify the log's hash chain and its on-chain Merkle roots, and report every altered row.

    Without --rpc-url and --deployment, a rewrite of the entire log cannot be detected.

    Exit codes: 0 intact, 1 tampered with, 2 cannot be checked, 3 rows were lost in a restore.
    """
    if file and out:
        raise bad_input("--out keeps a log that is fetched from the hub; omit it or the file", "bad_usage")
    if file is None and url is None and (settings := load_local_settings()) is not None:
        rpc_url, deployment = rpc_url or settings.rpc_url, deployment or settings.deployment_file
    # Read the chain first. Otherwise an epoch anchored in between would cover rows that were not read.
    epochs = (
        None
        if rpc_url is None or deployment is None
        else _read_epochs(rpc_url, deployment, anchored_by or [])
    )
    if out is not None:
        with translate_file_errors(out), atomic_writer(out) as written:
            _write_log(written, url, token_file, from_database)
    rows = _read_rows(file or out, url, token_file, from_database)
    findings = check_log(rows, epochs or ())
    for tampering in findings:
        print_status(f"{tampering.kind}: {tampering.sentence}")
    if findings:
        more = f", and {len(findings) - 1} more findings" if len(findings) > 1 else ""
        raise CommandError(f"{findings[0].sentence}{more}", code="tampered", exit_code=ExitCode.FAILED)
    gaps = recorded_gaps(rows, epochs or ())
    for gap in gaps:
        # Require explicit acceptance: anyone with database access can drop rows and claim a restore.
        if (row_range := f"{gap.first}-{gap.last}") not in (accept_gap or ()):
            message = f"{gap.sentence}, then add --accept-gap {row_range}"
            raise CommandError(message, code="gap", exit_code=ExitCode.REFUSED)
    data = {"rows": len(rows), "gaps": [[gap.first, gap.last] for gap in gaps]}
    text = "".join(f"{gap.sentence}\n" for gap in gaps) + f"{len(rows)} rows form an intact hash chain; "
    if epochs is None:
        text += "they were not checked against the on-chain anchors"
        return CommandResult(data | {"anchored_rows": None}, text)
    intact = [each for each in epochs if all(each.last < gap.first or gap.last < each.first for gap in gaps)]
    anchored = sum(epoch.last - epoch.first + 1 for epoch in intact)
    text += f"{anchored} of them, in {len(intact)} epochs, match the on-chain anchors"
    return CommandResult(data | {"epochs": len(intact), "anchored_rows": anchored}, text)


def _read_rows(
    file: Path | None, url: str | None, token_file: Path | None, from_database: bool
) -> list[AuditRow]:
    try:
        with tempfile.TemporaryFile() if file is None else file.open("rb") as opened:
            if file is None:
                _write_log(opened, url, token_file, from_database)
                opened.seek(0)
            return list(read_rows(opened, checks_fields=file is not None))
    except OSError as error:
        raise bad_input(f"{file or 'the log'}: {error.strerror}", "no_log") from error
    except InvalidAuditRowError as error:
        raise CommandError(f"edited: {error}", code="tampered", exit_code=ExitCode.FAILED) from error


def _write_log(file: BinaryIO, url: str | None, token_file: Path | None, from_database: bool) -> None:
    if from_database:
        from orchestrator.audit.export import stream_log
        from orchestrator.composition import open_database

        settings = load_hub_settings()
        with as_hub_user(settings), closing(open_database(settings)) as database:
            file.writelines(stream_log(database))
    elif url is None and load_local_settings() is None:
        raise bad_input(
            "no audit log given: pass a file, --from-database, or --url and --token-file", "no_log"
        )
    else:
        open_hub(url, token_file).export_audit_log(file)


def _read_epochs(rpc_url: str, deployment: Path, anchored_by: list[str]) -> tuple[AnchoredEpoch, ...]:
    from collegium.common.chain.errors import ChainError
    from collegium.verify.anchors import read_anchors

    senders = [parse_address(sender) for sender in anchored_by]
    try:
        return read_anchors(rpc_url, read_deployment_file(deployment), senders)
    except ChainError as error:
        raise bad_input(str(error), "no_verdict") from error
