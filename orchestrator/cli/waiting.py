"""Waiting for an order, never without a deadline."""

from time import monotonic, sleep
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.output import Answer, CommandError, ExitCode, say

if TYPE_CHECKING:
    from collegium.client.api import Client
    from contracts.api.council import OrderResponse

_POLL_S = 0.25

WaitOption = Annotated[bool, typer.Option("--wait", help="Wait until the order is signed and executed.")]
TimeoutOption = Annotated[float, typer.Option("--timeout-s", help="How long --wait waits.")]


def _wait_s(wait: WaitOption = False, timeout_s: TimeoutOption = 600.0) -> float | None:
    return timeout_s if wait else None


Wait = Annotated[float | None, _wait_s]


def timed_out(what: str, timeout_s: float) -> CommandError:
    """What a command says that waited for too long."""
    message = f"{what} took more than {timeout_s:.0f} s"
    return CommandError(message, code="timed_out", exit_code=ExitCode.TIMED_OUT)


def order_line(answer: "OrderResponse") -> str:
    """Where an order stands, and what it does; digest and words are made here, not by the hub."""
    from contracts.sanitize import shown

    order = answer.file.order
    more = {
        "waiting": f", {len(answer.signed)} of {answer.threshold} signatures",
        "refused": f" by the chain ({shown(answer.error or '')})",
        "executed": f", task {answer.task}" if answer.task else "",
    }
    return f"{order.digest}  {answer.status}{more.get(answer.status, '')}: {order.sentences()[0]}"


def answer_of_order(api: "Client", order: "OrderResponse", wait_s: float | None) -> Answer:
    """A command's answer: the order as it is, or with ``wait_s`` once it is executed.

    Raises:
        CommandError: it is refused or expired (exit code 3), or not executed in time (4).
    """
    if order.status == "waiting":
        say(f"members sign it: collegium council approve {order.order} --key-file FILE")
    if wait_s is not None:
        deadline_s = monotonic() + wait_s
        while order.status in ("waiting", "sending"):
            if monotonic() >= deadline_s:
                raise timed_out(f"order {order.order}", wait_s)
            sleep(_POLL_S)
            order = api.order(order.order)
    if order.status in ("refused", "expired"):
        raise CommandError(order_line(order), code=order.status, exit_code=ExitCode.REFUSED)
    return Answer(order.model_dump(mode="json"), order_line(order))
