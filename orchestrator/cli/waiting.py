"""The `--wait` option: polling a governance action until it is executed."""

from time import monotonic, sleep
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError, CommandResult, print_status

if TYPE_CHECKING:
    from collegium.client.api import Client
    from contracts.api.council import GovernanceActionResponse

_POLL_INTERVAL_S = 0.25

WaitOption = Annotated[bool, typer.Option("--wait", help="Wait until the action is signed and executed.")]
TimeoutOption = Annotated[float, typer.Option("--timeout-s", help="Timeout of --wait, in seconds.")]


def _wait_s(wait: WaitOption = False, timeout_s: TimeoutOption = 600.0) -> float | None:
    return timeout_s if wait else None


WaitSecondsOption = Annotated[float | None, _wait_s]


def timeout_error(what: str, timeout_s: float) -> CommandError:
    """Return the error (exit code 4) for a command that waited `timeout_s` for `what`."""
    message = f"timed out after {timeout_s:.0f} s waiting for {what}"
    return CommandError(message, code="timed_out", exit_code=ExitCode.TIMED_OUT)


def action_line(response: "GovernanceActionResponse") -> str:
    """Format a governance action's digest, status and effect as one line.

    The digest and the description are computed locally from the signed fields, not taken from the hub.
    """
    from contracts.sanitize import sanitize_excerpt

    action = response.file.action
    details = {
        "waiting": f", {len(response.signed)} of {response.threshold} signatures",
        "refused": f" by the chain ({sanitize_excerpt(response.error or '')})",
        "executed": f", task {response.task}" if response.task else "",
    }
    return f"{action.digest}  {response.status}{details.get(response.status, '')}: {action.describe()[0]}"


def action_result(api: "Client", action: "GovernanceActionResponse", wait_s: float | None) -> CommandResult:
    """Return a governance action as a command's result, optionally after waiting for its execution.

    If the action still needs signatures, prints the command with which council members can sign it.

    Args:
        api: The client used for polling.
        action: The action's current state.
        wait_s: How long to wait for execution; None to return at once.

    Raises:
        CommandError: The action was refused or has expired (exit code 3), or the wait timed out (4).
    """
    if action.status == "waiting":
        print_status(
            f"council members can sign it with: collegium council sign {action.action} --key-file FILE"
        )
    if wait_s is not None:
        deadline_s = monotonic() + wait_s
        while action.status in ("waiting", "sending"):
            if monotonic() >= deadline_s:
                raise timeout_error(f"action {action.action}", wait_s)
            sleep(_POLL_INTERVAL_S)
            action = api.action(action.action)
    if action.status in ("refused", "expired"):
        raise CommandError(action_line(action), code=action.status, exit_code=ExitCode.REFUSED)
    return CommandResult(action.model_dump(mode="json"), action_line(action))
