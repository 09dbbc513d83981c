"""``collegium tokens …``: API tokens. A secret goes into a private file, never to a screen."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from collegium.cli.output import CommandGroup, CommandResult, list_result
from collegium.system.files import atomic_writer
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import translate_file_errors

if TYPE_CHECKING:
    from contracts.api.enrolment import InviteResponse
    from contracts.api.events import WebhookSecretResponse
    from contracts.api.identity import TokenResponse, TokenSecretResponse

app = CommandGroup(no_args_is_help=True, help="API tokens: make, list, replace and revoke them.")

_DAY_S = 86_400
OutOption = Annotated[Path, typer.Option("--out", help="The file that the secret is written to.")]
NumberOption = Annotated[int, typer.Option("--token", min=1, help="The token's number, as listed.")]


@app.result_command("create")
def create(
    name: Annotated[str, typer.Option(help="What it is for.")],
    role: Annotated[str, typer.Option(help="admin, operator, auditor or coordinator.")],
    out: OutOption,
    api: Hub,
    node: Annotated[str | None, typer.Option(help="The node of an operator.")] = None,
    operation: Annotated[
        list[str] | None, typer.Option(help="Narrow it to this operation; may be given several times.")
    ] = None,
    days: Annotated[int, typer.Option(min=1, max=366, help="How long it lasts.")] = 90,
) -> CommandResult:
    """Make a token; it cannot have more rights than the one that asks for it."""
    ttl_s = days * _DAY_S
    made = write_secret(
        lambda: api.create_token(name, role, ttl_s=ttl_s, node=node, operations=operation or None), out
    )
    return CommandResult(made, f"token {made['token']} ({name}, {role}) is in {out}")


@app.result_command("list")
def list_tokens(api: Hub) -> CommandResult:
    """List the tokens that were not revoked."""
    return list_result(api.tokens(), _format_token, "there are no tokens")


@app.result_command("rotate")
def rotate(
    out: OutOption,
    api: Hub,
    number: Annotated[
        int | None, typer.Option("--token", min=1, help="Its number; else the token that asks.")
    ] = None,
) -> CommandResult:
    """Give a token a new secret; the old one is worthless at once."""
    chosen = api.current_token().token if number is None else number
    made = write_secret(lambda: api.rotate_token(chosen), out)
    return CommandResult(made, f"the new secret of token {chosen} is in {out}")


@app.result_command("revoke")
def revoke(number: NumberOption, api: Hub) -> CommandResult:
    """Revoke a token and every credential derived from it."""
    api.revoke_token(number)
    return CommandResult(
        {"token": number}, f"token {number} is revoked, with every credential derived from it"
    )


def write_secret(
    make: "Callable[[], TokenSecretResponse | WebhookSecretResponse | InviteResponse]",
    out: Path,
    text: Callable[[str], str] = str,
) -> dict[str, Any]:
    """Have the hub make a secret, and put its ``text`` into a private file; the rest of the answer."""
    # The file is opened first: a secret that cannot be kept would be lost.
    with translate_file_errors(out):
        out.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with atomic_writer(out, is_private=True) as file:
            made = make()
            file.write((text(made.secret) + "\n").encode())
    return {**made.model_dump(mode="json", exclude={"secret"}), "file": str(out)}


def _format_token(token: "TokenResponse") -> str:
    from datetime import UTC, datetime

    ends = datetime.fromtimestamp(token.expires_unix_s, UTC).strftime("%Y-%m-%d %H:%M UTC")
    bound = f" of {token.node}" if token.node else ""
    narrowed = f", only {', '.join(token.operations)}" if token.operations else ""
    rights = f"{token.role}{bound}{narrowed}"
    return f"{token.token}  {token.name}: {rights}, until {ends}, by {token.issued_by}"
