"""``collegium hospital token`` and ``collegium node token``: manage the tokens of a machine's REST API."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.output import JsonOption, print_result

if TYPE_CHECKING:
    from collegium.machine.api.store import ApiStore
    from collegium.system.settings_file import Machine

ConfigOption = Annotated[
    Path | None,
    typer.Option(envvar="COLLEGIUM_CONFIG", readable=False, help="Path of the settings, if not the default."),
]


def build_token_app(machine: "Machine") -> typer.Typer:
    """Build the ``token`` commands of a node or a hospital."""
    app = typer.Typer(help=f"Manage the tokens of the {machine}'s REST API.", no_args_is_help=True)

    @app.command()
    def create(
        name: Annotated[str, typer.Argument(help="Identifies the token's user in the audit log.")],
        scope: Annotated[str, typer.Option(help="read, operate or policy.")] = "read",
        days: Annotated[int, typer.Option(help="Lifetime; at most 90 unless the scope is read.")] = 90,
        config: ConfigOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Create a token, and print its secret."""
        from collegium.machine.api.store import TokenRequest
        from collegium.machine.commands import validate_input

        with _open_store(machine, config, as_json) as store:
            request = validate_input(TokenRequest, {"name": name, "scope": scope, "days": days})
            token = store.create_token(request)
            store.add_command_event(f"create token {token.id}")
        print_result(token.model_dump(), token.secret, as_json)

    @app.command("list")
    def list_tokens(config: ConfigOption = None, as_json: JsonOption = False) -> None:
        """List the tokens, without their secrets."""
        with _open_store(machine, config, as_json) as store:
            tokens = store.list_tokens()
        lines = [
            f"{each.id}  {each.name}  {each.scope}  "
            + ("revoked" if each.is_revoked else time.strftime("until %F", time.gmtime(each.expires_unix_s)))
            for each in tokens
        ]
        print_result({"items": [each.model_dump() for each in tokens]}, "\n".join(lines), as_json)

    @app.command()
    def revoke(
        token_id: Annotated[int, typer.Argument(help="The token's id.")],
        config: ConfigOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Revoke a token."""
        with _open_store(machine, config, as_json) as store:
            store.revoke_token(token_id)
            store.add_command_event(f"revoke token {token_id}")
        print_result({"id": token_id}, f"token {token_id} is revoked", as_json)

    return app


def audit_command(settings_file: Path, action: str) -> None:
    """Record a completed command in the audit log of a machine's API. Call it as the service's user."""
    from collegium.machine.api.store import ApiStore

    ApiStore(settings_file).add_command_event(action)


@contextmanager
def _open_store(machine: "Machine", config: Path | None, as_json: bool) -> "Iterator[ApiStore]":
    from collegium.machine.api.store import ApiStore
    from collegium.machine.commands import exit_on_error
    from collegium.system.privileges import become_owner
    from collegium.system.settings_file import find_settings

    with exit_on_error(as_json):
        file = find_settings(machine, config)
        become_owner(file)
        yield ApiStore(file.resolve(strict=True))
