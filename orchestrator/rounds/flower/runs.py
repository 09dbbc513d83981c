"""``FlowerRuns`` implemented with the ``flwr`` command. Calls are slow, so poll sparingly."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from orchestrator.rounds.flower.command import TIMEOUT_S, run_flwr, summarize_output
from orchestrator.rounds.flower.ports import FlowerError, FlowerRunNotFoundError, RunStatus

_ENDED: dict[str, RunStatus] = {
    "finished:completed": "completed",
    "finished:failed": "failed",
    "finished:stopped": "stopped",
}
_ALIVE: dict[str, RunStatus] = {"pending": "pending", "starting": "pending", "running": "running"}
_NOT_FOUND = "Run ID not found"


@dataclass(frozen=True)
class FlowerCommandRuns:
    """Submits and polls Flower runs with the ``flwr`` command.

    Args:
        app_folder: The Flower app, which consists of only a ``pyproject.toml``.
        home: The value of ``FLWR_HOME``, which contains Flower's ``config.toml``.
        connection: The name of the SuperLink connection in that file.
        timeout_s: Timeout of each command.
    """

    app_folder: Path
    home: Path
    connection: str
    timeout_s: float = TIMEOUT_S

    def submit(self, task: int, round_number: int) -> str:
        """Start a round's coordinator as a Flower run and return its ID; raise FlowerError on failure."""
        run_config = f"task={task} round={round_number}"
        result = self._flwr("run", str(self.app_folder), self.connection, "--run-config", run_config)
        run_id = result.get("run-id")
        if not isinstance(run_id, str) or not run_id:
            raise FlowerError(f"flwr run returned no run-id: {summarize_output(json.dumps(result))}")
        return run_id

    def status(self, run_id: str) -> RunStatus:
        """Fetch the status of the Flower run that coordinates a round.

        Raises:
            FlowerRunNotFoundError: The Flower server does not know the run.
            FlowerError: The status could not be read.
        """
        try:
            result = self._flwr("list", self.connection, "--run-id", run_id)
        except FlowerError as error:
            if _NOT_FOUND in str(error):
                raise FlowerRunNotFoundError(f"the SuperLink does not know run {run_id}") from error
            raise
        match result.get("runs"):
            case [{"status": str(status)}]:
                known = _ENDED.get(status) or _ALIVE.get(status)
                if known is not None:
                    return known
        raise FlowerError(
            f"flwr list returned no status for run {run_id}: {summarize_output(json.dumps(result))}"
        )

    def _flwr(self, *arguments: str) -> dict[str, Any]:
        return run_flwr(self.home, self.timeout_s, *arguments)
