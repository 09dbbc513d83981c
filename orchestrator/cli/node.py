"""`collegium node admit` and `list`, for admins. Node operators' commands are in `deploy.node`."""

from typing import Annotated

import typer

from collegium.common.cli.output import CommandGroup, CommandResult, list_result
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import parse_address
from orchestrator.cli.waiting import Wait, action_result

app = CommandGroup(help="List and admit the networks' nodes.")


@app.result_command("admit")
def admit(
    name: Annotated[str, typer.Option(help="Display name.")],
    address: Annotated[
        str, typer.Option("--node", help="The node's account address, its permanent identity.")
    ],
    group: Annotated[
        int, typer.Option(help="A new group ID (from 1), or an existing one whose owner has consented.")
    ],
    api: Hub,
    signer: Annotated[str | None, typer.Option(help="Address of its signing key. Default: --node.")] = None,
    wait_s: Wait = None,
) -> CommandResult:
    """Draft the governance action that admits a node. Needs an admin token."""
    action = api.admit_node(
        parse_address(address), signer=parse_address(signer or address), group=group, name=name
    )
    return action_result(api, action, wait_s)


@app.result_command("list")
def list_nodes(api: Hub) -> CommandResult:
    """List the nodes and their groups. A group is the nodes of one owner."""
    return list_result(
        api.nodes(),
        lambda each: (
            f"{each.node}  {each.name or '-'}  group {each.group}" + ("" if each.admitted else ", dismissed")
        ),
        "no nodes found",
    )
