"""`collegium admin tokens`: manage API tokens. Secrets are written to private files and never printed."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from collegium.cli.lifetime import lifetime_option, parse_lifetime_s
from collegium.cli.output import CommandGroup, CommandResult, bad_input, list_result
from collegium.cli.profile import TOKEN_FILE, write_profile
from collegium.system.files import atomic_writer
from orchestrator.cli.client import Hub, load_local_settings
from orchestrator.cli.inputs import read_file, translate_file_errors

if TYPE_CHECKING:
    from contracts.api.enrolment import InviteResponse
    from contracts.api.events import WebhookSecretResponse
    from contracts.api.identity import TokenResponse, TokenSecretResponse

app = CommandGroup(name="tokens", help="Create, list, rotate and revoke API tokens.")


OutOption = Annotated[Path, typer.Option("--out", help="File to write the secret to.")]
NumberOption = Annotated[int, typer.Option("--token", min=1, help="The token ID, as `list` shows it.")]


@app.result_command("create")
def create(
    name: Annotated[str, typer.Option(help="A name that says what the token is for.")],
    role: Annotated[str, typer.Option(help="admin, operator, auditor or coordinator.")],
    out: OutOption,
    api: Hub,
    node: Annotated[str | None, typer.Option(help="For the operator role: the node's address.")] = None,
    operation: Annotated[
        list[str] | None, typer.Option(help="Restrict the token to this API operation. Repeatable.")
    ] = None,
    expires_in: Annotated[str, lifetime_option("the token")] = "90d",
    read_only: Annotated[
        bool, typer.Option("--read-only", help="Allow only operations that change nothing.")
    ] = False,
    as_profile: Annotated[
        bool, typer.Option("--as-profile", help="Make --out a folder for `collegium --profile` (on the hub).")
    ] = False,
) -> CommandResult:
    """Create an API token. It cannot have more permissions than the token that creates it."""
    ttl_s = parse_lifetime_s(expires_in, "366d")
    if as_profile:
        _write_hub_profile(out)
        out /= TOKEN_FILE
    created = write_secret(
        lambda: api.create_token(
            name, role, ttl_s=ttl_s, node=node, operations=operation or None, read_only=read_only
        ),
        out,
    )
    return CommandResult(created, f"wrote token {created['token']} ({name}, {role}) to {out}")


@app.result_command("list")
def list_tokens(api: Hub) -> CommandResult:
    """List the tokens that have not been revoked."""
    return list_result(api.tokens(), _format_token, "no tokens found")


@app.result_command("rotate")
def rotate(
    out: OutOption,
    api: Hub,
    number: Annotated[
        int | None, typer.Option("--token", min=1, help="The token ID. Default: the token in use.")
    ] = None,
) -> CommandResult:
    """Replace a token's secret. The old secret stops working immediately."""
    token_id = api.current_token().token if number is None else number
    created = write_secret(lambda: api.rotate_token(token_id), out)
    return CommandResult(created, f"wrote the new secret of token {token_id} to {out}")


@app.result_command("revoke")
def revoke(number: NumberOption, api: Hub) -> CommandResult:
    """Revoke a token and every credential derived from it."""
    api.revoke_token(number)
    return CommandResult({"token": number}, f"revoked token {number} and every credential derived from it")


def write_secret(
    create_secret: "Callable[[], TokenSecretResponse | WebhookSecretResponse | InviteResponse]",
    out: Path,
    format_secret: Callable[[str], str] = str,
) -> dict[str, Any]:
    """Have the hub create a secret, and write it to a file that only its owner can read.

    Args:
        create_secret: Sends the API request that returns the secret.
        out: The file to write.
        format_secret: Converts the secret into the file's content.

    Returns:
        The response without the secret, plus the path under `file`.
    """
    # Open the file first: the hub returns the secret only once, so a failed write would lose it.
    with translate_file_errors(out):
        out.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with atomic_writer(out, is_private=True) as file:
            created = create_secret()
            file.write((format_secret(created.secret) + "\n").encode())
    return {**created.model_dump(mode="json", exclude={"secret"}), "file": str(out)}


def _write_hub_profile(folder: Path) -> None:
    if (hub := load_local_settings()) is None or hub.public_url is None:
        raise bad_input("--as-profile needs the hub's hub.toml, with public_url set", "no_hub")
    with translate_file_errors(folder):
        write_profile(
            folder,
            hub.public_url,
            read_file(hub.deployment_file),
            read_file(hub.ca_file) if hub.ca_file else None,
        )


def _format_token(token: "TokenResponse") -> str:
    from datetime import UTC, datetime

    expires = datetime.fromtimestamp(token.expires_unix_s, UTC).strftime("%Y-%m-%d %H:%M UTC")
    node = f" of {token.node}" if token.node else ""
    scope = f", only {', '.join(token.operations)}" if token.operations else ""
    rights = f"{token.role}{node}{scope}"
    return f"{token.token}  {token.name}: {rights}, expires {expires}, issued by {token.issued_by}"
