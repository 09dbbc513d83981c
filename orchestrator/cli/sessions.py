"""`collegium admin sessions`: list and end dashboard sessions."""

from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.output import CommandGroup, CommandResult, list_result
from orchestrator.cli.client import Hub

if TYPE_CHECKING:
    from contracts.api.identity import SessionResponse

app = CommandGroup(name="sessions", help="List and end dashboard sessions.")


@app.result_command("list")
def list_sessions(api: Hub) -> CommandResult:
    """List the active dashboard sessions. Needs an admin or auditor token."""
    return list_result(api.sessions(), _format_session, "no active sessions")


@app.result_command("end")
def end(
    number: Annotated[int, typer.Option("--session", min=1, help="The session ID, as `list` shows it.")],
    api: Hub,
) -> CommandResult:
    """End a dashboard session immediately. Needs an admin token."""
    api.end_session(number)
    return CommandResult({"session": number}, f"ended session {number}")


def _format_session(session: "SessionResponse") -> str:
    from datetime import UTC, datetime

    expires = datetime.fromtimestamp(session.expires_unix_s, UTC).strftime("%Y-%m-%d %H:%M UTC")
    node = f" of {session.node}" if session.node else ""
    return f"{session.session}  {session.name}: {session.role}{node}, expires {expires}"
