"""``collegium node …``: the consortium admin's commands; those of nodes' operators come from tier_global."""

from typing import Annotated

import typer

from collegium.cli.output import CommandGroup, CommandResult, list_result
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import parse_address
from orchestrator.cli.waiting import Wait, action_result

app = CommandGroup(no_args_is_help=True, help="Networks' nodes.")


@app.result_command("admit")
def admit(
    name: Annotated[str, typer.Option(help="A display name.")],
    address: Annotated[str, typer.Option(help="The account that the node is known by for ever.")],
    group: Annotated[
        int, typer.Option(help="An unused number from 1, or a sister network's with its consent.")
    ],
    api: Hub,
    signer: Annotated[str | None, typer.Option(help="Its signing key's address; else the account's.")] = None,
    wait_s: Wait = None,
) -> CommandResult:
    """Draft the council's order that admits a node (needs an admin's token)."""
    action = api.admit_node(
        parse_address(address), signer=parse_address(signer or address), group=group, name=name
    )
    return action_result(api, action, wait_s)


@app.result_command("list")
def list_nodes(api: Hub) -> CommandResult:
    """List the nodes with their groups."""
    return list_result(
        api.nodes(),
        lambda each: (
            f"{each.node}  {each.name or '-'}  group {each.group}" + ("" if each.admitted else ", dismissed")
        ),
        "no node is admitted yet",
    )
