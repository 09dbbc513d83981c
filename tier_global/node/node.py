"""A network's node: checks what it is asked against the chain, has the network do it, signs the answer.

The coordinator is not trusted. Phase, draw, parent, context, deadline and the proposals' digests come from
the chain; what the hub's store gives are only bytes, and they must have the digests that the chain names.
Everything that leaves the node is in its record before it leaves, and a question asked again is answered
from there.

Not here: Flower (``client_app``), the checks (``rounds.checks``), the inner work (``inner``), and the
arithmetic of scores (``scoring``).
"""

import logging
import sqlite3
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from secrets import token_bytes
from typing import Any

from collegium.client.errors import HubError
from collegium.system.clock import Clock
from contracts.aggregation.spec import weights_of
from contracts.digests import sha256_digest
from contracts.errors import InvalidAdapter, ProtocolError
from contracts.protocol.absence import AbsenceReason
from contracts.protocol.messages import UNAVAILABLE_SCORE, Attestation, Opening, Reveal
from contracts.protocol.settlement import is_majority
from contracts.protocol.views import RoundView
from contracts.task import TaskSpec
from contracts.task.parent import Parent
from tier_global.errors import ChainUnavailable, InnerJobFailed, NodeRefusal
from tier_global.node.database import NodeRecord, StoredAttestation, StoredProposal, StoredVote
from tier_global.node.inner import InnerJob, InnerTier
from tier_global.node.round_folder import RoundFolder
from tier_global.rounds.chain_view import ChainView
from tier_global.rounds.checks import NodeChecks
from tier_global.rounds.exchange import (
    AttestReply,
    AttestRequest,
    CommitReply,
    CommitRequest,
    IdentifyReply,
    IdentifyRequest,
    OpenReply,
    OpenRequest,
    RefusalReply,
    Reply,
    Request,
    RevealReply,
    RevealRequest,
    TrainReply,
    TrainRequest,
    WorkRequest,
)
from tier_global.rounds.files import RoundFiles, Store
from tier_global.rounds.scoring import (
    PARENT,
    Candidate,
    Vote,
    accepted_parent,
    improvement_micronats,
    read_entry,
    vote,
)
from tier_global.rounds.stages import Stage
from tier_global.signer.signing import Signer

log = logging.getLogger("collegium.node")


@dataclass(frozen=True)
class _Work:
    """What a stage's work starts from."""

    stage: Stage
    request: WorkRequest
    facts: RoundView
    folder: RoundFolder
    spec: TaskSpec
    spec_digest: str
    parent: Parent
    deadline_unix_s: float


class Node:
    """One node, for as long as one request takes; what must last is in the record and the round's folder."""

    def __init__(
        self,
        signer: Signer,
        chain: ChainView,
        inner: InnerTier,
        store_of: Callable[[str], Store],
        record: NodeRecord,
        state_folder: Path,
        clock: Clock,
    ) -> None:
        """``store_of`` gives the hub's store for a grant."""
        self._signer = signer
        self._address = signer.node
        self._checks = NodeChecks(self._address, chain, clock)
        self._inner = inner
        self._store_of = store_of
        self._record = record
        self._state_folder = state_folder
        self._clock = clock

    def answer(self, request: Request) -> Reply:
        """Answer one request; what goes wrong becomes a refusal with a code and a sentence."""
        try:
            reply = self._answer(request)
        except (NodeRefusal, ProtocolError) as error:
            return self._refusal(request, error.code, str(error), str(error))
        except InnerJobFailed as error:
            return self._refusal(request, error.code, str(error), error.detail)
        except ChainUnavailable as error:
            reason = "the node's own chain endpoint gives no usable answer"
            return self._refusal(request, "chain_unavailable", reason, f"{reason}: {error}")
        except HubError as error:
            reason = "a file of the round could not be fetched from the hub, or stored there"
            return self._refusal(request, "hub_unavailable", reason, f"{reason}: {error}")
        except (OSError, sqlite3.Error) as error:
            # Its disk is full, say, or was not there for a moment. The text names paths, and stays here.
            reason = "the node failed; its own log says why"
            return self._refusal(request, "node_failed", reason, f"{type(error).__name__}: {error}")
        with _notes_are_optional():
            self._record.forget_failure(request.task, request.round, Stage(request.stage))
        return reply

    def _answer(self, request: Request) -> Reply:
        match request:
            case IdentifyRequest():
                return self._identify(request)
            case TrainRequest():
                return self._train(request)
            case OpenRequest():
                return self._open(request)
            case CommitRequest():
                return self._commit(request)
            case RevealRequest():
                return self._reveal(request)
            case AttestRequest():
                return self._attest(request)

    def _refusal(self, request: Request, code: str, reason: str, detail: str) -> RefusalReply:
        """What the hub is told; the detail stays here, for the operator."""
        stage = Stage(request.stage)
        log.warning(
            "%s, round %d of task %d, refused (%s): %s", stage, request.round, request.task, code, detail
        )
        # Not what is wrong with the question.
        if AbsenceReason.of_code(code) is not AbsenceReason.REFUSED:
            with _notes_are_optional():
                self._record.note_failure(request.task, request.round, stage, code, detail)
        return RefusalReply(task=request.task, round=request.round, code=code, reason=reason[:500])

    def _folder(self, request: WorkRequest) -> RoundFolder:
        return RoundFolder(self._state_folder, request.task, request.round, self._store_of(request.grant))

    @contextmanager
    def _working(self, request: WorkRequest, facts: RoundView, folder: RoundFolder) -> Iterator[_Work]:
        """The round's spec and parent, while no other process does this stage."""
        stage, spec_digest = Stage(request.stage), self._checks.approved_spec_digest(request.task)
        deadline_unix_s = self._checks.work_deadline_unix_s(facts)
        with folder.sole_worker(stage, deadline_unix_s, self._clock):
            folder.take_over((spec_digest, facts.parent_digest))
            folder.files.remove_partial()
            spec = folder.files.spec(spec_digest)
            parent = folder.files.parent(spec, facts.parent_digest)
            yield _Work(stage, request, facts, folder, spec, spec_digest, parent, deadline_unix_s)

    def _job(self, work: _Work, out: Path) -> InnerJob:
        task = work.request.task
        return InnerJob(
            spec=work.folder.files.path(work.spec_digest),
            parent=work.folder.files.path(work.parent.digest),
            out=out,
            deadline_unix_s=work.deadline_unix_s,
            # The same whenever this node does this stage of this round.
            purpose=f"{task}-{work.request.round}-{self._address}-{work.stage}",
            round_number=self._checks.scheduled_round(task),
            policy_digest=self._checks.approved_policy_digest(task),
        )

    # Who the node is

    def _identify(self, request: IdentifyRequest) -> IdentifyReply:
        return IdentifyReply(
            task=request.task,
            round=request.round,
            node=self._address,
            signature=self._signer.identify(request.task, request.round, request.challenge),
        )

    # Training

    def _train(self, request: TrainRequest) -> TrainReply:
        facts = self._checks.await_phase(request, Stage.TRAIN)
        self._checks.require_signing_key(self._signer.address())
        self._checks.require_drawn(facts.proposers, "proposer")
        folder, key = self._folder(request), (request.task, request.round, facts.context)
        if (stored := self._record.find(StoredProposal, *key)) is None:
            with self._working(request, facts, folder) as work:
                # Another process may have finished the work while this one waited for it.
                stored = self._record.find(StoredProposal, *key) or self._record.keep(
                    self._trained(work), *key
                )
        proposal = stored.opening.proposal(facts.parent_digest)
        signature = self._signer.sign(proposal)
        _store_sealed(stored, folder.files)
        return TrainReply(
            **_moved(request, folder.files),
            proposal=proposal,
            signature=signature,
            opening=stored.opening,
            seconds=stored.seconds,
        )

    def _trained(self, work: _Work) -> StoredProposal:
        started_unix_s = self._clock.now_unix_s()
        with work.folder.work_folder(Stage.TRAIN) as out:
            trained = self._inner.train(self._job(work, out))
        try:
            work.spec.manifest.decode(trained.adapter)
            report = trained.report.decode("utf-8")
        except (InvalidAdapter, UnicodeDecodeError) as error:
            raise InnerJobFailed(f"the network's own adapter or report is not usable: {error}") from error
        opening = Opening(
            node=self._address,
            task=work.request.task,
            round=work.request.round,
            context=work.facts.context,
            adapter_digest=work.folder.files.keep(trained.adapter),
            report_digest=sha256_digest(trained.report),
        )
        seconds = {"train": self._clock.now_unix_s() - started_unix_s}
        return StoredProposal(opening=opening, report=report, seconds=seconds)

    def _open(self, request: OpenRequest) -> OpenReply:
        facts = self._checks.await_phase(request, Stage.OPEN)
        stored = self._record.find(StoredProposal, request.task, request.round, facts.context)
        if stored is None:
            raise NodeRefusal("not_sealed", "this node has sealed nothing in this round")
        files = self._folder(request).files
        _store_sealed(stored, files)
        return OpenReply(**_moved(request, files), opening=stored.opening)

    # Voting

    def _commit(self, request: CommitRequest) -> CommitReply:
        facts = self._checks.await_phase(request, Stage.COMMIT)
        self._checks.require_signing_key(self._signer.address())
        self._checks.require_drawn(facts.voters, "voter")
        folder, key = self._folder(request), (request.task, request.round, facts.context)
        if (stored := self._record.find(StoredVote, *key)) is None:
            with self._working(request, facts, folder) as work:
                stored = self._record.find(StoredVote, *key) or self._record.keep(self._scored(work), *key)
        return CommitReply(
            **_moved(request, folder.files),
            commit=stored.commit,
            signature=self._signer.sign(stored.commit),
            seconds=stored.seconds,
        )

    def _scored(self, work: _Work) -> StoredVote:
        files = work.folder.files
        entries = [
            read_entry(files, work.spec.manifest, proposal.node, proposal.adapter_digest)
            for proposal in work.facts.proposals
        ]
        started_unix_s = self._clock.now_unix_s()
        withheld = sum(entry.sentinel_micronats == UNAVAILABLE_SCORE for entry in entries)
        if withheld and not is_majority(len(entries) - withheld, len(work.facts.proposers)):
            # A score compares a proposal with the others. The hub must not pick a few for this voter to see.
            log.warning("the hub served too few of the round's adapters; this vote scores none of them")
            scored = Vote((UNAVAILABLE_SCORE,) * len(entries), {})
        else:
            with files.scratch():
                scored = vote(
                    files, work.spec, work.parent, entries, self._address, partial(self._evaluate, work)
                )
        reveal = Reveal(
            node=self._address,
            task=work.request.task,
            round=work.request.round,
            context=work.facts.context,
            scores_micronats=scored.scores_micronats,
            salt="0x" + token_bytes(32).hex(),
        )
        return StoredVote(
            commit=reveal.commit(),
            reveal=reveal,
            losses_nats=scored.losses_nats,
            seconds={"evaluate": self._clock.now_unix_s() - started_unix_s},
        )

    def _evaluate(self, work: _Work, candidates: Sequence[Candidate]) -> dict[str, float]:
        """Losses of the parent and of the candidates, by digest, from one inner job."""
        digests = {each.name: each.digest for each in candidates if each.digest != work.parent.digest}
        with work.folder.work_folder(work.stage) as scratch:
            paths = {name: work.folder.files.path(digest) for name, digest in digests.items()}
            losses_nats = self._inner.evaluate(self._job(work, scratch / "out"), paths)
        return {
            digest: losses_nats[name] for name, digest in ({PARENT: work.parent.digest} | digests).items()
        }

    def _reveal(self, request: RevealRequest) -> RevealReply:
        facts = self._checks.await_phase(request, Stage.REVEAL)
        stored = self._record.find(StoredVote, request.task, request.round, facts.context)
        if stored is None or not any(
            each.node == self._address and (each.revealed or each.commitment == stored.commit.commitment)
            for each in facts.votes
        ):
            raise NodeRefusal("not_committed", "this node has no commitment on chain that it could open")
        return RevealReply(task=request.task, round=request.round, reveal=stored.reveal)

    # Attesting

    def _attest(self, request: AttestRequest) -> AttestReply:
        facts = self._checks.await_phase(request, Stage.ATTEST)
        self._checks.require_signing_key(self._signer.address())
        self._checks.require_drawn(facts.voters, "voter")
        folder, key = self._folder(request), (request.task, request.round, facts.context)
        if (stored := self._record.find(StoredAttestation, *key)) is None:
            with self._working(request, facts, folder) as work:
                stored = self._record.find(StoredAttestation, *key)
                stored = stored or self._record.keep(self._attested(work), *key)
        return AttestReply(
            **_moved(request, folder.files),
            attestation=stored.attestation,
            signature=self._signer.sign(stored.attestation),
            seconds=stored.seconds,
        )

    def _attested(self, work: _Work) -> StoredAttestation:
        started_unix_s, request, parent_digest = self._clock.now_unix_s(), work.request, work.parent.digest
        _require_final_weights(work.spec, work.facts)
        accepted = [proposal for proposal in work.facts.proposals if proposal.accepted]
        # The file stays: it is the next round's parent.
        digest = accepted_parent(work.folder.files, work.spec, parent_digest, accepted)
        losses_nats: Mapping[str, float] = self._record.losses_nats(request.task, request.round)
        if not {parent_digest, digest} <= losses_nats.keys():
            losses_nats = self._evaluate(work, [Candidate("accepted", digest)])
        attestation = Attestation(
            node=self._address,
            task=request.task,
            round=request.round,
            context=work.facts.context,
            aggregate_digest=digest,
            score_micronats=improvement_micronats(losses_nats[parent_digest], losses_nats[digest]),
        )
        seconds = {"attest": self._clock.now_unix_s() - started_unix_s}
        return StoredAttestation(attestation=attestation, seconds=seconds)


@contextmanager
def _notes_are_optional() -> Iterator[None]:
    """What is written for people only keeps no answer back."""
    try:
        yield
    except sqlite3.Error as error:
        log.warning("the record takes no note: %s", error)


def _require_final_weights(spec: TaskSpec, facts: RoundView) -> None:
    """Refuse to attest an aggregate whose weights the hub could have chosen by withholding scores.

    A missing score moves an effect towards 0. The contracts do not know the aggregation rule, so it is the
    voters who let such a round abort.
    """
    if weights_of(spec.aggregation) == "equal":
        return
    for index, proposal in enumerate(facts.proposals):
        ballots = [each for each in facts.votes if each.node != proposal.node]
        has_all_scores = all(
            each.revealed and each.scores_micronats[index] != UNAVAILABLE_SCORE for each in ballots
        )
        if proposal.accepted and not has_all_scores:
            raise NodeRefusal(
                "scores_missing",
                "the task weights proposals by their effects, and a drawn voter's score is missing",
            )


def _store_sealed(stored: StoredProposal, files: RoundFiles) -> None:
    """Give the hub what is behind a seal."""
    if not files.has(stored.opening.adapter_digest):
        raise NodeRefusal("adapter_lost", "this node has signed a proposal but no longer holds its adapter")
    files.upload(stored.opening.adapter_digest)
    files.upload(files.keep(stored.report.encode("utf-8")))


def _moved(request: WorkRequest, files: RoundFiles) -> dict[str, Any]:
    """The fields that all replies after work have."""
    moved = {"fetched_bytes": files.fetched_bytes, "stored_bytes": files.stored_bytes}
    return {"task": request.task, "round": request.round, **moved}
