"""The orchestrator's REST API as nodes and conductors use it: rounds, artifacts, signed messages."""

from collections.abc import Mapping, Sequence
from typing import Protocol, TypeVar
from urllib.parse import quote

import httpx
from pydantic import BaseModel, ConfigDict, ValidationError

from contracts.absence import AbsenceReason
from contracts.api.base import ListPage
from contracts.api.enrolment import EnrolmentAnswer
from contracts.api.nodes import NodeAnswer, SignatureCheckAnswer
from contracts.api.rounds import RoundAnswer
from contracts.api.tasks import TaskAnswer
from contracts.digests import sha256_digest
from contracts.hostile_text import first_fault, shown
from contracts.messages import (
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
from contracts.phase import Phase
from tier_global.errors import HubRefused, HubUnavailable

NodeMessage = Approval | Revocation | Rotation
"""What a node says outside rounds."""
_TIMEOUT_S = 20.0
_TRY_AGAIN = (408, 425, 429)
"""What a busy hub, or a proxy before it, refuses now and not for ever: too slow, too early, too often."""
MAX_ARTIFACT_BYTES = 1 << 30


class AbsenceNote(BaseModel):
    """What keeps a node from answering, and since when."""

    model_config = ConfigDict(frozen=True)

    node: Address
    reason: AbsenceReason
    since_unix_s: UnixSeconds


_Model = TypeVar("_Model", bound=BaseModel)


class Hub(Protocol):
    """What the conductor asks the orchestrator. Every method may raise HubUnavailable or HubRefused."""

    def round(self, task: int, round_number: int) -> RoundAnswer:
        """The round as it stands."""

    def spec_digest(self, task: int) -> str:
        """The digest of the task's spec."""

    def signers(self) -> Mapping[str, str]:
        """Signing key address by node address."""

    def accepts(self, node: str, digest: str, signature: str) -> bool:
        """Whether the chain would take a signature over a digest as the node's signing key's."""

    def artifact(self, digest: str) -> bytes:
        """The artifact with this digest; its bytes are checked."""

    def store_artifact(self, data: bytes) -> str:
        """Store an artifact; returns its digest."""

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

    def note_absences(self, task: int, round_number: int, phase: Phase, notes: Sequence[AbsenceNote]) -> None:
        """Say what keeps those who have handed nothing in, in place of what was said before."""


class HttpHub:
    """The orchestrator over HTTP."""

    def __init__(self, url: str, token: str | None, transport: httpx.BaseTransport | None = None) -> None:
        self._client = httpx.Client(
            base_url=url,
            timeout=_TIMEOUT_S,
            headers={} if token is None else {"Authorization": f"Bearer {token}"},
            follow_redirects=False,
            transport=transport,
        )

    def round(self, task: int, round_number: int) -> RoundAnswer:
        return _parsed(RoundAnswer, self._request("GET", f"/v1/tasks/{task}/rounds/{round_number}"))

    def spec_digest(self, task: int) -> str:
        return _parsed(TaskAnswer, self._request("GET", f"/v1/tasks/{task}")).spec_digest

    def signers(self) -> Mapping[str, str]:
        signers: dict[str, str] = {}
        path: str | None = "/v1/nodes"
        while path is not None:
            page = _parsed(ListPage[NodeAnswer], self._request("GET", path))
            signers |= {node.node: node.signer for node in page.items}
            path = None if page.next_cursor is None else f"/v1/nodes?cursor={quote(page.next_cursor)}"
        return signers

    def accepts(self, node: str, digest: str, signature: str) -> bool:
        body = {"digest": digest, "signature": signature}
        answer = self._request("POST", f"/v1/nodes/{node}/signature-checks", json=body)
        return _parsed(SignatureCheckAnswer, answer).is_accepted

    def artifact(self, digest: str) -> bytes:
        received = bytearray()
        try:
            with self._client.stream("GET", f"/v1/artifacts/{digest}") as response:
                if response.is_error:
                    response.read()
                    _raise_for(response)
                for chunk in response.iter_bytes():
                    received += chunk
                    if len(received) > MAX_ARTIFACT_BYTES:
                        raise HubRefused(
                            413, "artifact_too_large", f"{digest} is larger than an adapter can be"
                        )
        except httpx.HTTPError as error:
            raise HubUnavailable(f"artifact {digest} cannot be fetched: {error}") from error
        data = bytes(received)
        if sha256_digest(data) != digest:
            raise HubRefused(502, "digest_mismatch", f"it gave other bytes than those of {digest}")
        return data

    def store_artifact(self, data: bytes) -> str:
        digest = sha256_digest(data)
        self._request("PUT", f"/v1/artifacts/{digest}", content=data)
        return digest

    def propose(self, proposal: Proposal, signature: str, opening: Opening) -> None:
        self._hand_in(
            "proposals",
            proposal,
            signature=signature,
            adapter_digest=opening.adapter_digest,
            report_digest=opening.report_digest,
        )

    def open(self, opening: Opening) -> None:
        self._hand_in("openings", opening)

    def commit(self, commit: Commit, signature: str) -> None:
        self._hand_in("commits", commit, signature=signature)

    def reveal(self, reveal: Reveal) -> None:
        self._hand_in("reveals", reveal)

    def attest(self, attestation: Attestation, signature: str) -> None:
        self._hand_in("attestations", attestation, signature=signature)

    def note_absences(self, task: int, round_number: int, phase: Phase, notes: Sequence[AbsenceNote]) -> None:
        path = f"/v1/tasks/{task}/rounds/{round_number}/absences/{phase.label}"
        self._request("PUT", path, json={"items": [note.model_dump(mode="json") for note in notes]})

    def hand_in(self, message: NodeMessage, signature: str) -> None:
        """Hand in a signed message that belongs to no round."""
        body = {"message": message.model_dump(mode="json"), "signature": signature}
        if isinstance(message, Approval | Revocation):
            path = f"/v1/tasks/{message.task}/{type(message).__name__.lower()}s"
        else:
            path = f"/v1/nodes/{message.node}/{type(message).__name__.lower()}s"
        self._request("POST", path, json=body)

    def enrol(self, invite: str, statement: Enrolment, signature: str) -> int:
        """Hand in a network's statement about its keys; the enrolment's number at the hub."""
        body = {"invite": invite, "message": statement.model_dump(mode="json"), "signature": signature}
        return _parsed(EnrolmentAnswer, self._request("POST", "/v1/enrolments", json=body)).id

    def _hand_in(
        self, kind: str, message: Proposal | Opening | Commit | Reveal | Attestation, **beside: str
    ) -> None:
        body = {"message": message.model_dump(mode="json"), **beside}
        self._request("POST", f"/v1/tasks/{message.task}/rounds/{message.round}/{kind}", json=body)

    def _request(
        self, method: str, path: str, *, json: object | None = None, content: bytes | None = None
    ) -> httpx.Response:
        try:
            response = self._client.request(method, path, json=json, content=content)
        except httpx.HTTPError as error:
            raise HubUnavailable(f"{method} {path} failed: {error}") from error
        if not response.is_success:
            _raise_for(response)
        return response


def _raise_for(response: httpx.Response) -> None:
    try:
        problem = response.json()
        code, detail = str(problem.get("code", "")), str(problem.get("detail", ""))
    except (ValueError, AttributeError):
        code, detail = "", response.text
    if response.status_code >= 500 or response.status_code in _TRY_AGAIN:
        why = f": {detail[:500]}" if code else ""
        raise HubUnavailable(f"the orchestrator answers {response.status_code}{why}")
    raise HubRefused(response.status_code, shown(code), shown(detail))


def _parsed(model: type[_Model], response: httpx.Response) -> _Model:
    try:
        return model.model_validate_json(response.content)
    except ValidationError as error:
        raise HubUnavailable(f"the orchestrator's answer cannot be read: {first_fault(error)}") from error
