"""Builds a task's record of processing activities (GDPR Article 30)."""

from collections import Counter
from typing import get_args

from contracts.api.models import NetworkResponse
from contracts.api.processing_record import (
    MissingField,
    ParticipantResponse,
    ProcessingRecordResponse,
    Recipient,
    Retention,
    SecurityMeasure,
    TransferKind,
    TransferResponse,
)
from contracts.digests import ZERO_DIGEST
from contracts.protocol.phase import Phase
from contracts.task.data import get_strata
from contracts.task.proposal import get_proposal_format
from orchestrator.artifacts.checks import load_spec
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.chain.projection.lookups import require_task
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.database import UnitOfWork
from orchestrator.options import AppOptions
from orchestrator.rounds.reports import read_report

_FILES: tuple[Recipient, ...] = ("hub", "token_holders")
_TRANSFERS: dict[TransferKind, tuple[Phase, tuple[Recipient, ...]]] = {
    # The hub has both files once it relays a seal, even if the seal is never opened.
    "adapter": (Phase.TRAINING, _FILES),
    "report": (Phase.TRAINING, _FILES),
    "vote": (Phase.REVEALING, (*_FILES, "chain_readers")),
    "attestation": (Phase.ATTESTING, (*_FILES, "chain_readers")),
}
"""For each kind of transfer: the phase in which it leaves a network, and who can read it."""


def build_processing_record(
    unit: UnitOfWork, artifacts: ArtifactStore, options: AppOptions, task: int
) -> ProcessingRecordResponse:
    """Collect what the hub knows for a task's record of processing activities.

    Args:
        unit: Database transaction.
        artifacts: Store that holds the spec and the reports; one report per network is read.
        options: The hub's options, which determine the security measures and retention.
        task: Task number.

    Raises:
        NotFoundError: The task does not exist.
        UnprocessableError: The task spec is not stored.
    """
    state, names = require_task(unit, task), unit[NameRepository].names()
    projection, spec = unit[ProjectionRepository], load_spec(artifacts, state.terms.spec_digest)
    rounds = projection.rounds_after(task, 0, state.rounds_requested)
    sent = {
        kind: Counter(node for each in rounds for node in each.submitters(phase))
        for kind, (phase, _) in _TRANSFERS.items()
    }
    newest = {proposal.node: proposal.report_digest for each in rounds for proposal in each.proposals}
    reports = {node: read_report(artifacts, digest) for node, digest in newest.items()}
    proposal_bytes = get_proposal_format(spec).file_bytes
    is_set_up = {"tls": options.is_https, "single_sign_on": options.identity_provider is not None}
    return ProcessingRecordResponse.from_source(
        state,
        task_name=unit[NameRepository].get_task_name(state.terms.spec_digest),
        status=state.status,
        spec_digest=state.terms.spec_digest,
        rounds_planned=state.terms.rounds,
        base_model=str(spec.base_model.source),
        method=spec.adapter.method,
        record_kind=spec.data.kind,
        columns=spec.data.columns,
        strata=get_strata(spec.data),
        participants=[
            ParticipantResponse.from_source(
                approval,
                node_name=names.get(node),
                is_approved=node in state.approved,
                policy_digest=None if approval.policy_digest == ZERO_DIGEST else approval.policy_digest,
                sites=report.sites if (report := reports.get(node)) else None,
                # With differential privacy, hospitals send no counts.
                records=(report.records or None) if report else None,
                sent={kind: counts[node] for kind, counts in sent.items()},
            )
            for node, approval in projection.approvals(task).items()
        ],
        members=[
            NetworkResponse.from_source(n, node_name=names.get(n.node))
            for n in projection.nodes()
            if n.admitted
        ],
        transfers=[
            TransferResponse(
                kind=kind,
                count=sent[kind].total(),
                size_bytes=sent[kind].total() * proposal_bytes if kind == "adapter" else None,
                recipients=recipients,
            )
            for kind, (_, recipients) in _TRANSFERS.items()
        ],
        retention=get_args(Retention),
        unnamed_artifact_days=options.artifact_retention_days or None,
        measures=[each for each in get_args(SecurityMeasure) if is_set_up.get(each, True)],
        missing_fields=get_args(MissingField),
    )
