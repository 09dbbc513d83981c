"""``collegium task …``: draft the council's orders that create, pause, unpause and cancel tasks."""

from pathlib import Path
from typing import Annotated

import typer

from orchestrator.commands.client import Hub
from orchestrator.commands.inputs import TaskOption, file_errors, object_in, read_file
from orchestrator.commands.output import Answer, Commands, answering, bad_input
from orchestrator.commands.plugins import SharedGroup
from orchestrator.commands.waiting import Wait, answer_of_order

task = Commands(
    cls=SharedGroup, no_args_is_help=True, help="Tasks: one model, fine-tuned over a number of rounds."
)


@task.answering("create")
def create(
    spec: Annotated[Path, typer.Option(help="The task spec (JSON).")],
    genesis: Annotated[
        Path, typer.Option(help="The adapter that the first round starts from (safetensors).")
    ],
    terms: Annotated[Path, typer.Option(help="The terms on chain (JSON): rounds, seats, durations, …")],
    api: Hub,
    name: Annotated[str | None, typer.Option(help="A display name; else the spec's.")] = None,
    wait_s: Wait = None,
) -> Answer:
    """Upload a task's artifacts, and draft the council's order that creates it (needs an admin's token)."""
    from contracts.digests import sha256_digest
    from contracts.task import MAX_SPEC_BYTES, TaskSpec
    from contracts.terms import Terms

    parsed = TaskSpec.parse(read_file(spec, MAX_SPEC_BYTES))
    with file_errors(genesis):
        if sha256_digest(genesis.read_bytes()) != parsed.genesis_digest:
            message = f"{genesis} does not have the digest that the spec names, {parsed.genesis_digest}"
            raise bad_input(message, "digest_mismatch")
    digests = {"spec_digest": parsed.digest, "genesis_digest": parsed.genesis_digest}
    whole = Terms.parse(object_in(terms) | digests)
    api.upload_bytes(parsed.digest, parsed.canonical_bytes())
    api.upload(parsed.genesis_digest, genesis)
    return answer_of_order(api, api.create_task(name=name or parsed.name, terms=whole), wait_s)


@task.command("cancel", help="Draft the order to end a task for good, after its open round if there is one.")
@task.command("unpause", help="Draft the order to let a paused task open rounds again.")
@task.command("pause", help="Draft the order to abort the open round, without faults, and open no other.")
@answering
def change(context: typer.Context, number: TaskOption, api: Hub, wait_s: Wait = None) -> Answer:
    """Draft the order that the command is named after."""
    drafts = {"pause": api.pause_task, "unpause": api.unpause_task, "cancel": api.cancel_task}
    return answer_of_order(api, drafts[str(context.info_name)](number), wait_s)
