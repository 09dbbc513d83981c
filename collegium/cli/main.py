"""The ``collegium`` command; other packages add theirs by entry points (``commands.plugins``)."""

import sys
from importlib.metadata import version

import typer

from collegium.cli.plugins import RootGroup
from collegium.system.gc_tuning import spare_imports
from orchestrator.cli import (
    artifacts,
    audit,
    council,
    dashboard,
    enrolment,
    models,
    node,
    projection,
    rounds,
    server,
    sessions,
    task,
    tokens,
    treasury,
    webhooks,
)

app = typer.Typer(
    name="collegium",
    cls=RootGroup,
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    help="Federated fine-tuning among hospital networks that do not trust one central party.\n\n"
    "Exit codes: 0 done, 1 failed, 2 bad usage or input, 3 refused or not allowed, 4 timed out.",
)

app.command("serve")(server.serve)
app.command("dashboard-link")(dashboard.dashboard_link)
app.add_typer(tokens.tokens, name="tokens")
app.add_typer(artifacts.artifacts, name="artifacts")
app.add_typer(audit.audit, name="audit")
app.add_typer(projection.projection, name="projection")
app.add_typer(council.council, name="council")
app.add_typer(treasury.treasury, name="treasury")
app.add_typer(enrolment.enrolment, name="enrolment")
app.add_typer(node.node, name="node")
app.add_typer(task.task, name="task")
app.add_typer(models.models, name="models")
app.add_typer(rounds.rounds, name="rounds")
app.add_typer(sessions.sessions, name="sessions")
app.add_typer(webhooks.webhooks, name="webhooks")


def _say_version(is_asked: bool) -> None:
    if is_asked:
        typer.echo(f"collegium {version('collegium')}")
        raise typer.Exit


@app.callback()
def _root(_: bool = typer.Option(False, "--version", callback=_say_version, help="Say the version.")) -> None:
    pass


def main() -> None:
    """Run the command line."""
    spare_imports()
    try:
        app()
    except Exception as error:
        if sys.flags.dev_mode:
            raise
        sys.exit(_unforeseen(error))


def _unforeseen(error: Exception) -> str:
    import traceback

    from orchestrator.monitoring.logs import without_secrets

    said, place = str(error).strip().partition("\n")[0], traceback.extract_tb(error.__traceback__)[-1]
    return without_secrets(
        f"error: nobody has foreseen this {type(error).__name__} in {place.name}: {said}\n"
        "To report it, run the command again with PYTHONDEVMODE=1: that shows where it came from."
    )
