"""The `--url` and `--token-file` options, and the API client that commands build from them."""

from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.profile import read_selected_hub
from collegium.common.cli.output import bad_input
from collegium.common.system.privileges import acting_as
from collegium.common.system.text_file import read_text
from orchestrator.cli.server import HubConfigOption, load_hub_settings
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
    """Load the settings of the hub on this machine, or return None if there is no settings file."""
    return None if settings_file() is None else load_hub_settings()


def open_hub(
    url: UrlOption = None, token_file: TokenFileOption = None, _config: HubConfigOption = None
) -> "Client":
    """Create an API client for the given hub, the profile's hub, or the hub on this machine.

    Args:
        url: The hub's URL. Defaults to the hub on this machine.
        token_file: File with an API token. If `url` is None too, defaults to the local hub's admin token.
        _config: The `--config` option, which takes effect through its callback.

    Raises:
        CommandError: No hub is configured, or the token file is unreadable or invalid.
    """
    from collegium.client.api import Client

    if (profile := read_selected_hub()) is not None:
        if url or token_file or _config:
            raise bad_input("a profile cannot be combined with --url, --token-file or --config", "bad_usage")
        url, token_file = profile
    reader: AbstractContextManager[None] = nullcontext()
    # Never send the admin token to a URL from the command line or the environment.
    if url is None and (settings := load_local_settings()) is not None:
        url = settings.local_url
        if token_file is None:
            from orchestrator.cli.system_users import find_service_user

            # Read it as the hub's user, who could otherwise link it to a secret of root's and receive that
            # through the API.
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
"""Parameter annotation that injects an API client into a `result_command`."""
