"""The hub's interface to Flower."""

from typing import Literal, Protocol


class FlowerError(Exception):
    """A call to Flower's SuperLink failed, timed out or returned an unusable response."""


class FlowerRunNotFoundError(FlowerError):
    """The SuperLink does not know the run, typically because it was restarted."""


RunStatus = Literal["pending", "running", "completed", "failed", "stopped"]


class FlowerRuns(Protocol):
    """Submission and status of Flower runs. Each run coordinates one round."""

    def submit(self, task: int, round_number: int) -> str:
        """Start a round's coordinator as a Flower run and return its ID; raise FlowerError on failure."""

    def status(self, run_id: str) -> RunStatus:
        """Fetch the status of the Flower run that coordinates a round.

        Raises:
            FlowerRunNotFoundError: The Flower server does not know the run.
            FlowerError: The status could not be read.
        """
