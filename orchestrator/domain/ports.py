"""What the services need from outside the hub. Each port has a real implementation, and a double in tests."""

from collections.abc import Mapping
from typing import Literal, Protocol

from orchestrator.domain.chain import Call, TransactionLane
from orchestrator.domain.signatures import SignatureClaim


class Clock(Protocol):
    """Wall-clock time."""

    def now_unix_s(self) -> int:
        """Seconds since 1970, UTC."""


# Flower


class FlowerError(Exception):
    """Flower could not be asked, refused, or answered with something unusable."""


class FlowerRunNotFound(FlowerError):
    """Flower knows no such run: its SuperLink was started anew and kept nothing."""


RunStatus = Literal["pending", "running", "completed", "failed", "stopped"]


class FlowerRuns(Protocol):
    """The conductor's runs: one Flower run is one round."""

    def submit(self, task: int, round_number: int) -> str:
        """Start the conductor of a round; the run's id. Raises FlowerError."""

    def status(self, run_id: str) -> RunStatus:
        """Where a run stands. Raises FlowerError, FlowerRunNotFound."""


# Receivers of webhooks


class WebhookFailed(Exception):
    """A receiver did not answer; the message says why."""


class WebhookReceivers(Protocol):
    """Whoever is told of what happens."""

    def check(self, url: str) -> None:
        """Whether a webhook may go there. Raises WebhookRefused."""

    def post(self, url: str, body: bytes, headers: Mapping[str, str]) -> int:
        """The status of the receiver's answer, whatever it is.

        Raises:
            WebhookRefused: it may not go there (any more).
            WebhookFailed: there was no answer, or not in time.
        """


# The chain


class Lanes(Protocol):
    """The control plane's sending accounts."""

    def for_call(self, call: Call) -> TransactionLane:
        """The account that sends such a call."""


class ContractSigners(Protocol):
    """Accounts with code, which say themselves what they have signed (ERC-1271)."""

    def have_signed(self, claim: SignatureClaim) -> bool:
        """Whether the chain would take the signature as the account's now: by its key, or its contract.

        Raises:
            ChainError: the chain does not answer.
        """
