"""``collegium dashboard-link``: a link that signs one browser in."""

from typing import TYPE_CHECKING, Annotated
from urllib.parse import urljoin

import typer

from orchestrator.commands.client import TokenFileOption, UrlOption, open_hub, own_hub
from orchestrator.commands.output import Answer, answering, bad_input
from orchestrator.commands.server import ConfigOption, require_schema, settings_or_error

if TYPE_CHECKING:
    from contracts.api.identity import TicketAnswer


@answering
def dashboard_link(
    url: UrlOption = None,
    token_file: TokenFileOption = None,
    admin: Annotated[
        str | None, typer.Option(help="On the hub's own machine, without a token: the admin who signs in.")
    ] = None,
    _config: ConfigOption = None,
) -> Answer:
    """Make a link that signs a browser in to the dashboard: it works once, within 15 minutes."""
    settings = own_hub() if url is None else None
    if not (admin or token_file or settings):
        message = "say who signs in: --token-file FILE, or --admin NAME on the hub's own machine"
        raise bad_input(message, "nobody_named")
    ticket = _ticket_for(admin) if admin else open_hub(url, token_file).dashboard_ticket()
    link = urljoin(url or (settings or settings_or_error()).public_url or "", ticket.url)
    return Answer({"url": link, "lasts_s": ticket.lasts_s}, link)


def _ticket_for(admin: str) -> "TicketAnswer":
    from orchestrator.access.attempts import attempt_here, attempting
    from orchestrator.audit.service import AuditedRecords
    from orchestrator.common.clock import SystemClock
    from orchestrator.composition import open_database
    from orchestrator.identity.sessions import SessionService

    settings, clock = settings_or_error(), SystemClock()
    require_schema(settings)
    sessions = SessionService(AuditedRecords(open_database(settings), clock), clock)
    with attempting(attempt_here("dashboard_link")):
        return sessions.link(sessions.person(admin, "link", "admin"))
