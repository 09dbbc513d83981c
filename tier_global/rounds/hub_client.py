"""The parts of the hub's REST API that nodes and coordinators use: rounds, artifacts, messages."""

import logging
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx

from collegium.client import artifacts
from collegium.client.api import Client
from collegium.client.events import EventWatcher
from collegium.client.session import Session, parse_response
from collegium.common.http.deadline import deadline
from collegium.common.hub_errors import HubError, HubRejectedError
from contracts.api.enrolment import EnrolmentResponse
from contracts.api.lifecycle import DetailedWait
from contracts.api.nodes import SignatureCheckResponse
from contracts.api.rounds import AggregateChecksResponse, GrantResponse, RoundResponse, VoterMetric
from contracts.protocol.messages import (
    Approval,
    Enrolment,
    Opening,
    Revocation,
    Rotation,
)
from contracts.protocol.phase import Phase
from contracts.task import MAX_SPEC_BYTES
from tier_global.rounds.exchange import RoundMessage

NodeMessage = Approval | Revocation | Rotation
"""A signed message of a node that does not belong to a round."""
_TIMEOUT_S = 20.0
_UPLOAD_TIMEOUT_S = 120.0
"""Long, because the hub sends nothing while it verifies and stores a finished upload."""
_MIN_CACHE_BYTES_PER_S = 2e6

log = logging.getLogger("collegium.node")


class HttpStore:
    """``Store`` backed by the hub's artifact API.

    Args:
        url: The hub's URL.
        token: An API token or a round's grant.
        transport: A custom HTTP transport for the hub, such as one that trusts its private CA.
        cache_url: An HTTP cache to try first, without the token. It is dropped after one failure.
    """

    def __init__(
        self,
        url: str,
        token: str | None,
        transport: httpx.BaseTransport | None = None,
        *,
        cache_url: str | None = None,
    ) -> None:
        self._files = Session(url, token, timeout_s=_UPLOAD_TIMEOUT_S, transport=transport)
        self._cache = None if cache_url is None else Session(cache_url, None, timeout_s=_TIMEOUT_S)

    def download(self, digest: str, file: Path, max_bytes: int) -> None:
        """Download an artifact from the HTTP cache, if any, or else from the hub, and verify its digest.

        After one failure, the cache is not used again.

        Args:
            digest: The artifact's SHA-256.
            file: The destination, which appears only when it is complete.
            max_bytes: Larger artifacts are refused.

        Raises:
            HubError: The hub is unreachable, or the artifact is missing, too large or corrupt.
        """
        if self._cache is not None:
            try:
                with deadline(_TIMEOUT_S + max_bytes / _MIN_CACHE_BYTES_PER_S):
                    artifacts.download(self._cache, digest, file, max_bytes)
                return
            except HubError as error:
                log.warning("cannot download %s from the cache; falling back to the hub: %s", digest, error)
                self._cache = None
        artifacts.download(self._files, digest, file, max_bytes)

    def upload(self, digest: str, file: Path) -> None:
        """Upload a file to the hub under its digest."""
        artifacts.upload(self._files, digest, file)


class HttpHub(HttpStore):
    """Client of the hub's API. Every method may raise HubUnavailableError or HubRejectedError.

    Only file transfers are retried; callers decide how long to retry the rest.

    Args:
        url: The hub's URL.
        token: An API token, or None for unauthenticated calls.
        transport: A custom HTTP transport, such as one that trusts the hub's private CA.
    """

    def __init__(self, url: str, token: str | None, transport: httpx.BaseTransport | None = None) -> None:
        super().__init__(url, token, transport)
        self._api = Client(url, token, timeout_s=_TIMEOUT_S, max_attempts=1, transport=transport)

    def round(self, task: int, round_number: int) -> RoundResponse:
        """Fetch a round's current state as the hub has indexed it."""
        return parse_response(RoundResponse, self._api.get(f"/v1/tasks/{task}/rounds/{round_number}"))

    def watch_task(self, task: int) -> EventWatcher:
        """Return a watcher of a task's events, and of those of the whole chain, such as a reorganisation."""
        return EventWatcher(lambda: self._api, lambda event: event.task in (task, None))

    def spec_digest(self, task: int) -> str:
        """Fetch the digest of the task's spec."""
        return self._api.task(task).spec_digest

    def signers(self) -> Mapping[str, str]:
        """Fetch the address of each node's signing key from the hub, by node address."""
        return {node.node: node.signer for node in self._api.nodes()}

    def accepts(self, node: str, digest: str, signature: str) -> bool:
        """Have the hub check on chain whether a signature is the node's (including ERC-1271).

        Args:
            node: The node's address.
            digest: The signed 32-byte digest, as 0x-prefixed hex.
            signature: The signature, as 0x-prefixed hex.
        """
        body = {"digest": digest, "signature": signature}
        response = self._api.post(f"/v1/nodes/{node}/signature-checks", body)
        return parse_response(SignatureCheckResponse, response).is_accepted

    def spec_bytes(self, digest: str) -> bytes:
        """Download a task spec and verify it against its digest."""
        with TemporaryDirectory() as folder:
            self.download(digest, file := Path(folder, digest), MAX_SPEC_BYTES)
            return file.read_bytes()

    def download_validation(self, task: int, model: str, folder: Path) -> None:
        """Save a model's validation in its folder, or remove an earlier one if the hub has none."""
        self._api.download_validation(task, model, folder)

    def has_artifact(self, digest: str) -> bool:
        """Return whether the hub's store has the artifact, without downloading it."""
        try:
            self._api.send("HEAD", f"/v1/artifacts/{digest}")
        except HubRejectedError as refusal:
            if refusal.status != HTTPStatus.NOT_FOUND:
                raise
            return False
        return True

    def grant(self, task: int, round_number: int, node: str) -> str:
        """Obtain an access token for a round's artifacts, for a node that was selected for that round.

        Revokes the node's previous token.

        Args:
            task: The task's number.
            round_number: The round's number within the task.
            node: The node's address.
        """
        response = self._api.post(f"/v1/tasks/{task}/rounds/{round_number}/grants", {"node": node})
        return parse_response(GrantResponse, response).secret

    def report_absences(
        self, task: int, round_number: int, phase: Phase, notes: Sequence[DetailedWait]
    ) -> None:
        """Report why nodes have not submitted anything in a phase, replacing the previous report.

        Args:
            task: The task's number.
            round_number: The round's number within the task.
            phase: The phase that the report is about.
            notes: One entry for each absent node.
        """
        path = f"/v1/tasks/{task}/rounds/{round_number}/absences/{phase.label}"
        self._api.send("PUT", path, json={"items": [note.model_dump(mode="json") for note in notes]})

    def report_aggregate(
        self, task: int, round_number: int, inputs_digest: str, digest: str, metric: VoterMetric | None = None
    ) -> None:
        """Report the aggregate that the coordinator computed, for the hub to compare with the chain's.

        Args:
            task: The task's number.
            round_number: The round's number within the task.
            inputs_digest: The result of ``hash_aggregate_inputs``.
            digest: The aggregate's digest; zero if the proposals have no valid aggregate.
            metric: Its metric on the task's probe records, once voters have reported that.
        """
        body = {
            "inputs_digest": inputs_digest,
            "digest": digest,
            "voter_metric": metric and metric.model_dump(),
        }
        self._api.send("PUT", f"/v1/tasks/{task}/rounds/{round_number}/aggregate", json=body)

    def aggregate_checks(self, task: int) -> AggregateChecksResponse:
        """Return which of a task's final rounds are forged, or have no reported aggregate."""
        return parse_response(AggregateChecksResponse, self._api.get(f"/v1/tasks/{task}/aggregate-checks"))

    def submit(
        self,
        message: NodeMessage | RoundMessage,
        signature: str | None = None,
        opening: Opening | None = None,
    ) -> None:
        """Post a node's message, for the hub to relay to the chain.

        Args:
            message: The message.
            signature: The node's EIP-712 signature over it. Openings and reveals have none.
            opening: The digests behind a proposal's seal. The hub keeps them secret until the Opening phase.
        """
        body: dict[str, object] = {"message": message.model_dump(mode="json")}
        if signature is not None:
            body["signature"] = signature
        if opening is not None:
            body |= opening.model_dump(include={"adapter_digest", "report_digest"})
        if isinstance(message, Rotation):
            subject = f"nodes/{message.node}"
        elif isinstance(message, Approval | Revocation):
            subject = f"tasks/{message.task}"
        else:
            subject = f"tasks/{message.task}/rounds/{message.round}"
        self._api.send("POST", f"/v1/{subject}/{type(message).__name__.lower()}s", json=body)

    def enrol(self, invite: str, statement: Enrolment, signature: str) -> int:
        """Submit a network's enrolment and return its ID at the hub.

        Args:
            invite: The invite's secret.
            statement: The network's statement of its keys.
            signature: The signature over the statement.
        """
        body = {"invite": invite, "message": statement.model_dump(mode="json"), "signature": signature}
        return parse_response(EnrolmentResponse, self._api.post("/v1/enrolments", body)).id
