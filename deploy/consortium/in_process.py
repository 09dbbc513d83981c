"""A consortium's rounds on this machine, without a chain or daemons.

The networks are the nodes' own inner backends, scored by the nodes' code. The Python rules that the contracts
are tested against stand in for the chain.
"""

import math
import pkgutil
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from pathlib import Path
from typing import TypeVar

from collegium.common.cli.output import print_status
from contracts.aggregation.exact_products import single_threaded_blas
from contracts.api.rounds import VoterMetric
from contracts.digests import sha256_digest
from contracts.job import PARENT, Job, JobFiles, JobKind
from contracts.protocol import settlement
from contracts.protocol.improvement import compute_improvement
from contracts.protocol.phase import Phase
from contracts.protocol.terms import DAY_S, Terms
from contracts.protocol.views import ProposalView
from contracts.task import TaskSpec
from contracts.task.label_correction import StatedMixes, compute_label_offsets, merge_mixes
from contracts.task.parent import Parent, read_parent
from contracts.validation.results import Validation
from contracts.validation.statistics import NetworkValidation
from deploy.consortium.consortium import Consortium, RoundResult
from deploy.consortium.layout import NETWORK_FILE, write_json
from deploy.node.inner_backend import LocalTierBackend
from tier_global.errors import InnerJobError, InnerJobRefusedError
from tier_global.node.inner import EvaluationResult, TrainingResult, read_training_result
from tier_global.rounds import scoring
from tier_global.rounds.files import RoundFiles
from tier_local.common.errors import InnerRoundError, InvalidInputError, JobFailedError
from tier_local.common.files import mmap_copy
from tier_local.messages import JOB_KIND_LABELS
from tier_local.runners.in_process import InProcessRunner
from tier_local.runners.site_pool import SitePool
from tier_local.site.settings import SITE_LOG_FILE

T = TypeVar("T")


class InProcessConsortium:
    """Plays a consortium's rounds. Its hospitals keep the model loaded until `close`.

    Args:
        consortium: The task and the hospitals.
        inner_backends: By network name, a subclass of `LocalTierBackend` that misbehaves, as `module:Class`.
        progress: Called with a label, and the numbers of finished and of all units of work.
        workers: The result of `plan_workers`. With several, hospitals work in parallel, and each network's
            backend is called in its own thread. Otherwise they take turns in this process.
        scratch: The folder for the files of a round. Default: the system's temporary folder.
        adds_noise: False trains a private task without noise, and so without privacy.

    Attributes:
        backends: The inner tier of each network that takes part in rounds, by name.
    """

    def __init__(
        self,
        consortium: Consortium,
        inner_backends: Mapping[str, str] | None = None,
        progress: Callable[[str, int, int], None] = lambda *_: None,
        workers: Sequence[Mapping[str, str]] = (),
        scratch: Path | None = None,
        *,
        adds_noise: bool = True,
    ) -> None:
        self._scratch = scratch
        self._consortium, self._progress, self._misbehaving = consortium, progress, inner_backends or {}
        self._spec, self._terms = consortium.task.spec, consortium.task.terms
        self._is_parallel = len(workers) > 1
        self._runner = InProcessRunner(
            lambda network, kind, done, total: progress(
                f"{network}: {JOB_KIND_LABELS.get(kind, 'validating')}", done, total
            ),
            SitePool(workers) if self._is_parallel else None,
            adds_noise=adds_noise,
        )
        self._all_backends: dict[str, LocalTierBackend] = {}
        for name, network in consortium.networks.items():
            write_json(
                file := consortium.layout.network(name) / NETWORK_FILE, network.model_dump(mode="json")
            )
            backend = (
                pkgutil.resolve_name(self._misbehaving[name])
                if name in self._misbehaving
                else LocalTierBackend
            )
            self._all_backends[name] = backend(file, self._runner)
        self.backends = {name: self._all_backends[name] for name in consortium.training_folders}

    def play(self, *, pause: bool = True, earlier: Sequence[RoundResult] = ()) -> Iterator[RoundResult]:
        """Yield each round's result until the last one, early stopping or, with `pause`, an alert.

        It continues after the `earlier` rounds, which count towards early stopping and alerts.
        """
        return islice(self._consortium.review(self._play_rounds(earlier), pause=pause), len(earlier), None)

    def _play_rounds(self, earlier: Sequence[RoundResult]) -> Iterator[RoundResult]:
        parent, stagnant_rounds = self._consortium.read_initial_adapter(), 0
        mixes: StatedMixes = {}
        for number in range(1, self._terms.rounds + 1):
            self._progress("rounds", number - 1, self._terms.rounds)
            result = earlier[number - 1] if number <= len(earlier) else self.play_round(number, parent, mixes)
            yield result
            parent, mixes = result.model, result.stated_mixes
            if result.phase is not Phase.ABORTED:
                stagnant_rounds = stagnant_rounds + 1 if result.is_stagnant else 0
            if self._terms.stops_early(stagnant_rounds):
                return

    def play_round(self, number: int, parent: Parent, mixes: StatedMixes | None = None) -> RoundResult:
        """Train, vote and aggregate from this parent, which has these `RoundResult.stated_mixes`.

        Raises:
            InnerRoundError: A hospital refused or failed, or a network has no records to vote on.
        """
        with tempfile.TemporaryDirectory(dir=self._scratch) as folder:
            files = RoundFiles(Path(folder), _NoHub())
            files.write_bytes(bytes(parent.data))
            if self._spec.probes:
                files.write_bytes(self._consortium.task.probes_file.read_bytes())
            return self._settle(_Round(number, parent, files, _assign_addresses(self.backends), mixes or {}))

    def validate(self, model: Parent) -> Validation | None:
        """Validate a model in every network whose hospitals permit that; None if there is none.

        Raises:
            InnerRoundError: A network fails for another reason than a hospital's policy.
        """
        with tempfile.TemporaryDirectory(dir=self._scratch) as folder:
            (file := Path(folder, "model")).write_bytes(model.data)
            results = self._run_each(partial(self._validate, model.digest, file), list(self._all_backends))
        reports = {name: each for name, each in results.items() if each is not None}
        return Validation.combine(reports, self._spec) if reports else None

    def close(self) -> None:
        """Free the model, and end the workers."""
        self._runner.close()

    def _run_each(self, work: Callable[[str], T], networks: Sequence[str]) -> dict[str, T]:
        """Return each network's result in the given order, or raise the first one's error in that order."""
        if not self._is_parallel:
            return {each: work(each) for each in networks}
        # BLAS's limit is for the whole process, so threads that set and restored it would undo each other's.
        with single_threaded_blas(), ThreadPoolExecutor(len(networks)) as threads:
            try:
                return dict(zip(networks, threads.map(work, networks), strict=True))
            except BaseException:
                # The other threads end only when their jobs do.
                self.close()
                raise

    def _validate(self, digest: str, file: Path, network: str) -> NetworkValidation | None:
        job = Job(kind="validate", spec=self._spec, parent_digest=digest, deadline_unix_s=time.time() + DAY_S)
        try:
            return self._all_backends[network].validate(job, {digest: file}, file.parent / "out" / network)
        except InnerJobRefusedError as error:
            # As in a deployment. The model is trained, and must not be lost to this.
            print_status(f"warning: {network} has not validated the model: {error.detail}")
            return None
        except InnerJobError as error:
            raise self._add_site_log(network, error) from error

    def _settle(self, state: "_Round") -> RoundResult:
        spec, parent, names = self._spec, state.parent, state.names
        drawn = draw_networks(spec, self._terms, state.number, self.backends)
        proposers, voters = ([node for node, name in names.items() if name in each] for each in drawn)
        trained = self._run_each(partial(self._train, state), proposers)
        entries = [self._propose(state, node, trained[node]) for node in proposers]
        reveals = self._run_each(partial(self._vote, state, entries), voters)
        tallies = settlement.tally(proposers, voters, reveals, self._terms.tolerance_micronats)
        phase = settlement.phase_after_tally(tallies, len(proposers), len(names))
        model, model_key, improvement, mixes = parent, parent.digest, 0, state.mixes
        attestations: list[tuple[str, int]] = []
        if phase is Phase.ATTESTING:
            accepted = [
                ProposalView(entry.node, entry.digest, tally.standing, tally.effect_micronats)
                for entry, tally in zip(entries, tallies, strict=True)
                if tally.accepted
            ]
            digest = scoring.write_next_parent(state.files, spec, parent.digest, accepted)
            candidate = scoring.describe_next_parent(state.files, spec, parent.digest, accepted)
            scores = self._run_each(partial(self._attest, state, candidate), voters)
            attestations = [(digest, score) for score in scores.values()]
            phase, _ = settlement.decide_outcome(attestations, len(voters))
            improvement = compute_improvement(state.number, attestations, len(voters)).improvement_micronats
            if phase is Phase.FINAL:
                model, model_key = (
                    read_parent(spec, digest, mmap_copy(state.files.path(digest))),
                    candidate.digest,
                )
                mixes = merge_mixes(mixes, state.files.read_stated_mixes(spec, accepted))
        honest = {
            names[node]: state.results[node]
            for node in voters
            if names[node] not in self._misbehaving and spec.has_scores
        }
        losses = {} if spec.has_noisy_votes else {name: each.losses_nats for name, each in honest.items()}
        metrics = [each.voter_metric for each in honest.values() if each.voter_metric]
        return RoundResult(
            number=state.number,
            phase=phase,
            model=model,
            standings={names[each.node]: each.standing for each in tallies},
            votes_micronats={names[node]: dict(zip(drawn[0], reveals[node], strict=True)) for node in voters},
            improvement_micronats=improvement,
            is_stagnant=settlement.is_stagnant(
                attestations, len(voters), self._terms.min_improvement_micronats
            ),
            losses_before_nats={name: each[parent.digest] for name, each in losses.items()},
            losses_after_nats={name: each[model_key] for name, each in losses.items()},
            voter_metric=VoterMetric.from_reports(metrics) if metrics and phase is Phase.FINAL else None,
            stated_mixes=mixes,
        )

    def _train(self, state: "_Round", node: str) -> TrainingResult:
        with self._start_job(state, node, "train") as (job, files, out):
            self.backends[state.names[node]].train(job, files, out)
            return read_training_result(out)

    def _propose(self, state: "_Round", node: str, trained: TrainingResult) -> scoring.ProposalEntry:
        adapter = self._spec.manifest.decode(trained.adapter)
        digest = state.files.write_proposal(
            self._spec, state.parent, adapter, trained.records, trained.label_mix
        )
        return scoring.load_proposal_entry(state.files, self._spec, state.parent, node, digest)

    def _vote(self, state: "_Round", entries: Sequence[scoring.ProposalEntry], node: str) -> tuple[int, ...]:
        evaluate = partial(self._evaluate, state, node)
        vote = scoring.score_proposals(state.files, self._spec, state.parent, entries, node, evaluate)
        if math.isnan(vote.losses_nats.get(state.parent.digest, 0)):
            raise InvalidInputError(
                f"{state.names[node]} cannot vote: too few held-out records fit the task and form groups "
                "of the policy's min_group_records"
            )
        return vote.scores_micronats

    def _attest(self, state: "_Round", candidate: scoring.Candidate, node: str) -> int:
        losses_nats = state.results[node].losses_nats if self._spec.has_scores else {}
        if self._spec.has_scores and candidate.digest not in losses_nats:
            losses_nats = self._evaluate(state, node, [candidate])
        tolerance = self._terms.tolerance_micronats
        return scoring.score_aggregate(
            self._spec, state.parent, candidate, losses_nats, tolerance, state.number
        )

    def _evaluate(
        self, state: "_Round", node: str, candidates: Sequence[scoring.Candidate]
    ) -> scoring.LossByDigest:
        others = [each for each in candidates if each.digest != state.parent.digest]
        with self._start_job(state, node, "evaluate", others) as (job, files, out):
            result = self.backends[state.names[node]].evaluate(job, files, out)
        parent = scoring.Candidate(PARENT, state.parent.digest)
        losses_nats = {each.digest: result.losses_nats[each.name] for each in (parent, *others)}
        state.results[node] = EvaluationResult(losses_nats, result.voter_metric)
        return losses_nats

    @contextmanager
    def _start_job(
        self, state: "_Round", node: str, kind: JobKind, candidates: Sequence[scoring.Candidate] = ()
    ) -> Iterator[tuple[Job, JobFiles, Path]]:
        hospitals = sum(map(len, self._consortium.data_folders.values()))
        phase_s = self._terms.training_s if kind == "train" else self._terms.committing_s
        job = Job(
            kind=kind,
            spec=self._spec,
            parent_digest=state.parent.digest,
            candidates={each.name: each.recipe or each.digest for each in candidates},
            round_number=state.number,
            label_offsets=compute_label_offsets(self._spec, state.mixes, node) if kind == "train" else None,
            # Deployed hospitals work in parallel, so each gets the whole phase.
            deadline_unix_s=time.time() + phase_s * hospitals,
        )
        with tempfile.TemporaryDirectory(dir=self._scratch) as out:
            try:
                yield job, {digest: state.files.path(digest) for digest in job.input_digests}, Path(out)
            except InnerJobError as error:
                raise self._add_site_log(state.names[node], error) from error

    def _add_site_log(self, network: str, error: InnerJobError) -> InnerRoundError:
        """Add the cause, which a hospital keeps from its server and writes only to its own log."""
        message, layout = f"{network}: {error.detail}", self._consortium.layout
        logs = layout.network(network).glob(f"*/state/{SITE_LOG_FILE}")
        if latest := max(logs, key=lambda each: each.stat().st_mtime_ns, default=None):
            shown = layout.folder / latest.relative_to(layout.networks.parent)
            message += f"\n{shown} ends with: " + latest.read_text().rstrip().rpartition("\n")[2]
        return (InvalidInputError if isinstance(error.__cause__, InvalidInputError) else JobFailedError)(
            message
        )


def draw_networks(
    spec: TaskSpec, terms: Terms, round_number: int, networks: Iterable[str]
) -> tuple[list[str], list[str]]:
    """Draw a simulated round's proposers and voters from the task's seed, and return their sorted names."""
    names = _assign_addresses(networks)
    seed = sha256_digest(f"{spec.training.seed} {round_number}".encode())
    proposers, voters = settlement.draw(seed, names, terms.proposers, terms.voters)
    return sorted(names[node] for node in proposers), sorted(names[node] for node in voters)


def _assign_addresses(networks: Iterable[str]) -> dict[str, str]:
    """Return the names by ascending node address, by which the protocol identifies and orders networks."""
    return {f"0x{number:040x}": name for number, name in enumerate(sorted(networks), 1)}


@dataclass(frozen=True)
class _Round:
    number: int
    parent: Parent
    files: RoundFiles
    names: Mapping[str, str]
    """The networks' names, by node."""
    mixes: StatedMixes
    results: dict[str, EvaluationResult] = field(default_factory=dict)
    """Each voting node's latest evaluation, with the losses by digest."""


class _NoHub:
    """An empty artifact store. All networks share one folder, so nothing is transferred."""

    def download(self, digest: str, file: Path, max_bytes: int) -> None:
        raise FileNotFoundError(file)

    def upload(self, digest: str, file: Path) -> None:
        pass
