"""Rounds: their state, and the nodes' messages to relay."""

from http import HTTPStatus
from typing import Annotated, Self

from fastapi import APIRouter, Path, Response
from pydantic import Field, field_validator, model_validator

from contracts.absence import AbsenceReason
from contracts.api.absences import AbsenceAnswer, AbsenceList, WorkingPhase
from contracts.api.base import Integer, ListPage, Name, Whole
from contracts.api.ledger import IntentAnswer
from contracts.api.models import EvaluationAnswer, ReportAnswer
from contracts.api.rounds import ProposalAnswer, RoundAnswer, VoteAnswer
from contracts.digests import Digest
from contracts.messages import Address, Attestation, Commit, Proposal, Reveal, Signature
from contracts.phase import Phase
from orchestrator.api.access import Caller, ServicesOfApp, TokenFirst
from orchestrator.api.bodies import Body, Float
from orchestrator.api.media_types import json_answer
from orchestrator.api.paging import Listing, PagingOfRequest
from orchestrator.api.routers.paths import RoundInPath, RoundOrBaseInPath, TaskInPath
from orchestrator.domain.absences import Absence, AbsenceNote
from orchestrator.domain.chain import (
    RelayAttestation,
    RelayCommit,
    RelayProposal,
    RelayReveal,
    RoundMessageCall,
)
from orchestrator.domain.pages import Page
from orchestrator.domain.records import EvaluationRecord
from orchestrator.services.bundle import Services
from orchestrator.services.queries import intent_view

router = APIRouter(prefix="/v1/tasks/{task}/rounds", tags=["rounds"], route_class=TokenFirst)

_MOST_DRAWN = 256


class ProposalRequest(Body):
    """A signed proposal; its adapter and report are stored already."""

    message: Proposal
    signature: Signature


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


class AbsenceNoteBody(Body):
    """What kept a node, and since when."""

    node: Address
    reason: AbsenceReason
    since_unix_s: Whole

    def to_note(self) -> AbsenceNote:
        """The note of the domain."""
        return AbsenceNote(self.node, self.reason, self.since_unix_s)


class AbsenceNotes(Body):
    """All notes of a phase, one for a node."""

    items: Annotated[tuple[AbsenceNoteBody, ...], Field(max_length=_MOST_DRAWN)]

    @field_validator("items")
    @classmethod
    def _one_for_a_node(cls, items: tuple[AbsenceNoteBody, ...]) -> tuple[AbsenceNoteBody, ...]:
        if len({note.node for note in items}) < len(items):
            raise ValueError("two notes are about the same node")
        return items


class EvaluationRequest(Body):
    """How an adapter did on a test set; the interval is the 95 % one of the accuracy."""

    name: Name
    digest: Digest
    records: Annotated[Integer, Field(ge=1, lt=1 << 63)]
    correct: Whole
    accuracy: Annotated[Float, Field(ge=0, le=1)]
    interval_low: Annotated[Float, Field(ge=0, le=1)]
    interval_high: Annotated[Float, Field(ge=0, le=1)]
    loss_nats: Float

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        if self.correct > self.records:
            raise ValueError("more correct answers than records")
        if not self.interval_low <= self.accuracy <= self.interval_high:
            raise ValueError("the interval does not hold the accuracy")
        return self

    def to_record(self, task: int, round_number: int) -> EvaluationRecord:
        """As a record of a round."""
        return EvaluationRecord(task=task, round=round_number, **self.model_dump())


@router.get("", operation_id="list_rounds")
def list_rounds(
    task: TaskInPath, services: ServicesOfApp, _: Caller, paging: PagingOfRequest
) -> ListPage[RoundAnswer]:
    """A task's rounds, by number."""
    listing = Listing(f"rounds of {task}", (int,))
    return listing.answer(services.listings.rounds(task, paging.after(listing), paging.limit))


@router.get("/{round_number}", operation_id="get_round", response_model=RoundAnswer)
def get_round(task: TaskInPath, round_number: RoundInPath, services: ServicesOfApp, _: Caller) -> Response:
    """One round."""
    return json_answer(services.queries.round(task, round_number), HTTPStatus.OK)


@router.get("/{round_number}/proposals", operation_id="list_proposals")
def list_proposals(
    task: TaskInPath, round_number: RoundInPath, services: ServicesOfApp, _: Caller, paging: PagingOfRequest
) -> ListPage[ProposalAnswer]:
    """A round's proposals, by node."""
    listing = Listing(f"proposals of {task}/{round_number}", (str,))
    found = services.queries.round(task, round_number).proposals
    page = Page.within(found, paging.after(listing), paging.limit, lambda proposal: (proposal.node.lower(),))
    return listing.answer(page)


@router.get("/{round_number}/votes", operation_id="list_votes")
def list_votes(
    task: TaskInPath, round_number: RoundInPath, services: ServicesOfApp, _: Caller, paging: PagingOfRequest
) -> ListPage[VoteAnswer]:
    """The drawn voters' votes, in the order of the draw."""
    listing = Listing(f"votes of {task}/{round_number}", (int,))
    drawn = enumerate(services.queries.round(task, round_number).votes)
    page = Page.within(drawn, paging.after(listing), paging.limit, lambda placed: (placed[0],))
    return listing.answer(page.shown_as(lambda placed: placed[1]))


@router.get("/{round_number}/reports", operation_id="list_reports")
def list_reports(
    task: TaskInPath, round_number: RoundInPath, services: ServicesOfApp, _: Caller, paging: PagingOfRequest
) -> ListPage[ReportAnswer]:
    """What the networks say of their proposals, by node; nothing before the proposal phase is over."""
    listing = Listing(f"reports of {task}/{round_number}", (str,))
    found = services.reports.of_round(task, round_number)
    page = Page.within(found, paging.after(listing), paging.limit, lambda report: (report.node.lower(),))
    return listing.answer(page)


@router.post(
    "/{round_number}/proposals",
    operation_id="propose",
    status_code=HTTPStatus.ACCEPTED,
    response_model=IntentAnswer,
)
def propose(
    task: TaskInPath,
    round_number: RoundInPath,
    request: ProposalRequest,
    services: ServicesOfApp,
    _: Caller,
) -> Response:
    """Relay a proposal; its adapter is checked against the task's manifest."""
    return _relay(services, task, round_number, RelayProposal(request.message, request.signature))


@router.post(
    "/{round_number}/commits",
    operation_id="commit",
    status_code=HTTPStatus.ACCEPTED,
    response_model=IntentAnswer,
)
def commit(
    task: TaskInPath,
    round_number: RoundInPath,
    request: CommitRequest,
    services: ServicesOfApp,
    _: Caller,
) -> Response:
    """Relay a voter's commitment."""
    return _relay(services, task, round_number, RelayCommit(request.message, request.signature))


@router.post(
    "/{round_number}/reveals",
    operation_id="reveal",
    status_code=HTTPStatus.ACCEPTED,
    response_model=IntentAnswer,
)
def reveal(
    task: TaskInPath,
    round_number: RoundInPath,
    request: RevealRequest,
    services: ServicesOfApp,
    _: Caller,
) -> Response:
    """Relay a voter's revealed scores."""
    return _relay(services, task, round_number, RelayReveal(request.message))


@router.post(
    "/{round_number}/attestations",
    operation_id="attest",
    status_code=HTTPStatus.ACCEPTED,
    response_model=IntentAnswer,
)
def attest(
    task: TaskInPath,
    round_number: RoundInPath,
    request: AttestationRequest,
    services: ServicesOfApp,
    _: Caller,
) -> Response:
    """Relay a voter's attestation of the aggregate."""
    return _relay(services, task, round_number, RelayAttestation(request.message, request.signature))


@router.get("/{round_number}/absences", operation_id="list_absences")
def list_absences(
    task: TaskInPath, round_number: RoundInPath, services: ServicesOfApp, _: Caller
) -> AbsenceList:
    """Who did not hand in what a phase asked of it, or cannot at the moment, and why; by phase."""
    return _absence_list(services.absences.of_round(task, round_number))


@router.put("/{round_number}/absences/{phase}", operation_id="note_absences")
def note_absences(
    task: TaskInPath,
    round_number: RoundInPath,
    phase: Annotated[WorkingPhase, Path(description="the phase in which they have not answered")],
    request: AbsenceNotes,
    services: ServicesOfApp,
    _: Caller,
) -> AbsenceList:
    """Replace what the conductor notes of the nodes that have not answered in a phase."""
    notes = [note.to_note() for note in request.items]
    return _absence_list(services.absences.note(task, round_number, Phase[phase.upper()], notes))


@router.get("/{round_number}/evaluations", operation_id="list_evaluations")
def list_evaluations(
    task: TaskInPath,
    round_number: RoundOrBaseInPath,
    services: ServicesOfApp,
    _: Caller,
    paging: PagingOfRequest,
) -> ListPage[EvaluationAnswer]:
    """The evaluations of a round's aggregate; round 0 is the base model."""
    listing = Listing(f"evaluations of {task}/{round_number}", (str,))
    page = services.listings.evaluations_of_round(task, round_number, paging.after(listing), paging.limit)
    return listing.answer(page.shown_as(EvaluationAnswer.model_validate))


@router.post("/{round_number}/evaluations", operation_id="record_evaluation", status_code=HTTPStatus.CREATED)
def record_evaluation(
    task: TaskInPath,
    round_number: RoundOrBaseInPath,
    request: EvaluationRequest,
    services: ServicesOfApp,
    _: Caller,
) -> EvaluationAnswer:
    """Keep an evaluation, in place of an earlier one of the same name."""
    record = services.evaluations.record(request.to_record(task, round_number))
    return EvaluationAnswer.model_validate(record)


def _relay(services: Services, task: int, round_number: int, call: RoundMessageCall) -> Response:
    intent = intent_view(services.messages.relay(task, round_number, call))
    return json_answer(intent, HTTPStatus.ACCEPTED)


def _absence_list(found: tuple[Absence, ...]) -> AbsenceList:
    return AbsenceList(items=tuple(AbsenceAnswer.model_validate(absence) for absence in found))
