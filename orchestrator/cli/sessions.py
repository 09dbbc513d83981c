"""``collegium sessions …``: which browsers are signed in at the dashboard, and signing one out."""

from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.output import CommandGroup, CommandResult, list_result
from orchestrator.cli.client import Hub

if TYPE_CHECKING:
    from contracts.api.identity import SessionResponse

app = CommandGroup(no_args_is_help=True, help="Browsers that are signed in at the dashboard.")


@app.result_command("list")
def list_sessions(api: Hub) -> CommandResult:
    """List the browsers that are signed in (needs an admin's or an auditor's token)."""
    return list_result(api.sessions(), _format_session, "nobody is signed in")


@app.result_command("end")
def end(
    number: Annotated[int, typer.Option("--session", min=1, help="The session's number, as listed.")],
    api: Hub,
) -> CommandResult:
    """Sign a browser out at once (needs an admin's token)."""
    api.end_session(number)
    return CommandResult({"session": number}, f"session {number} is ended")


def _format_session(each: "SessionResponse") -> str:
    from datetime import UTC, datetime

    ends = datetime.fromtimestamp(each.expires_unix_s, UTC).strftime("%Y-%m-%d %H:%M UTC")
    node = f" of {each.node}" if each.node else ""
    return f"{each.session}  {each.name}: {each.role}{node}, until {ends}"
