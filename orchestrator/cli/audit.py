"""``collegium audit …``: take the audit log away, and find out whether anybody changed it."""

import tempfile
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, BinaryIO

import typer

from collegium.cli.output import Answer, CommandError, Commands, ExitCode, bad_input, say
from collegium.system.files import atomic_writer
from orchestrator.cli.client import TokenFileOption, UrlOption, open_hub, own_hub
from orchestrator.cli.inputs import address_in, deployment_in, file_errors
from orchestrator.cli.server import ConfigOption, as_hub, settings_or_error

if TYPE_CHECKING:
    from contracts.audit.integrity import AnchoredEpoch
    from contracts.audit.log import AuditRow

audit = Commands(no_args_is_help=True, help="The audit log.")

DatabaseOption = Annotated[bool, typer.Option("--from-database", help="Read the hub's database itself.")]


@audit.answering("export")
def export(
    out: Annotated[Path, typer.Option(help="The file to write: JSONL, one row a line.")],
    url: UrlOption = None,
    token_file: TokenFileOption = None,
    from_database: DatabaseOption = False,
    _config: ConfigOption = None,
) -> Answer:
    """Write the whole log into a file, which `collegium audit verify` reads anywhere."""
    with file_errors(out):
        with atomic_writer(out) as file:
            _write_log(file, url, token_file, from_database)
        with out.open("rb") as written:
            count = sum(piece.count(b"\n") for piece in iter(lambda: written.read(1 << 20), b""))
    return Answer({"rows": count, "file": str(out)}, f"{count} rows are in {out}")


@audit.answering("verify")
def verify(
    file: Annotated[Path | None, typer.Argument(help="An export; else the hub is asked.")] = None,
    url: UrlOption = None,
    token_file: TokenFileOption = None,
    from_database: DatabaseOption = False,
    rpc_url: Annotated[
        str | None, typer.Option(envvar="COLLEGIUM_RPC_URL", help="The chain's JSON-RPC.")
    ] = None,
    deployment: Annotated[
        Path | None, typer.Option(envvar="COLLEGIUM_DEPLOYMENT_FILE", help="The deployment file.")
    ] = None,
    anchored_by: Annotated[
        list[str] | None,
        typer.Option(help="Who anchored the log; else the registry's helper. May be repeated."),
    ] = None,
    accept_gap: Annotated[
        list[str] | None, typer.Option(help="FIRST-LAST: rows that you know a restore has lost.")
    ] = None,
    _config: ConfigOption = None,
) -> Answer:
    """Recompute every hash, and every root on chain; name each row that is not as it was written.

    Exit code: 0 all rows are as written, 1 something is not, 2 it cannot be checked, 3 rows were lost in a
    restore. Without --rpc-url and --deployment, who rewrote the whole log is not found out.
    """
    from contracts.audit.integrity import check_log, recorded_gaps

    if file is None and url is None and (settings := own_hub()) is not None:
        rpc_url, deployment = rpc_url or settings.rpc_url, deployment or settings.deployment_file
    # The chain first: what is anchored meanwhile is of rows that a log read before would not have yet.
    epochs = (
        None if rpc_url is None or deployment is None else _epochs(rpc_url, deployment, anchored_by or [])
    )
    rows = _rows(file, url, token_file, from_database)
    found = check_log(rows, epochs or ())
    for tampering in found:
        say(f"{tampering.kind}: {tampering.sentence}")
    if found:
        more = f", and {len(found) - 1} more findings" if len(found) > 1 else ""
        raise CommandError(f"{found[0].sentence}{more}", code="tampered", exit_code=ExitCode.FAILED)
    gaps = recorded_gaps(rows, epochs or ())
    for gap in gaps:
        # Whoever holds the database can drop rows and call it a restore.
        if (named := f"{gap.first}-{gap.last}") not in (accept_gap or ()):
            message = f"{gap.sentence}, then add --accept-gap {named}"
            raise CommandError(message, code="gap", exit_code=ExitCode.REFUSED)
    facts = {"rows": len(rows), "gaps": [[gap.first, gap.last] for gap in gaps]}
    words = "".join(f"{gap.sentence}\n" for gap in gaps) + f"{len(rows)} rows follow one another; "
    if epochs is None:
        words += "whether they are those anchored on chain was not checked"
        return Answer(facts | {"anchored_rows": None}, words)
    whole = [each for each in epochs if all(each.last < gap.first or gap.last < each.first for gap in gaps)]
    anchored = sum(epoch.last - epoch.first + 1 for epoch in whole)
    words += f"{anchored} of them, in {len(whole)} epochs, are as on chain"
    return Answer(facts | {"epochs": len(whole), "anchored_rows": anchored}, words)


def _rows(
    file: Path | None, url: str | None, token_file: Path | None, from_database: bool
) -> list["AuditRow"]:
    from contracts.audit.log import InvalidAuditRow, read_rows

    try:
        with tempfile.TemporaryFile() if file is None else file.open("rb") as opened:
            if file is None:
                _write_log(opened, url, token_file, from_database)
                opened.seek(0)
            return list(read_rows(opened, checks_fields=file is not None))
    except OSError as error:
        raise bad_input(f"{file or 'the log'}: {error.strerror}", "no_log") from error
    except InvalidAuditRow as error:
        raise CommandError(f"edited: {error}", code="tampered", exit_code=ExitCode.FAILED) from error


def _write_log(file: BinaryIO, url: str | None, token_file: Path | None, from_database: bool) -> None:
    if from_database:
        from orchestrator.audit.export import log_pieces
        from orchestrator.composition import open_database

        settings = settings_or_error()
        with as_hub(settings), closing(open_database(settings)) as records:
            file.writelines(log_pieces(records))
    elif url is None and own_hub() is None:
        raise bad_input("say where the log is: a file, --from-database, or --url and --token-file", "no_log")
    else:
        open_hub(url, token_file).export_audit_log(file)


def _epochs(rpc_url: str, deployment: Path, anchored_by: list[str]) -> tuple["AnchoredEpoch", ...]:
    from collegium.chain.errors import ChainError
    from collegium.verify.anchors import read_anchors

    senders = [address_in(sender) for sender in anchored_by]
    try:
        return read_anchors(rpc_url, deployment_in(deployment), senders)
    except ChainError as error:
        raise bad_input(str(error), "no_verdict") from error
