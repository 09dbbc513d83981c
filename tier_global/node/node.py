"""A network's node: validates each request against the chain, runs the job and signs the reply.

The coordinator is not trusted. Phase, draw, parent, context, deadline and proposal digests are read from the
chain, and files from the hub must match the digests on chain. Every result is stored in the node's database
before it is sent, and a repeated request gets the stored result.

See ``rounds.checks`` for the validation, ``inner`` for the jobs, ``rounds.scoring`` for the scores, and
``supernode.client_app`` for the connection to Flower.
"""

import logging
import sqlite3
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from secrets import token_bytes

import collegium
from collegium.common.hub_errors import HubError
from collegium.common.system.clock import Clock
from contracts.api.lifecycle import parse_absence_cause
from contracts.digests import sha256_digest
from contracts.errors import InvalidAdapterError, ProtocolError
from contracts.job import CANCEL_FILE, PARENT, Job, JobFiles, JobKind
from contracts.protocol.messages import Attestation, Opening, Reveal
from contracts.protocol.views import RoundView
from contracts.task import TaskSpec
from contracts.task.label_correction import compute_label_offsets
from contracts.task.parent import Parent
from contracts.task.recipe import Recipe
from contracts.versions import NODE_MESSAGES, describe_mismatch
from tier_global.errors import ChainUnavailableError, InnerJobError, NodeRefusalError
from tier_global.node.database import NodeDatabase, Stored, StoredAttestation, StoredProposal, StoredVote
from tier_global.node.inner import (
    EvaluationResult,
    InnerProcess,
    read_evaluation_result,
    read_training_result,
    write_evaluation_result,
    write_training_result,
)
from tier_global.node.lineage import Lineage
from tier_global.node.round_folder import RoundFolder
from tier_global.rounds.chain_view import JsonRpcChainView
from tier_global.rounds.checks import HOLD_S, NodeChecks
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
    RevealReply,
    RevealRequest,
    RoundReply,
    RoundRequest,
    TrainReply,
    TrainRequest,
    WorkRequest,
)
from tier_global.rounds.files import RoundFiles, Store
from tier_global.rounds.scoring import (
    Candidate,
    describe_next_parent,
    load_proposal_entry,
    score_aggregate,
    score_proposals,
)
from tier_global.rounds.stages import Stage
from tier_global.signer.signing import Signer

PHASE_POLL_S = 10.0
"""Interval at which a node checks that the phase of its running job has not ended."""

log = logging.getLogger("collegium.node")


@dataclass(frozen=True)
class _StageContext:
    """The inputs of one stage's work."""

    stage: Stage
    request: WorkRequest
    view: RoundView
    folder: RoundFolder
    spec: TaskSpec
    parent: Parent
    deadline_unix_s: float
    schedule_round: int
    """The position in the learning rate schedule, which aborted rounds do not advance."""
    result_folder: Path
    """Keeps the results that cost ε for a round that repeats this one, with the same parent."""


@dataclass
class Node:
    """Handles the coordinator's requests. All lasting state is in the database and the state folder.

    Attributes:
        signer: Signs the node's messages.
        chain: The node's own view of the chain.
        inner: Runs training and evaluation in the network.
        store_factory: Returns a client of the hub's artifact store for a grant token.
        database: Stores results and failures.
        state_folder: Holds the files of open rounds.
        clock: Time source.
    """

    signer: Signer
    chain: JsonRpcChainView
    inner: InnerProcess
    store_factory: Callable[[str], Store]
    database: NodeDatabase
    state_folder: Path
    clock: Clock

    def __post_init__(self) -> None:
        self._address = self.signer.node
        self._checks = NodeChecks(self._address, self.chain, self.clock)

    def handle(self, request: RoundRequest) -> RoundReply:
        """Carry out one request of the round coordinator (identify, train, open, commit, reveal or attest).

        Checks the request against the chain, runs any training or evaluation, which can block until the
        phase's deadline, and returns the reply, signed where required. Results are stored first, so a
        repeated request gets the same result. Expected failures are returned as a ``RefusalReply``, not
        raised; the node's own are also stored for its operator.
        """
        try:
            reply = self._dispatch(request)
        except (NodeRefusalError, ProtocolError) as error:
            return self._refuse(request, error.code, str(error), str(error))
        except InnerJobError as error:
            return self._refuse(request, error.code, str(error), error.detail)
        except ChainUnavailableError as error:
            reason = "the node's RPC endpoint returned no usable response"
            return self._refuse(request, "chain_unavailable", reason, f"{reason}: {error}")
        except HubError as error:
            reason = "a file of the round could not be downloaded from or uploaded to the hub"
            return self._refuse(request, "hub_unavailable", reason, f"{reason}: {error}")
        except (OSError, sqlite3.Error) as error:
            # A full or missing disk, for example. The error's text contains paths, so it stays local.
            reason = "the node failed; see its log for details"
            return self._refuse(request, "node_failed", reason, f"{type(error).__name__}: {error}")
        with _ignore_database_errors():
            self.database.clear_failure(request.task, request.round, Stage(request.stage))
        return reply

    def _dispatch(self, request: RoundRequest) -> RoundReply:
        # Opening and revealing only complete earlier work, and withholding them would be a fault.
        if isinstance(request, TrainRequest | CommitRequest | AttestRequest):
            _require_compatible(request.hub_version)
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

    def _refuse(self, request: RoundRequest, code: str, reason: str, detail: str) -> RefusalReply:
        """Build a refusal for the hub. ``detail`` is only logged and stored, for the operator."""
        stage = Stage(request.stage)
        log.warning(
            "%s, round %d of task %d, refused (%s): %s", stage, request.round, request.task, code, detail
        )
        # Store only the node's own failures, not invalid requests.
        if parse_absence_cause(code) != "refused":
            with _ignore_database_errors():
                self.database.record_failure(request.task, request.round, stage, code, detail)
        return RefusalReply(task=request.task, round=request.round, code=code, reason=reason[:500])

    def _await_turn(self, request: WorkRequest, stage: Stage) -> RoundView:
        """Wait for the stage's phase, and refuse unless the chain would accept this node's message in it."""
        view = self._checks.await_phase(request, stage)
        self._checks.require_signing_key(self.signer.address())
        self._checks.require_drawn(view)
        return view

    def _folder(self, request: WorkRequest) -> RoundFolder:
        return RoundFolder(self.state_folder, request.task, request.round, self.store_factory(request.grant))

    def _lineage(self, request: WorkRequest) -> Lineage:
        return Lineage(request.task, self.chain, self.database)

    def _run_once(
        self,
        request: WorkRequest,
        view: RoundView,
        folder: RoundFolder,
        kind: type[Stored],
        run: Callable[[_StageContext], Stored],
    ) -> Stored:
        """Return the stage's stored result, after doing the work if there is none."""
        key = request.task, request.round, view.context
        if (stored := self.database.find(kind, *key)) is None:
            with self._stage_context(request, view, folder) as work:
                # Another process may have finished the work while this one waited for it.
                stored = self.database.find(kind, *key) or self.database.store(run(work), *key)
        return stored

    @contextmanager
    def _stage_context(
        self, request: WorkRequest, view: RoundView, folder: RoundFolder
    ) -> Iterator[_StageContext]:
        """Lock the task against other processes, and load the round's spec and verified parent."""
        stage, spec_digest = Stage(request.stage), self._checks.approved_spec_digest(request.task)
        deadline_unix_s = self._checks.work_deadline_unix_s(view)
        # Every restart of the coordinator repeats the request, and the waiting ones must not pile up.
        with folder.task_lock(min(deadline_unix_s, self.clock.now_unix_s() + HOLD_S), self.clock):
            folder.files.remove_partial()
            folder.adopt(spec_digest)
            spec = folder.files.spec(spec_digest)
            if spec.probes:
                folder.adopt(spec.probes.digest)
            schedule_round = self.chain.task(request.task).rounds_played + 1
            result_folder = folder.adopt_result(f"{schedule_round}-{view.parent_digest}")
            try:
                folder.adopt(view.parent_digest)
                self._lineage(request).verify(
                    folder.files, spec, view.parent_digest, request.round - 1, folder.adopt
                )
            finally:
                # Also after an error, which may be a full disk.
                folder.prune_earlier_rounds()
            parent = folder.files.parent(spec, view.parent_digest)
            yield _StageContext(
                stage, request, view, folder, spec, parent, deadline_unix_s, schedule_round, result_folder
            )

    def _build_job(
        self, work: _StageContext, kind: JobKind, candidates: dict[str, str | Recipe]
    ) -> tuple[Job, JobFiles]:
        task = work.request.task
        mixes = self.database.find_mixes(task, work.parent.digest) if kind == "train" else {}
        job = Job(
            kind=kind,
            spec=work.spec,
            parent_digest=work.parent.digest,
            candidates=candidates,
            deadline_unix_s=work.deadline_unix_s,
            # Stable across retries, so that a job is never run twice.
            purpose=f"{task}-{work.request.round}-{self._address}-{work.stage}",
            # If the node was killed, the job of a phase that has ended since may still be running.
            concurrency_group=f"{task}-{self._address}",
            round_number=work.schedule_round,
            label_offsets=compute_label_offsets(work.spec, mixes, self._address),
            policy_digest=self.chain.approved_policy_digest(task, self._address),
        )
        return job, {digest: work.folder.files.path(digest) for digest in job.input_digests}

    @contextmanager
    def _cancel_after_phase(self, work: _StageContext, out: Path) -> Iterator[None]:
        """Cancel the job in the block if the round goes on without it, so that it delays no later one."""
        done = threading.Event()

        def watch() -> None:
            while not done.wait(PHASE_POLL_S):
                with suppress(ChainUnavailableError, OSError):
                    if self.chain.round(work.request.task, work.request.round).phase > work.view.phase:
                        (out / CANCEL_FILE).touch()

        watcher = threading.Thread(target=watch, daemon=True)
        watcher.start()
        try:
            yield
        finally:
            done.set()
            # The next job's fork must not inherit a lock that the thread holds.
            watcher.join()

    # Identification

    def _identify(self, request: IdentifyRequest) -> IdentifyReply:
        return IdentifyReply(
            task=request.task,
            round=request.round,
            node=self._address,
            signature=self.signer.identify(request.task, request.round, request.challenge),
        )

    # Training

    def _train(self, request: TrainRequest) -> TrainReply:
        view, folder = self._await_turn(request, Stage.TRAIN), self._folder(request)
        stored = self._run_once(request, view, folder, StoredProposal, self._run_training)
        proposal = stored.opening.proposal(view.parent_digest)
        signature = self.signer.sign(proposal)
        _upload_sealed_files(stored, folder.files)
        return TrainReply(
            task=request.task,
            round=request.round,
            proposal=proposal,
            signature=signature,
            opening=stored.opening,
            seconds=stored.seconds,
        )

    def _run_training(self, work: _StageContext) -> StoredProposal:
        started_unix_s = self.clock.now_unix_s()
        try:
            trained = read_training_result(work.result_folder)
        except InnerJobError:
            with work.folder.work_folder(Stage.TRAIN) as out, self._cancel_after_phase(work, out):
                trained = self.inner.train(*self._build_job(work, "train", {}), out)
        try:
            adapter = work.spec.manifest.decode(trained.adapter)
            report = trained.report.decode("utf-8")
            digest = work.folder.files.write_proposal(
                work.spec, work.parent, adapter, trained.records, trained.label_mix
            )
        except (InvalidAdapterError, UnicodeDecodeError) as error:
            raise InnerJobError(f"the network's own adapter or report is not usable: {error}") from error
        if work.spec.shares_noise:
            # Hospitals cannot replay such a round, so repeating it after an abort would spend their budget.
            write_training_result(trained, work.result_folder)
        opening = Opening(
            node=self._address,
            task=work.request.task,
            round=work.request.round,
            context=work.view.context,
            adapter_digest=digest,
            report_digest=sha256_digest(trained.report),
        )
        seconds = {"train": self.clock.now_unix_s() - started_unix_s}
        return StoredProposal(opening=opening, report=report, seconds=seconds)

    def _open(self, request: OpenRequest) -> OpenReply:
        view = self._checks.await_phase(request, Stage.OPEN)
        stored = self.database.find(StoredProposal, request.task, request.round, view.context)
        if stored is None:
            raise NodeRefusalError("not_sealed", "this node has no sealed proposal in this round")
        _upload_sealed_files(stored, self._folder(request).files)
        return OpenReply(task=request.task, round=request.round, opening=stored.opening)

    # Voting

    def _commit(self, request: CommitRequest) -> CommitReply:
        view = self._await_turn(request, Stage.COMMIT)
        stored = self._run_once(request, view, self._folder(request), StoredVote, self._run_scoring)
        return CommitReply(
            task=request.task,
            round=request.round,
            commit=stored.commit,
            signature=self.signer.sign(stored.commit),
            seconds=stored.seconds,
        )

    def _run_scoring(self, work: _StageContext) -> StoredVote:
        files = work.folder.files
        entries = [
            load_proposal_entry(files, work.spec, work.parent, proposal.node, proposal.adapter_digest)
            for proposal in work.view.proposals
        ]
        started_unix_s, result = self.clock.now_unix_s(), EvaluationResult({})

        def evaluate(candidates: Sequence[Candidate]) -> Mapping[str, float]:
            nonlocal result
            result = self._evaluate(work, candidates)
            return result.losses_nats

        scored = score_proposals(files, work.spec, work.parent, entries, self._address, evaluate)
        reveal = Reveal(
            node=self._address,
            task=work.request.task,
            round=work.request.round,
            context=work.view.context,
            scores_micronats=scored.scores_micronats,
            salt="0x" + token_bytes(32).hex(),
        )
        return StoredVote(
            commit=reveal.commit(),
            reveal=reveal,
            losses_nats=scored.losses_nats,
            seconds={"evaluate": self.clock.now_unix_s() - started_unix_s},
            voter_metric=result.voter_metric,
        )

    def _evaluate(self, work: _StageContext, candidates: Sequence[Candidate]) -> EvaluationResult:
        """Run one inner job, and return its result with the losses by digest instead of by name."""
        if probes := work.spec.probes:
            work.folder.files.path(probes.digest, probes.size_bytes)
        others = [each for each in candidates if each.digest != work.parent.digest]
        job, files = self._build_job(
            work, "evaluate", {each.name: each.recipe or each.digest for each in others}
        )
        # A round that repeats an aborted one has the same proposals, and must not spend ε on them again.
        key = sha256_digest(" ".join(f"{each.name}={each.digest}" for each in others).encode())
        if (result := read_evaluation_result(file := work.result_folder / f"vote-{key}.json")) is None:
            with (
                work.folder.work_folder(work.stage) as scratch,
                self._cancel_after_phase(work, scratch / "out"),
            ):
                result = self.inner.evaluate(job, files, scratch / "out")
            if work.spec.has_noisy_votes:
                write_evaluation_result(result, file)
        parent = Candidate(PARENT, work.parent.digest)
        losses_nats = {each.digest: result.losses_nats[each.name] for each in (parent, *others)}
        return EvaluationResult(losses_nats, result.voter_metric)

    def _reveal(self, request: RevealRequest) -> RevealReply:
        view = self._checks.await_phase(request, Stage.REVEAL)
        stored = self.database.find(StoredVote, request.task, request.round, view.context)
        if stored is None or not any(
            each.node == self._address and (each.revealed or each.commitment == stored.commit.commitment)
            for each in view.votes
        ):
            raise NodeRefusalError(
                "not_committed", "this node has no commitment on chain that it could reveal"
            )
        return RevealReply(task=request.task, round=request.round, reveal=stored.reveal)

    # Attesting

    def _attest(self, request: AttestRequest) -> AttestReply:
        view = self._await_turn(request, Stage.ATTEST)
        stored = self._run_once(
            request, view, self._folder(request), StoredAttestation, self._build_attestation
        )
        return AttestReply(
            task=request.task,
            round=request.round,
            attestation=stored.attestation,
            signature=self.signer.sign(stored.attestation),
            voter_metric=stored.voter_metric,
            seconds=stored.seconds,
        )

    def _build_attestation(self, work: _StageContext) -> StoredAttestation:
        started_unix_s, request, parent_digest = self.clock.now_unix_s(), work.request, work.parent.digest
        accepted = [proposal for proposal in work.view.proposals if proposal.accepted]
        # Keep the file: it is the next round's parent.
        digest = self._lineage(request).aggregate(work.folder.files, work.spec, request.round, work.view)
        candidate = describe_next_parent(work.folder.files, work.spec, parent_digest, accepted)
        result = EvaluationResult(
            self.database.losses_nats(request.task, request.round),
            self.database.find_voter_metric(request.task, request.round, candidate.digest),
        )
        if work.spec.has_scores and not {parent_digest, candidate.digest} <= result.losses_nats.keys():
            try:
                result = self._evaluate(work, [candidate])
            except InnerJobError as error:
                if not work.spec.has_noisy_votes:
                    raise
                # The metric enters no attestation, and a missing attestation would abort the round.
                log.warning(
                    "round %d of task %d has no metric: %s", request.round, request.task, error.detail
                )
        tolerance = self.chain.task(request.task).terms.tolerance_micronats
        score = score_aggregate(
            work.spec, work.parent, candidate, result.losses_nats, tolerance, work.schedule_round
        )
        attestation = Attestation(
            node=self._address,
            task=request.task,
            round=request.round,
            context=work.view.context,
            aggregate_digest=digest,
            score_micronats=score,
        )
        seconds = {"attest": self.clock.now_unix_s() - started_unix_s}
        return StoredAttestation(attestation=attestation, seconds=seconds, voter_metric=result.voter_metric)


@contextmanager
def _ignore_database_errors() -> Iterator[None]:
    """Log database errors instead of raising, so that bookkeeping never blocks a reply."""
    try:
        yield
    except sqlite3.Error as error:
        log.warning("cannot update the node's database: %s", error)


def _upload_sealed_files(stored: StoredProposal, files: RoundFiles) -> None:
    """Upload the adapter and report of a sealed proposal to the hub."""
    if not files.has(stored.opening.adapter_digest):
        raise NodeRefusalError(
            "adapter_lost", "this node has signed a proposal but no longer holds its adapter"
        )
    files.upload(stored.opening.adapter_digest)
    files.upload(files.write_bytes(stored.report.encode("utf-8")))


def _require_compatible(hub_version: str) -> None:
    if not NODE_MESSAGES.is_used_by(hub_version):
        version = NODE_MESSAGES.label(collegium.__version__)
        raise NodeRefusalError("incompatible_version", describe_mismatch(hub=hub_version, node=version))
