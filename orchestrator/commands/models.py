"""``collegium models …``: the adapters that final rounds ended with."""

from orchestrator.commands.client import Hub
from orchestrator.commands.output import Answer, Commands, listed

models = Commands(no_args_is_help=True, help="The adapters that final rounds ended with.")


@models.answering("list")
def list_models(api: Hub) -> Answer:
    """List them, newest first; `collegium artifacts get` takes one by its digest."""
    return listed(
        api.models(),
        lambda each: f"{each.digest}  task {each.task}, round {each.round}" + ", newest" * each.is_latest,
        "no round is final yet",
    )
