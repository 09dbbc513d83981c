"""``collegium audit …``: take the audit log away, and find out whether anybody changed it."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from orchestrator.commands.client import Hub, TokenFileOption, UrlOption, open_hub, own_hub
from orchestrator.commands.inputs import address_in, deployment_in
from orchestrator.commands.output import (
    Answer,
    CommandError,
    Commands,
    ExitCode,
    bad_input,
    say,
)
from orchestrator.commands.server import ConfigOption, settings_or_error

if TYPE_CHECKING:
    from contracts.audit import AuditRow
    from contracts.audit_check import AnchoredEpoch

audit = Commands(no_args_is_help=True, help="The audit log.")

_PAGE_ROWS = 200
_MOST_LINE_BYTES = 1 << 16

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
    count = 0
    partial = out.with_name(f"{out.name}.partial")
    with partial.open("w", encoding="utf-8") as file:
        for row in _rows(None, url, token_file, from_database):
            file.write(f"{row.line()}\n")
            count += 1
    partial.replace(out)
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
    from contracts.audit_check import check_log, recorded_gaps

    if file is None and url is None and (settings := own_hub()) is not None:
        rpc_url, deployment = rpc_url or settings.rpc_url, deployment or settings.deployment_file
    # The chain first: what is anchored meanwhile is of rows that a log read before would not have yet.
    epochs = (
        None if rpc_url is None or deployment is None else _epochs(rpc_url, deployment, anchored_by or [])
    )
    rows = list(_rows(file, url, token_file, from_database))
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
) -> Iterator["AuditRow"]:
    if file is not None:
        return _of_file(file)
    if from_database:
        return _of_database()
    if url is None and own_hub() is None:
        raise bad_input("say where the log is: a file, --from-database, or --url and --token-file", "no_log")
    return _of_hub(open_hub(url, token_file))


def _of_file(file: Path) -> Iterator["AuditRow"]:
    from contracts.audit import AuditRow, InvalidAuditRow

    number = 0
    try:
        with file.open("rb") as opened:
            while line := opened.readline(_MOST_LINE_BYTES):
                number += 1
                yield AuditRow.parse(line)
    except OSError as error:
        raise bad_input(f"{file}: {error.strerror}", "no_log") from error
    except InvalidAuditRow as error:
        message = f"edited: line {number} of {file} is no row of an audit log: {error}"
        raise CommandError(message, code="tampered", exit_code=ExitCode.FAILED) from error


def _of_database() -> Iterator["AuditRow"]:
    from orchestrator.audit.queries import AuditRepository
    from orchestrator.composition import open_database

    with closing(open_database(settings_or_error())) as records, records.read() as unit:
        newest = unit[AuditRepository].last()
        yield from unit[AuditRepository].rows(0, 0 if newest is None else newest.number)


def _of_hub(api: Hub) -> Iterator["AuditRow"]:
    from contracts.audit import AuditRow

    # As they are, not checked: the verifier says what is wrong with a row.
    return (AuditRow.model_construct(**item) for item in api.items("/v1/audit", limit=_PAGE_ROWS))


def _epochs(rpc_url: str, deployment: Path, anchored_by: list[str]) -> tuple["AnchoredEpoch", ...]:
    from contracts.rpc.errors import ChainError
    from contracts.verify.anchors import read_anchors

    senders = [address_in(sender) for sender in anchored_by]
    try:
        return read_anchors(rpc_url, deployment_in(deployment), senders)
    except ChainError as error:
        raise bad_input(str(error), "no_verdict") from error
