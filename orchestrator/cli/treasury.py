"""``collegium treasury …``: money goes straight to the chain, and never through the hub."""

from typing import Annotated

import typer

from collegium.cli.output import CommandGroup, CommandResult, print_status
from orchestrator.cli import inputs
from orchestrator.cli.inputs import PayerContext, TaskOption

app = CommandGroup(no_args_is_help=True, help="Money, where a consortium has any. No hub is needed.")


@app.result_command("fund")
def fund(
    task: TaskOption,
    amount: Annotated[int, typer.Option(min=1, help="Base units of the token.")],
    payer_context: PayerContext,
) -> CommandResult:
    """Pay into a task's pool, before its first round. Run again, it pays again."""
    with payer_context as payer:
        payer.fund(task, amount)
    return CommandResult(
        {"task": task, "amount": str(amount)}, f"{payer.sender} paid {amount} for task {task}"
    )


@app.result_command("deposit")
def deposit(
    task: TaskOption,
    node: Annotated[list[str], typer.Option(help="A node that approves the task; may be repeated.")],
    payer_context: PayerContext,
) -> CommandResult:
    """Fill nodes' collaterals up. What is left in the end goes to each node's own account."""
    nodes = dict.fromkeys(map(inputs.parse_address, node))
    with payer_context as payer:
        paid = {each: str(payer.deposit(task, each)) for each in nodes}
    words = "\n".join(f"the collateral of {each} is full; {amount} was paid" for each, amount in paid.items())
    return CommandResult({"task": task, "deposited": paid}, words)


@app.result_command("settle")
def settle(
    task: TaskOption,
    payer_context: PayerContext,
    funder: Annotated[list[str] | None, typer.Option(help="Whom to refund beside the payer.")] = None,
) -> CommandResult:
    """Book a task's rounds and pay what is due to its owners, as a running hub does by itself."""
    from orchestrator.chain.outbox.rules import call_kind

    items = []
    with payer_context as payer:
        for call, refusal in payer.settle(task, [payer.sender, *map(inputs.parse_address, funder or ())]):
            items.append({"kind": call_kind(call), **vars(call), "refused": refusal})
            about = ", ".join(f"{name} {value}" for name, value in vars(call).items())
            print_status(f"{call_kind(call)}, {about}: {f'refused ({refusal})' if refusal else 'done'}")
    return CommandResult({"items": items}, f"nothing more of task {task} can be paid now")
