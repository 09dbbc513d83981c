"""`collegium admin dashboard-link`: create a one-time sign-in link for the dashboard."""

from contextlib import closing
from typing import TYPE_CHECKING, Annotated
from urllib.parse import urljoin

import typer

from collegium.cli.output import CommandGroup, CommandResult, bad_input
from orchestrator.cli.client import TokenFileOption, UrlOption, load_local_settings, open_hub
from orchestrator.cli.server import ConfigOption, as_hub_user, load_hub_settings

if TYPE_CHECKING:
    from contracts.api.identity import TicketResponse


app = CommandGroup()


@app.result_command("dashboard-link")
def dashboard_link(
    url: UrlOption = None,
    token_file: TokenFileOption = None,
    user: Annotated[
        str | None, typer.Option(help="On the hub's machine: the user to sign in, e.g. to create a passkey.")
    ] = None,
    new_admin: Annotated[
        bool, typer.Option("--new-admin", help="Create that user as an admin first.")
    ] = False,
    _config: ConfigOption = None,
) -> CommandResult:
    """Create a dashboard sign-in link. It works once and expires after 15 minutes."""
    settings = load_local_settings() if url is None else None
    if not (user or token_file or settings):
        message = "no user is named: pass --token-file FILE, or --user NAME on the hub's machine"
        raise bad_input(message, "nobody_named")
    ticket = _create_ticket(user, new_admin) if user else open_hub(url, token_file).dashboard_ticket()
    link = urljoin(url or (settings or load_hub_settings()).public_url or "", ticket.url)
    return CommandResult({"url": link, "ttl_s": ticket.ttl_s}, link)


def _create_ticket(user: str, is_new_admin: bool) -> "TicketResponse":
    from collegium.web.audit_context import audit_as, build_local_context
    from collegium.web.errors import ConflictError, NotFoundError
    from orchestrator.audit.service import AuditedDatabase
    from orchestrator.common.clock import SystemClock
    from orchestrator.composition import open_database
    from orchestrator.identity.users import UserService

    settings, clock = load_hub_settings(), SystemClock()
    name = "".join(filter(str.isprintable, user))[:80]
    try:
        with (
            as_hub_user(settings),
            closing(open_database(settings)) as database,
            audit_as(build_local_context("dashboard_link")),
        ):
            users = UserService(AuditedDatabase(database, clock), clock)
            return users.create_local_link(name, is_new_admin=is_new_admin)
    except (NotFoundError, ConflictError) as error:
        raise bad_input(str(error), error.code) from error
