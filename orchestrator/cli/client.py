"""The hub as commands see it: an address and a token file, asked for in the same way by every command."""

from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.output import bad_input
from collegium.system.text_file import read_text
from orchestrator.cli.server import ConfigOption, load_hub_settings
from orchestrator.common.settings_file import settings_file

if TYPE_CHECKING:
    from collegium.client.api import Client
    from orchestrator.settings import Settings

UrlOption = Annotated[
    str | None,
    typer.Option("--url", envvar="COLLEGIUM_URL", help="The hub's URL. Not needed on the hub's machine."),
]
TokenFileOption = Annotated[
    Path | None,
    typer.Option("--token-file", envvar="COLLEGIUM_TOKEN_FILE", help="File that holds an API token."),
]


def load_local_settings() -> "Settings | None":
    """The settings of the hub on this machine; None where there is none. Raises CommandError."""
    return None if settings_file() is None else load_hub_settings()


def open_hub(
    url: UrlOption = None, token_file: TokenFileOption = None, _config: ConfigOption = None
) -> "Client":
    """A session with a hub; with this machine's as its admin, unless one is named. Raises CommandError."""
    from collegium.client.api import Client

    reader: AbstractContextManager[None] = nullcontext()
    # The admin's token goes to no address that somebody names.
    if url is None and (settings := load_local_settings()) is not None:
        url = settings.local_url
        if token_file is None:
            from orchestrator.cli.system_users import acting_as, find_service_user

            # The hub's user could make it a link to a secret of root's, which its API would then receive.
            token_file, reader = settings.token_folder / "admin", acting_as(find_service_user(settings))
    if url is None or token_file is None:
        raise bad_input(
            "no hub is configured: pass --url and --token-file, or --config on the hub's machine", "no_hub"
        )
    try:
        with reader:
            token = read_text(token_file).strip()
    except OSError as error:
        raise bad_input(
            f"cannot read the token file {token_file} ({error.strerror}); "
            "`collegium hub init` creates the initial tokens",
            "bad_token_file",
        ) from error
    if not (token.isascii() and token.isprintable()):
        message = f"{token_file} does not contain a token: expected one line of ASCII characters"
        raise bad_input(message, "bad_token_file")
    return Client(url, token)


Hub = Annotated["Client", open_hub]
"""Its methods raise ``HubError``, which commands turn into words and an exit code."""
