"""`collegium council treasury`: payments, which go directly to the chain and never through the hub."""

from typing import Annotated

import typer

from collegium.cli.output import CommandGroup, CommandResult, print_status
from orchestrator.cli import inputs
from orchestrator.cli.inputs import PayerContext, TaskOption

app = CommandGroup(name="treasury", help="Fund tasks and settle payouts directly on chain, without the hub.")


@app.result_command("fund")
def fund(
    task: TaskOption,
    amount: Annotated[int, typer.Option(min=1, help="Amount in base units of the token.")],
    payer_context: PayerContext,
) -> CommandResult:
    """Pay into a task's reward pool before its first round. Every run pays again."""
    with payer_context as payer:
        payer.fund(task, amount)
    return CommandResult(
        {"task": task, "amount": str(amount)}, f"{payer.sender} paid {amount} for task {task}"
    )


@app.result_command("deposit")
def deposit(
    task: TaskOption,
    node: Annotated[list[str], typer.Option(help="Address of a node that approved the task. Repeatable.")],
    payer_context: PayerContext,
) -> CommandResult:
    """Top up nodes' collateral. What remains at the end is returned to each node's own account."""
    nodes = dict.fromkeys(map(inputs.parse_address, node))
    with payer_context as payer:
        paid = {each: str(payer.deposit(task, each)) for each in nodes}
    text = "\n".join(
        f"deposited {amount} for {each}; its collateral is complete" for each, amount in paid.items()
    )
    return CommandResult({"task": task, "deposited": paid}, text)


@app.result_command("settle")
def settle(
    task: TaskOption,
    payer_context: PayerContext,
    funder: Annotated[
        list[str] | None, typer.Option(help="Another funder to refund besides the payer. Repeatable.")
    ] = None,
) -> CommandResult:
    """Settle a task's rounds and send the payouts that are due. A running hub does this automatically."""
    from orchestrator.chain.outbox.rules import call_kind

    items = []
    with payer_context as payer:
        for call, refusal in payer.settle(task, [payer.sender, *map(inputs.parse_address, funder or ())]):
            items.append({"kind": call_kind(call), **vars(call), "refused": refusal})
            fields = ", ".join(f"{name} {value}" for name, value in vars(call).items())
            print_status(f"{call_kind(call)}, {fields}: {f'refused ({refusal})' if refusal else 'done'}")
    return CommandResult({"items": items}, f"no more payouts are due for task {task}")
