"""The orchestrator's REST API as nodes and coordinators use it: rounds, artifacts, signed messages."""

import logging
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Protocol

import httpx
from pydantic import BaseModel, ConfigDict

from collegium.client import artifacts
from collegium.client.api import Client
from collegium.client.errors import HubError, HubRejectedError
from collegium.client.session import Session, parse_response
from collegium.http.deadline import deadline
from contracts.api.enrolment import EnrolmentResponse
from contracts.api.nodes import SignatureCheckResponse
from contracts.api.rounds import GrantResponse, RoundResponse
from contracts.protocol.absence import AbsenceReason
from contracts.protocol.messages import (
    Address,
    Approval,
    Attestation,
    Commit,
    Enrolment,
    Opening,
    Proposal,
    Reveal,
    Revocation,
    Rotation,
    UnixSeconds,
)
from contracts.protocol.phase import Phase
from contracts.task import MAX_SPEC_BYTES
from tier_global.rounds.files import Store

NodeMessage = Approval | Revocation | Rotation
"""What a node says outside rounds."""
_TIMEOUT_S = 20.0
_UPLOAD_TIMEOUT_S = 120.0
"""The hub is silent while it checks a whole upload and hands it on to its store."""
_MIN_CACHE_BYTES_PER_S = 2e6

log = logging.getLogger("collegium.node")


class NodeAbsence(BaseModel):
    """What keeps a node from answering, and since when."""

    model_config = ConfigDict(frozen=True)

    node: Address
    reason: AbsenceReason
    since_unix_s: UnixSeconds


class Hub(Store, Protocol):
    """What the coordinator asks the orchestrator. Every method may raise HubUnavailableError or HubRejectedError."""

    def round(self, task: int, round_number: int) -> RoundResponse:
        """The round as it stands."""

    def spec_digest(self, task: int) -> str:
        """The digest of the task's spec."""

    def signers(self) -> Mapping[str, str]:
        """Signing key address by node address."""

    def accepts(self, node: str, digest: str, signature: str) -> bool:
        """Whether the chain would take a signature over a digest as the node's signing key's."""

    def has_artifact(self, digest: str) -> bool:
        """Whether the store has it."""

    def grant(self, task: int, round_number: int, node: str) -> str:
        """A token with which a drawn node moves the round's files; the node's last one ends."""

    def propose(self, proposal: Proposal, signature: str, opening: Opening) -> None:
        """Hand in a signed proposal; the hub keeps the opening, and sends it in its phase."""

    def open(self, opening: Opening) -> None:
        """Hand in the digests behind a seal."""

    def commit(self, commit: Commit, signature: str) -> None:
        """Hand in a signed commitment."""

    def reveal(self, reveal: Reveal) -> None:
        """Hand in the scores behind a commitment."""

    def attest(self, attestation: Attestation, signature: str) -> None:
        """Hand in a signed attestation."""

    def report_absences(
        self, task: int, round_number: int, phase: Phase, notes: Sequence[NodeAbsence]
    ) -> None:
        """Say what keeps those who have handed nothing in, in place of what was said before."""


class HttpStore:
    """The hub's artifacts. A cache is asked first, without the token, until it fails once."""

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
        if self._cache is not None:
            try:
                with deadline(_TIMEOUT_S + max_bytes / _MIN_CACHE_BYTES_PER_S):
                    artifacts.download(self._cache, digest, file, max_bytes)
                return
            except HubError as error:
                log.warning("the cache does not give %s, so the hub is asked: %s", digest, error)
                self._cache = None
        artifacts.download(self._files, digest, file, max_bytes)

    def upload(self, digest: str, file: Path) -> None:
        artifacts.upload(self._files, digest, file)


class HttpHub(HttpStore):
    """The orchestrator over HTTP. But for files it asks once: the caller knows for how long to try again."""

    def __init__(self, url: str, token: str | None, transport: httpx.BaseTransport | None = None) -> None:
        super().__init__(url, token, transport)
        self._api = Client(url, token, timeout_s=_TIMEOUT_S, max_attempts=1, transport=transport)

    def round(self, task: int, round_number: int) -> RoundResponse:
        return parse_response(RoundResponse, self._api.get(f"/v1/tasks/{task}/rounds/{round_number}"))

    def spec_digest(self, task: int) -> str:
        return self._api.task(task).spec_digest

    def signers(self) -> Mapping[str, str]:
        return {node.node: node.signer for node in self._api.nodes()}

    def accepts(self, node: str, digest: str, signature: str) -> bool:
        body = {"digest": digest, "signature": signature}
        response = self._api.post(f"/v1/nodes/{node}/signature-checks", body)
        return parse_response(SignatureCheckResponse, response).is_accepted

    def spec_bytes(self, digest: str) -> bytes:
        """A task's spec, checked against its digest."""
        with TemporaryDirectory() as folder:
            self.download(digest, file := Path(folder, digest), MAX_SPEC_BYTES)
            return file.read_bytes()

    def has_artifact(self, digest: str) -> bool:
        try:
            self._api.send("HEAD", f"/v1/artifacts/{digest}")
        except HubRejectedError as refusal:
            if refusal.status != HTTPStatus.NOT_FOUND:
                raise
            return False
        return True

    def grant(self, task: int, round_number: int, node: str) -> str:
        response = self._api.post(f"/v1/tasks/{task}/rounds/{round_number}/grants", {"node": node})
        return parse_response(GrantResponse, response).secret

    def propose(self, proposal: Proposal, signature: str, opening: Opening) -> None:
        self._submit_round_message(
            "proposals",
            proposal,
            signature=signature,
            adapter_digest=opening.adapter_digest,
            report_digest=opening.report_digest,
        )

    def open(self, opening: Opening) -> None:
        self._submit_round_message("openings", opening)

    def commit(self, commit: Commit, signature: str) -> None:
        self._submit_round_message("commits", commit, signature=signature)

    def reveal(self, reveal: Reveal) -> None:
        self._submit_round_message("reveals", reveal)

    def attest(self, attestation: Attestation, signature: str) -> None:
        self._submit_round_message("attestations", attestation, signature=signature)

    def report_absences(
        self, task: int, round_number: int, phase: Phase, notes: Sequence[NodeAbsence]
    ) -> None:
        path = f"/v1/tasks/{task}/rounds/{round_number}/absences/{phase.label}"
        self._api.send("PUT", path, json={"items": [note.model_dump(mode="json") for note in notes]})

    def submit(self, message: NodeMessage, signature: str) -> None:
        """Hand in a signed message that belongs to no round."""
        body = {"message": message.model_dump(mode="json"), "signature": signature}
        if isinstance(message, Approval | Revocation):
            path = f"/v1/tasks/{message.task}/{type(message).__name__.lower()}s"
        else:
            path = f"/v1/nodes/{message.node}/{type(message).__name__.lower()}s"
        self._api.send("POST", path, json=body)

    def enrol(self, invite: str, statement: Enrolment, signature: str) -> int:
        """Hand in a network's statement about its keys; the enrolment's number at the hub."""
        body = {"invite": invite, "message": statement.model_dump(mode="json"), "signature": signature}
        return parse_response(EnrolmentResponse, self._api.post("/v1/enrolments", body)).id

    def _submit_round_message(
        self, kind: str, message: Proposal | Opening | Commit | Reveal | Attestation, **extra: str
    ) -> None:
        body = {"message": message.model_dump(mode="json"), **extra}
        self._api.send("POST", f"/v1/tasks/{message.task}/rounds/{message.round}/{kind}", json=body)
