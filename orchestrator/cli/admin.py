"""`collegium admin`: invite and approve networks, and give people access to the hub.

The secrets of invites and tokens are written to private files and never printed.
"""

from contextlib import closing
from itertools import zip_longest
from pathlib import Path
from typing import Annotated
from urllib.parse import urljoin

import typer

from collegium.cli.profile import TOKEN_FILE, write_profile
from collegium.common.cli.lifetime import lifetime_option, parse_lifetime_s
from collegium.common.cli.output import CommandGroup, CommandResult, bad_input, join_results
from contracts.api.identity import TicketResponse
from contracts.protocol.invite import Invite
from orchestrator.cli.client import Hub, TokenFileOption, UrlOption, load_local_settings, open_hub
from orchestrator.cli.inputs import read_deployment_file, read_file, translate_file_errors, write_secret
from orchestrator.cli.server import HubConfigOption, as_hub_user, load_hub_settings
from orchestrator.cli.waiting import WaitSecondsOption, action_result

app = CommandGroup(help="Invite and approve networks, and give people access to the hub.")


@app.result_command("invite")
def invite(
    name: Annotated[list[str], typer.Option(help="The network's name.")],
    group: Annotated[
        list[int],
        typer.Option(min=1, help="A new group ID (from 1), or an existing one whose owner has consented."),
    ],
    out: Annotated[list[Path], typer.Option(help="New file for the invite, readable only by you.")],
    api: Hub,
    expires_in: Annotated[str, lifetime_option("the invite")] = "72h",
) -> CommandResult:
    """Create an invite for a network. It contains a secret, so send it over a confidential channel.

    To invite several networks, repeat --name, --group and --out.
    """
    if not len(name) == len(group) == len(out) == len({file.resolve() for file in out}):
        raise bad_input("give each network one --name, one --group and an --out of its own", "bad_usage")
    if existing := next((file for file in out if file.exists()), None):
        raise bad_input(f"{existing} already exists; choose a new file for the invite", "bad_file")
    hub = load_hub_settings()
    if hub.public_url is None:
        raise bad_input("an invite needs the hub's address: set public_url in hub.toml", "bad_settings")
    ca = read_file(hub.ca_file).decode() if hub.ca_file else None
    deployment, ttl_s = read_deployment_file(hub.deployment_file), parse_lifetime_s(expires_in, "30d")
    templates = [Invite.without_secret(each, hub.public_url, ca, deployment) for each in name]

    def write_invite(template: Invite, number: int, file: Path) -> CommandResult:
        created = write_secret(
            lambda: api.invite_network(template.network, group=number, ttl_s=ttl_s).model_dump(mode="json"),
            file,
            template.to_json_with_secret,
        )
        text = f"wrote the invite for {template.network} to {file}; it expires in {expires_in}"
        return CommandResult(created, text)

    return join_results([write_invite(*each) for each in zip(templates, group, out, strict=True)])


@app.result_command("approve")
def approve_enrolment(
    numbers: Annotated[list[int], typer.Argument(min=1, help="The IDs of one or more enrolments.")],
    api: Hub,
    check_number: Annotated[
        list[str] | None,
        typer.Option(help="The 30-digit check number, which the network tells you out of band. One per ID."),
    ] = None,
    wait_s: WaitSecondsOption = None,
) -> CommandResult:
    """Approve enrolments, and draft the governance actions that admit their nodes."""
    if check_number and len(check_number) != len(numbers):
        raise bad_input("give one --check-number for each enrolment, in the same order", "bad_usage")
    actions = {
        number: api.approve_enrolment(number, check).action
        for number, check in zip_longest(numbers, check_number or ())
    }
    return join_results(
        [
            CommandResult({"action": None}, f"approved enrolment {number}; its node is already admitted")
            if action is None
            else action_result(api, api.action(action), wait_s)
            for number, action in actions.items()
        ]
    )


@app.result_command("create-token")
def create_token(
    name: Annotated[str, typer.Option(help="A name that says what the token is for.")],
    role: Annotated[str, typer.Option(help="admin, operator, auditor or coordinator.")],
    out: Annotated[Path, typer.Option(help="File to write the secret to.")],
    api: Hub,
    node: Annotated[str | None, typer.Option(help="For the operator role: the node's address.")] = None,
    operation: Annotated[
        list[str] | None, typer.Option(help="Restrict the token to this API operation. Repeatable.")
    ] = None,
    expires_in: Annotated[str, lifetime_option("the token")] = "90d",
    read_only: Annotated[
        bool, typer.Option("--read-only", help="Allow only operations that change nothing.")
    ] = False,
    as_profile: Annotated[
        bool, typer.Option("--as-profile", help="Make --out a folder for `collegium --profile` (on the hub).")
    ] = False,
) -> CommandResult:
    """Create an API token. It cannot have more permissions than the token that creates it."""
    ttl_s = parse_lifetime_s(expires_in, "366d")
    if as_profile:
        _write_hub_profile(out)
        out /= TOKEN_FILE
    created = write_secret(
        lambda: api.create_token(
            name, role, ttl_s=ttl_s, node=node, operations=operation or None, read_only=read_only
        ).model_dump(mode="json"),
        out,
    )
    return CommandResult(created, f"wrote token {created['token']} ({name}, {role}) to {out}")


def _write_hub_profile(folder: Path) -> None:
    if (hub := load_local_settings()) is None or hub.public_url is None:
        raise bad_input("--as-profile needs the hub's hub.toml, with public_url set", "no_hub")
    with translate_file_errors(folder):
        write_profile(
            folder,
            hub.public_url,
            read_file(hub.deployment_file),
            read_file(hub.ca_file) if hub.ca_file else None,
        )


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
    _config: HubConfigOption = None,
) -> CommandResult:
    """Create a dashboard sign-in link. It works once and expires after 15 minutes."""
    settings = load_local_settings() if url is None else None
    if not (user or token_file or settings):
        message = "no user is named: pass --token-file FILE, or --user NAME on the hub's machine"
        raise bad_input(message, "nobody_named")
    ticket = _create_ticket(user, new_admin) if user else open_hub(url, token_file).dashboard_ticket()
    link = urljoin(url or (settings or load_hub_settings()).public_url or "", ticket.url)
    return CommandResult({"url": link, "ttl_s": ticket.ttl_s}, link)


def _create_ticket(user: str, is_new_admin: bool) -> TicketResponse:
    from collegium.common.web.audit_context import audit_as, build_local_context
    from collegium.common.web.errors import ConflictError, NotFoundError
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
