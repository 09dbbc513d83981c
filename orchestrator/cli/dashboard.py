"""``collegium dashboard-link``: a link that signs one browser in."""

from contextlib import closing
from typing import TYPE_CHECKING, Annotated
from urllib.parse import urljoin

import typer

from collegium.cli.output import Answer, answering, bad_input
from orchestrator.cli.client import TokenFileOption, UrlOption, open_hub, own_hub
from orchestrator.cli.server import ConfigOption, as_hub, settings_or_error

if TYPE_CHECKING:
    from contracts.api.identity import TicketResponse


@answering
def dashboard_link(
    url: UrlOption = None,
    token_file: TokenFileOption = None,
    person: Annotated[
        str | None, typer.Option(help="On the hub's own machine: who signs in, to make a passkey.")
    ] = None,
    new_admin: Annotated[
        bool, typer.Option("--new-admin", help="Add that person first, as an admin.")
    ] = False,
    _config: ConfigOption = None,
) -> Answer:
    """Make a link that signs a browser in to the dashboard: it works once, within 15 minutes."""
    settings = own_hub() if url is None else None
    if not (person or token_file or settings):
        message = "say who signs in: --token-file FILE, or --person NAME on the hub's own machine"
        raise bad_input(message, "nobody_named")
    ticket = _ticket_for(person, new_admin) if person else open_hub(url, token_file).dashboard_ticket()
    link = urljoin(url or (settings or settings_or_error()).public_url or "", ticket.url)
    return Answer({"url": link, "lasts_s": ticket.lasts_s}, link)


def _ticket_for(person: str, is_new_admin: bool) -> "TicketResponse":
    from orchestrator.audit.service import AuditedRecords
    from orchestrator.common.clock import SystemClock
    from orchestrator.common.errors import Conflict, NotFound
    from orchestrator.composition import open_database
    from orchestrator.identity.people import PeopleService
    from orchestrator.web.access.attempts import attempt_here, attempting

    settings, clock = settings_or_error(), SystemClock()
    name = "".join(filter(str.isprintable, person))[:80]
    try:
        with (
            as_hub(settings),
            closing(open_database(settings)) as records,
            attempting(attempt_here("dashboard_link")),
        ):
            people = PeopleService(AuditedRecords(records, clock), clock)
            return people.link_from_here(name, is_new_admin=is_new_admin)
    except (NotFound, Conflict) as error:
        raise bad_input(str(error), error.code) from error
