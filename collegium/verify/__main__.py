"""``python -m collegium.verify``: the same as ``collegium verify``."""

from collegium.verify.cli import app

app(prog_name="python -m collegium.verify")
