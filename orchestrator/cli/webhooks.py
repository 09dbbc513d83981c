"""``collegium webhooks …``: who is told of what happens, and what became of telling them."""

from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.output import CommandGroup, CommandResult, bad_input, list_result
from orchestrator.cli.client import Hub
from orchestrator.cli.tokens import write_secret

if TYPE_CHECKING:
    from contracts.api.events import DeliveryResponse

app = CommandGroup(no_args_is_help=True, help="Webhooks: receivers that are told of what happens.")

NumberOption = Annotated[int, typer.Option("--webhook", min=1, help="The webhook's number.")]


@app.result_command("create")
def create(
    receiver: Annotated[str, typer.Option(help="Where to post to: https://…, at a public address.")],
    secret_file: Annotated[Path, typer.Option(help="A new file for the secret, which is shown only once.")],
    api: Hub,
    kind: Annotated[
        list[str] | None, typer.Option(help="A kind of events, or round.* for a family; several times.")
    ] = None,
) -> CommandResult:
    """Tell a receiver of what happens from now on (needs an admin's token)."""
    if secret_file.exists():
        raise bad_input(f"{secret_file} exists already; a secret goes into a new file", "file_exists")
    made = write_secret(lambda: api.create_webhook(receiver, kind or ()), secret_file)
    return CommandResult(made, f"webhook {made['id']} is made; its secret is in {secret_file}")


@app.result_command("list")
def list_webhooks(api: Hub) -> CommandResult:
    """List the webhooks (needs an admin's token)."""
    return list_result(
        api.webhooks(),
        lambda each: f"webhook {each.id}  {each.url}  {' '.join(each.kinds) or 'everything'}",
        "there are no webhooks",
    )


@app.result_command("delete")
def delete(number: NumberOption, api: Hub) -> CommandResult:
    """Tell a receiver nothing more (needs an admin's token)."""
    api.delete_webhook(number)
    return CommandResult({"webhook": number}, f"webhook {number} is gone")


@app.result_command("deliveries")
def deliveries(
    number: NumberOption, api: Hub, most: Annotated[int, typer.Option(min=1, help="How many to list.")] = 50
) -> CommandResult:
    """List a webhook's newest deliveries (needs an admin's token)."""
    return list_result(islice(api.deliveries(number), most), _format_delivery, "nothing was delivered yet")


@app.result_command("replay")
def replay(
    number: NumberOption,
    delivery: Annotated[int, typer.Option(min=1, help="The delivery's number.")],
    api: Hub,
) -> CommandResult:
    """Deliver once more, under the same message id (needs an admin's token)."""
    again = api.replay_delivery(number, delivery)
    return CommandResult(again.model_dump(mode="json"), f"delivery {delivery} will be tried again")


def _format_delivery(each: "DeliveryResponse") -> str:
    said = f"delivery {each.id}  event {each.event}  {each.status} after {each.attempts} attempts"
    return said if each.error is None else f"{said}: {each.error}"
