"""``collegium hub status``: which of the hub's processes run, and what its API reports."""

from collections.abc import Iterator

import httpx

import collegium
from collegium.client.session import parse_json, parse_response
from collegium.common.cli.output import CommandError, CommandResult
from collegium.common.http.client import open_client
from contracts.api.health import ReadyResponse
from deploy.hub.components import Component, listen_addresses
from deploy.hub.doctor import is_worker_running
from deploy.hub.ports import is_port_in_use
from orchestrator.cli.client import open_hub
from orchestrator.cli.task import list_tasks
from orchestrator.settings import Settings

_TIMEOUT_S = 10.0


def report_status(settings: Settings) -> CommandResult:
    """Return the installed version, the state of each process, the hub's warnings and its tasks."""
    running = {each: is_port_in_use(address) for each, address in listen_addresses(settings).items()}
    running[Component.WORKER] = is_worker_running(settings)
    data: dict[str, object] = {"version": collegium.__version__, "running": running}
    lines = [f"Collegium {collegium.__version__}, at {settings.public_url or settings.local_url}"]
    lines += (f"{each}: {'running' if runs else 'not running'}" for each, runs in running.items())
    if running[Component.API]:
        ready = _fetch_readiness(settings)
        data |= ready.model_dump()
        lines += _format_readiness(ready)
        with open_hub() as api:
            tasks = list_tasks(api)
        data["tasks"] = tasks.data["items"]
        lines += tasks.text.splitlines()
    return CommandResult(data, "\n".join(lines))


def _fetch_readiness(settings: Settings) -> ReadyResponse:
    # Not with `Client`, which would drop the reasons in a 503 response.
    try:
        with open_client(settings.local_url, timeout_s=_TIMEOUT_S) as client:
            return parse_response(ReadyResponse, parse_json(client.get("/readyz")))
    except httpx.HTTPError as error:
        message = f"the API does not respond ({error}): run `collegium hub doctor`"
        raise CommandError(message, code="unreachable") from error


def _format_readiness(ready: ReadyResponse) -> Iterator[str]:
    yield from (f"not ready: {each}" for each in ready.not_ready)
    yield from (f"warning: {each}" for each in ready.warnings)
    if not ready.not_ready:
        yield "ready: the database responds, and the hub follows the chain"
