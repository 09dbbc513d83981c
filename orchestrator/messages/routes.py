"""The nodes' messages of a round, to be relayed."""

from functools import partial
from http import HTTPStatus

from fastapi import APIRouter, Response

from contracts.api.ledger import IntentAnswer
from contracts.digests import Digest
from contracts.messages import Attestation, Commit, Opening, Proposal, Reveal, Signature
from orchestrator.chain import ports as chain
from orchestrator.messages.service import MessageService
from orchestrator.outbox.rules import intent_view
from orchestrator.web.access import Caller, TokenFirst
from orchestrator.web.bodies import Body
from orchestrator.web.media_types import json_answer
from orchestrator.web.paths import RoundInPath, TaskInPath
from orchestrator.web.services import Services, ServicesOfApp

router = APIRouter(prefix="/v1/tasks/{task}/rounds", tags=["rounds"], route_class=TokenFirst)

_post_message = partial(router.post, status_code=HTTPStatus.ACCEPTED, response_model=IntentAnswer)


class ProposalRequest(Body):
    """A signed seal and the digests behind it; adapter and report are stored already."""

    message: Proposal
    signature: Signature
    adapter_digest: Digest
    report_digest: Digest


class OpeningRequest(Body):
    """The digests behind a seal, which is their proof."""

    message: Opening


class CommitRequest(Body):
    """A signed commitment."""

    message: Commit
    signature: Signature


class RevealRequest(Body):
    """Revealed scores; the commitment is their proof."""

    message: Reveal


class AttestationRequest(Body):
    """A signed attestation."""

    message: Attestation
    signature: Signature


@_post_message("/{round_number}/proposals", operation_id="propose")
def propose(
    task: TaskInPath, round_number: RoundInPath, request: ProposalRequest, services: ServicesOfApp, _: Caller
) -> Response:
    """Relay a seal. The hub checks the adapter, keeps the digests secret, and opens them after Training."""
    return _relay(services, task, round_number, chain.RelayProposal(**dict(request)))


@_post_message("/{round_number}/openings", operation_id="open_proposal")
def open_proposal(
    task: TaskInPath, round_number: RoundInPath, request: OpeningRequest, services: ServicesOfApp, _: Caller
) -> Response:
    """Relay the opening of a seal whose digests the hub does not hold."""
    return _relay(services, task, round_number, chain.RelayOpening(**dict(request)))


@_post_message("/{round_number}/commits", operation_id="commit")
def commit(
    task: TaskInPath, round_number: RoundInPath, request: CommitRequest, services: ServicesOfApp, _: Caller
) -> Response:
    """Relay a voter's commitment."""
    return _relay(services, task, round_number, chain.RelayCommit(**dict(request)))


@_post_message("/{round_number}/reveals", operation_id="reveal")
def reveal(
    task: TaskInPath, round_number: RoundInPath, request: RevealRequest, services: ServicesOfApp, _: Caller
) -> Response:
    """Relay a voter's revealed scores."""
    return _relay(services, task, round_number, chain.RelayReveal(**dict(request)))


@_post_message("/{round_number}/attestations", operation_id="attest")
def attest(
    task: TaskInPath,
    round_number: RoundInPath,
    request: AttestationRequest,
    services: ServicesOfApp,
    _: Caller,
) -> Response:
    """Relay a voter's attestation of the aggregate."""
    return _relay(services, task, round_number, chain.RelayAttestation(**dict(request)))


def _relay(services: Services, task: int, round_number: int, call: chain.RoundMessageCall) -> Response:
    intent = intent_view(services[MessageService].relay(task, round_number, call))
    return json_answer(intent, HTTPStatus.ACCEPTED)
