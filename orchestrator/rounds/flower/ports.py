"""What the hub asks of Flower."""

from typing import Literal, Protocol


class FlowerError(Exception):
    """Flower could not be asked, refused, or answered with something unusable."""


class FlowerRunNotFoundError(FlowerError):
    """Flower knows no such run: its SuperLink was started anew and kept nothing."""


RunStatus = Literal["pending", "running", "completed", "failed", "stopped"]


class FlowerRuns(Protocol):
    """The coordinator's runs: one Flower run is one round."""

    def submit(self, task: int, round_number: int) -> str:
        """Start the coordinator of a round; the run's id. Raises FlowerError."""

    def status(self, run_id: str) -> RunStatus:
        """Where a run stands. Raises FlowerError, FlowerRunNotFound."""
