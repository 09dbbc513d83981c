"""`collegium local`: commands that need neither a hub nor a chain."""

import typer

from tier_local.cli.data import data_app
from tier_local.cli.model import kinds, model_app

app = typer.Typer(
    help="Check data, evaluate and export on this machine; inspect a policy and the egress log.",
    add_completion=False,
    no_args_is_help=True,
)
app.command()(kinds)
app.add_typer(model_app, name="model")
app.add_typer(data_app, name="data")
