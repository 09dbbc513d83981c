"""`collegium admin enrolment`: invite networks, and approve or refuse their enrolments."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.lifetime import lifetime_option, parse_lifetime_s
from collegium.cli.output import CommandGroup, CommandResult, bad_input, list_result
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import read_deployment_file, read_file
from orchestrator.cli.server import load_hub_settings
from orchestrator.cli.tokens import write_secret
from orchestrator.cli.waiting import Wait, action_result

if TYPE_CHECKING:
    from contracts.api.enrolment import EnrolmentResponse

app = CommandGroup(name="enrolment", help="Invite networks and review their enrolments.")


NumberArgument = Annotated[int, typer.Argument(min=1, help="The enrolment ID.")]


@app.result_command("invite")
def invite(
    name: Annotated[str, typer.Option(help="The network's name.")],
    group: Annotated[
        int,
        typer.Option(min=1, help="A new group ID (from 1), or an existing one whose owner has consented."),
    ],
    out: Annotated[Path, typer.Option(help="New file for the invite, readable only by you.")],
    api: Hub,
    expires_in: Annotated[str, lifetime_option("the invite")] = "72h",
) -> CommandResult:
    """Create an invite for one network. It contains a secret, so send it over a confidential channel."""
    from contracts.protocol.invite import Invite

    if out.exists():
        raise bad_input(f"{out} already exists; choose a new file for the invite", "bad_file")
    hub = load_hub_settings()
    if hub.public_url is None:
        raise bad_input("an invite needs the hub's address: set public_url in hub.toml", "bad_settings")
    ca = read_file(hub.ca_file).decode() if hub.ca_file else None
    template = Invite.without_secret(name, hub.public_url, ca, read_deployment_file(hub.deployment_file))
    ttl_s = parse_lifetime_s(expires_in, "30d")
    data = write_secret(
        lambda: api.invite_network(name, group=group, ttl_s=ttl_s), out, template.to_json_with_secret
    )
    return CommandResult(data, f"wrote the invite for {name} to {out}; it expires in {expires_in}")


@app.result_command("list")
def list_enrolments(api: Hub) -> CommandResult:
    """List the enrolments that networks have submitted."""
    return list_result(api.enrolments(), _format_enrolment, "no enrolments found")


@app.result_command("approve")
def approve(
    number: NumberArgument,
    api: Hub,
    check_number: Annotated[
        str | None, typer.Option(help="The 30-digit check number, which the network tells you out of band.")
    ] = None,
    wait_s: Wait = None,
) -> CommandResult:
    """Approve an enrolment and draft the governance action that admits its node."""
    if (action := api.approve_enrolment(number, check_number).action) is None:
        return CommandResult({"action": None}, f"approved enrolment {number}; its node is already admitted")
    return action_result(api, api.action(action), wait_s)


@app.result_command("refuse")
def refuse(
    number: NumberArgument,
    reason: Annotated[str, typer.Option(help="The reason, stored with the enrolment.")],
    api: Hub,
) -> CommandResult:
    """Refuse an enrolment. The network needs a new invite to apply again."""
    refused = api.refuse_enrolment(number, reason)
    return CommandResult({"enrolment": number, "status": refused.status}, f"refused enrolment {number}")


@app.result_command("end")
def end(number: NumberArgument, api: Hub, wait_s: Wait = None) -> CommandResult:
    """End a network's approved enrolment, so that its name can be used again.

    If its node is admitted, also drafts the governance action that removes it from the consortium.
    """
    if (action := api.end_enrolment(number).action) is None:
        return CommandResult({"action": None}, f"ended enrolment {number}; its node is not admitted")
    return action_result(api, api.action(action), wait_s)


def _format_enrolment(each: "EnrolmentResponse") -> str:
    statement = each.statement
    flower = "with" if statement.flower_key else "no"
    text = f"{each.id}  {statement.network}  account {statement.node}, signing key {statement.signer}"
    return f"{text}, {flower} Flower key, certificate {statement.certificate}: {each.status}"
