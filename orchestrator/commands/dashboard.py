"""``collegium dashboard-link``: a link that signs one browser in."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated
from urllib.parse import urljoin

import typer

from orchestrator.commands.client import HubClient, UrlOption
from orchestrator.commands.output import Answer, CommandError, ExitCode, JsonOption, answering
from orchestrator.commands.server import require_schema, settings_or_error

if TYPE_CHECKING:
    from contracts.api.identity import TicketAnswer


@answering
def dashboard_link(
    url: UrlOption,
    token_file: Annotated[
        Path | None,
        typer.Option(envvar="COLLEGIUM_TOKEN_FILE", help="A file with the API token of whoever signs in."),
    ] = None,
    admin: Annotated[
        str | None, typer.Option(help="On the hub's own machine, without a token: the admin who signs in.")
    ] = None,
    as_json: JsonOption = False,
) -> Answer:
    """Make a link that signs a browser in to the dashboard: it works once, within 15 minutes."""
    if admin:
        ticket = _ticket_for(admin)
    elif token_file is not None:
        ticket = HubClient(url, token_file).api.dashboard_ticket()
    else:
        message = "say who signs in: --token-file FILE, or --admin NAME on the hub's own machine"
        raise CommandError(message, code="nobody_named", exit_code=ExitCode.BAD_INPUT)
    link = urljoin(url, ticket.url)
    return Answer({"url": link, "lasts_s": ticket.lasts_s}, link)


def _ticket_for(admin: str) -> "TicketAnswer":
    from contracts.api.identity import TicketAnswer
    from orchestrator.composition import SystemClock, open_database
    from orchestrator.services.audit import AuditedRecords, attempt_here, attempting
    from orchestrator.services.sessions import TICKET_S, SessionService

    settings, clock = settings_or_error(), SystemClock()
    require_schema(settings)
    sessions = SessionService(AuditedRecords(open_database(settings), clock), clock)
    with attempting(attempt_here("dashboard_link")):
        ticket = sessions.issue_ticket(sessions.person(admin, "link", "admin"))
    return TicketAnswer(url=f"/login?ticket={ticket}", lasts_s=TICKET_S)
