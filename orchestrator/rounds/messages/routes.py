"""REST endpoints that relay a round's signed messages to the chain."""

from functools import partial
from http import HTTPStatus

from fastapi import APIRouter, Response

from collegium.common.web.media_types import json_response
from contracts.api.ledger import IntentResponse
from orchestrator.chain.outbox.rules import build_intent_response
from orchestrator.chain.ports import (
    RelayAttestation,
    RelayCommit,
    RelayOpening,
    RelayProposal,
    RelayReveal,
    RoundMessageCall,
)
from orchestrator.rounds.messages.service import MessageService
from orchestrator.web.authorization import AuthenticatedRoute
from orchestrator.web.paths import RoundInPath, TaskInPath
from orchestrator.web.services import Services, ServicesDep

router = APIRouter(prefix="/v1/tasks/{task}/rounds", tags=["rounds"], route_class=AuthenticatedRoute)

_post_message = partial(router.post, status_code=HTTPStatus.ACCEPTED, response_model=IntentResponse)


@_post_message("/{round_number}/proposals")
def propose(
    task: TaskInPath, round_number: RoundInPath, call: RelayProposal, services: ServicesDep
) -> Response:
    """Relay a node's sealed proposal, a hash that commits it to its trained adapter, to the chain.

    The hub checks the adapter, and discloses its digest on chain once training ends.
    """
    return _relay(services, task, round_number, call)


@_post_message("/{round_number}/openings")
def open_proposal(
    task: TaskInPath, round_number: RoundInPath, call: RelayOpening, services: ServicesDep
) -> Response:
    """Relay the adapter and report digests behind a sealed (hashed) proposal to the chain.

    This is needed only if the hub cannot disclose them itself.
    """
    return _relay(services, task, round_number, call)


@_post_message("/{round_number}/commits")
def commit(task: TaskInPath, round_number: RoundInPath, call: RelayCommit, services: ServicesDep) -> Response:
    """Relay a voter's commitment, the hash of its scores, to the chain."""
    return _relay(services, task, round_number, call)


@_post_message("/{round_number}/reveals")
def reveal(task: TaskInPath, round_number: RoundInPath, call: RelayReveal, services: ServicesDep) -> Response:
    """Relay a voter's scores to the chain, after the voter has committed to their hash."""
    return _relay(services, task, round_number, call)


@_post_message("/{round_number}/attestations")
def attest(
    task: TaskInPath, round_number: RoundInPath, call: RelayAttestation, services: ServicesDep
) -> Response:
    """Relay a voter's signed digest and score of the round's aggregated adapter to the chain."""
    return _relay(services, task, round_number, call)


def _relay(services: Services, task: int, round_number: int, call: RoundMessageCall) -> Response:
    intent = build_intent_response(services[MessageService].relay(task, round_number, call))
    return json_response(intent, HTTPStatus.ACCEPTED)
