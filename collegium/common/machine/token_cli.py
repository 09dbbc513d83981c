"""``collegium hospital token`` and ``collegium node token``: manage the tokens of a machine's REST API."""

import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.common.cli.lifetime import parse_lifetime_s
from collegium.common.cli.output import CommandGroup, CommandResult, bad_input
from collegium.common.machine.errors import translate_errors

if TYPE_CHECKING:
    from collegium.common.machine.api.store import ApiStore
    from collegium.common.system.settings_file import Machine

ConfigOption = Annotated[
    Path | None,
    typer.Option(envvar="COLLEGIUM_CONFIG", readable=False, help="Path of the settings, if not the default."),
]


def build_token_app(machine: "Machine") -> typer.Typer:
    """Build the ``token`` commands of a node or a hospital."""
    app = CommandGroup(translate_errors, help=f"Manage the tokens of the {machine}'s REST API.")

    @app.result_command("create")
    def create(
        name: Annotated[str, typer.Argument(help="Identifies the token's user in the audit log.")],
        scope: Annotated[
            str, typer.Option(help="read, operate or policy; at a hospital also review.")
        ] = "read",
        expires_in: Annotated[
            str, typer.Option(help="Lifetime in days; at most 90d unless the scope is read.")
        ] = "90d",
        config: ConfigOption = None,
    ) -> CommandResult:
        """Create a token, and print its secret."""
        from collegium.common.machine.api.store import TokenRequest
        from collegium.common.machine.commands import validate_input
        from contracts.protocol.terms import DAY_S

        if scope == "review" and machine != "hospital":
            raise bad_input("only a hospital has the scope review")
        store = _open_store(machine, config)
        days, rest_s = divmod(parse_lifetime_s(expires_in), DAY_S)
        if rest_s:
            raise bad_input(f"--expires-in {expires_in}: expected whole days, as in 7d", "bad_usage")
        request = validate_input(TokenRequest, {"name": name, "scope": scope, "days": days})
        token = store.create_token(request)
        store.audit_command(f"create token {token.id}")
        return CommandResult(token.model_dump(), token.secret)

    @app.result_command("list")
    def list_tokens(config: ConfigOption = None) -> CommandResult:
        """List the tokens, without their secrets."""
        tokens = _open_store(machine, config).list_tokens()
        lines = [
            f"{each.id}  {each.name}  {each.scope}  "
            + time.strftime("until %F", time.gmtime(each.expires_unix_s))
            for each in tokens
        ]
        return CommandResult({"items": [each.model_dump() for each in tokens]}, "\n".join(lines))

    @app.result_command("revoke")
    def revoke(
        token_id: Annotated[int, typer.Argument(help="The token's id.")], config: ConfigOption = None
    ) -> CommandResult:
        """Revoke a token and all that derive from it."""
        store = _open_store(machine, config)
        store.revoke_token(token_id)
        store.audit_command(f"revoke token {token_id}")
        return CommandResult({"id": token_id}, f"token {token_id} is revoked")

    return app


def audit_command(settings_file: Path, action: str) -> None:
    """Record a completed command in the audit log of a machine's API. Call it as the service's user."""
    from collegium.common.machine.api.store import ApiStore

    ApiStore(settings_file).audit_command(action)


def _open_store(machine: "Machine", config: Path | None) -> "ApiStore":
    from collegium.common.machine.api.store import ApiStore
    from collegium.common.system.privileges import become_owner
    from collegium.common.system.settings_file import find_settings

    file = find_settings(machine, config)
    become_owner(file)
    return ApiStore(file.resolve(strict=True))
