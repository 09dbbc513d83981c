"""The hub as commands see it: an address and a token file, asked for in the same way by every command."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from contracts.text_file import read_text
from orchestrator.commands.output import bad_input

if TYPE_CHECKING:
    from contracts.api.client.api import Client

UrlOption = Annotated[
    str, typer.Option("--url", envvar="COLLEGIUM_URL", help="Where the orchestrator answers.")
]
TokenFileOption = Annotated[
    Path, typer.Option("--token-file", envvar="COLLEGIUM_TOKEN_FILE", help="A file with an API token.")
]


def open_hub(url: UrlOption, token_file: TokenFileOption) -> "Client":
    """A session with the hub, in the name of the token in a file. Raises CommandError."""
    from contracts.api.client.api import Client

    try:
        token = read_text(token_file).strip()
    except OSError as error:
        raise bad_input(
            f"the token file {token_file} cannot be read ({error.strerror}); "
            "`collegium tokens bootstrap` writes the first ones",
            "bad_token_file",
        ) from error
    if not (token.isascii() and token.isprintable()):
        message = f"{token_file} holds no token: a token is one line of letters and digits"
        raise bad_input(message, "bad_token_file")
    return Client(url, token)


Hub = Annotated["Client", open_hub]
"""Its methods raise ``HubError``, which commands turn into words and an exit code."""
