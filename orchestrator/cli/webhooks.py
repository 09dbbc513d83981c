"""`collegium admin webhooks`: manage webhooks and inspect their deliveries."""

from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.output import CommandGroup, CommandResult, bad_input, list_result
from orchestrator.cli.client import Hub
from orchestrator.cli.tokens import write_secret

if TYPE_CHECKING:
    from contracts.api.events import DeliveryResponse

app = CommandGroup(name="webhooks", help="Manage webhooks and inspect their deliveries.")

NumberOption = Annotated[int, typer.Option("--webhook", min=1, help="The webhook ID.")]


@app.result_command("create")
def create(
    receiver: Annotated[
        str, typer.Option("--webhook-url", help="Public HTTPS URL that receives the events.")
    ],
    secret_file: Annotated[
        Path, typer.Option(help="New file for the signing secret, which is issued only once.")
    ],
    api: Hub,
    kind: Annotated[
        list[str] | None,
        typer.Option(help="Event kind to deliver, or a pattern such as round.*. Repeatable."),
    ] = None,
) -> CommandResult:
    """Create a webhook that receives future events. Needs an admin or operator token."""
    if secret_file.exists():
        raise bad_input(f"{secret_file} already exists; choose a new file for the secret", "file_exists")
    data = write_secret(lambda: api.create_webhook(receiver, kind or ()), secret_file)
    return CommandResult(data, f"created webhook {data['id']}; its secret is in {secret_file}")


@app.result_command("list")
def list_webhooks(api: Hub) -> CommandResult:
    """List the webhooks. Needs an admin or operator token."""
    return list_result(
        api.webhooks(),
        lambda each: f"webhook {each.id}  {each.url}  {' '.join(each.kinds) or 'all events'}",
        "no webhooks found",
    )


@app.result_command("delete")
def delete(number: NumberOption, api: Hub) -> CommandResult:
    """Delete a webhook. Needs an admin or operator token."""
    api.delete_webhook(number)
    return CommandResult({"webhook": number}, f"deleted webhook {number}")


@app.result_command("deliveries")
def deliveries(
    number: NumberOption,
    api: Hub,
    limit: Annotated[int, typer.Option(min=1, help="Maximum number to list.")] = 50,
) -> CommandResult:
    """List a webhook's most recent deliveries. Needs an admin or operator token."""
    return list_result(islice(api.deliveries(number), limit), _format_delivery, "no deliveries found")


@app.result_command("replay")
def replay(
    number: NumberOption,
    delivery: Annotated[int, typer.Option(min=1, help="The delivery ID.")],
    api: Hub,
) -> CommandResult:
    """Send a delivery again with the same message ID. Needs an admin or operator token."""
    replayed = api.replay_delivery(number, delivery)
    return CommandResult(replayed.model_dump(mode="json"), f"delivery {delivery} will be retried")


def _format_delivery(each: "DeliveryResponse") -> str:
    line = f"delivery {each.id}  event {each.event}  {each.status} after {each.attempts} attempts"
    return line if each.error is None else f"{line}: {each.error}"
