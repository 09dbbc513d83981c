"""Strategies: how a network's sites turn one adapter into the next."""

import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Protocol

from contracts.adapter.manifest import Buffer, Tensors
from contracts.adapter.slices import iter_named_slices
from contracts.digests import digest_chunks
from contracts.job import PARENT, Job
from contracts.task import TaskSpec
from contracts.task.communication import compresses_inner_rounds
from contracts.task.label_shares import LABEL_SHARES
from contracts.task.training import StepRange
from tier_local.aggregation.fedavg import compute_site_weights, federated_average
from tier_local.aggregation.swarm import select_aggregator
from tier_local.common.files import mmap_chunks
from tier_local.compression import DeltaEncoder, require_delta_format
from tier_local.learning.training.label_prior import apply_shift
from tier_local.learning.training.schedule import compute_learning_rates
from tier_local.messages import Aggregate, Precheck, Train, TrainingMetrics
from tier_local.privacy.keys import SignedKey
from tier_local.server.optimizer import ServerAdamW
from tier_local.server.participants import OutgoingRequest, Participants
from tier_local.server.replies import ReplyReader
from tier_local.server.sums import Summation, WeightedTerms, select_summation


@dataclass(frozen=True)
class InnerRoundResult:
    """The result of one inner round.

    Attributes:
        chunks: The new adapter's file, which is computed while it is read.
        metrics: What each site reported.
        inner_rounds: The number of inner rounds in the whole job.
        loss_window: The number of inner rounds over which the job's first and last loss are averaged.
    """

    chunks: Iterable[Buffer]
    metrics: Mapping[str, TrainingMetrics]
    inner_rounds: int
    loss_window: int = 1


class Strategy(Protocol):
    """A way to train with the sites of one job."""

    def run_inner_round(self, request: Train, start: Tensors) -> InnerRoundResult:
        """Have the sites train from `start`, and combine their work.

        Raises:
            InnerRoundError: Too few sites succeeded.
        """


@contextmanager
def open_strategy(job: Job, sites: Participants, folder: Path) -> Iterator[Strategy]:
    """Yield the strategy that a job's task asks for, with temporary files in `folder`."""
    spec = job.spec
    if spec.training.workflow == "cyclic":
        yield Cyclic(spec, sites)
    elif spec.training.workflow == "swarm":
        yield Swarm(spec, sites)
    elif spec.training.gradient_averaging:
        with tempfile.TemporaryFile(dir=folder) as moments:
            yield GradientAveraging(spec, select_summation(job, sites, folder), ServerAdamW(spec, moments))
    elif compresses_inner_rounds(spec):
        yield CompressedFedAvg(spec, sites, DeltaEncoder(spec, folder))
    else:
        yield FedAvg(spec, select_summation(job, sites, folder))


@dataclass
class FedAvg:
    """Federated averaging (arXiv:1602.05629)."""

    spec: TaskSpec
    summation: Summation

    def run_inner_round(self, request: Train, start: Tensors) -> InnerRoundResult:
        """Return the weighted mean of the adapters that the sites train in parallel."""
        terms = self.summation.collect_updates(request, start)
        mean = federated_average(terms.tensors, terms.examples, self.spec, start)
        return InnerRoundResult(mean, terms.metrics, request.inner_round.total)


@dataclass
class CompressedFedAvg:
    """Federated averaging in which only quantized differences travel, apart from the round's parent.

    A site that misses an inner round gets no further request, so all others have the previous start.
    """

    spec: TaskSpec
    sites: Participants
    encoder: DeltaEncoder
    _delta: Buffer | None = None

    def run_inner_round(self, request: Train, start: Tensors) -> InnerRoundResult:
        """Return the weighted mean as the sites will decode it; in the last inner round, unquantized."""
        spec, inner, adapters = self.spec, request.inner_round, {PARENT: start} if self._delta is None else {}
        read = partial(ReplyReader.read_compressed_update, start=start)
        updates = self.sites.ask(
            OutgoingRequest(request, read, self.sites.active, adapters, delta=self._delta)
        )
        terms = WeightedTerms.from_updates(updates)
        chunks = federated_average(terms.tensors, terms.examples, spec, start)
        mean = spec.manifest.views(mmap_chunks(chunks, self.encoder.folder))
        if inner.number == inner.total:
            return InnerRoundResult(self.encoder.add_residual(mean), terms.metrics, inner.total)
        self._delta = self.encoder.encode(start, mean)
        decoded = require_delta_format(spec).decode(start, self._delta)
        return InnerRoundResult(
            spec.manifest.encode_slices(iter_named_slices(decoded)), terms.metrics, inner.total
        )


@dataclass
class GradientAveraging:
    """FedSGD (arXiv:1602.05629) with AdamW: every step is an inner round."""

    spec: TaskSpec
    summation: Summation
    optimizer: ServerAdamW

    def run_inner_round(self, request: Train, start: Tensors) -> InnerRoundResult:
        """Take one optimizer step on the weighted mean of the sites' gradients."""
        terms, training = self.summation.collect_updates(request, start), self.spec.training
        number, steps = request.inner_round.number, request.inner_round.total
        is_untrained = number == 1 and request.job.parent_digest == self.spec.initial_adapter_digest
        if training.averages_label_shares or (is_untrained and training.start_at_label_counts):
            start = apply_shift(start, terms.shift)
        gradients = terms.tensors
        if training.averages_label_shares:
            # Theirs is only noise.
            gradients = [{**each, LABEL_SHARES: 0 * each[LABEL_SHARES]} for each in gradients]
        if number == 1:
            # Every site adds a batch to every step, so an epoch takes as long as at a site of average size.
            records = [each.records for each in terms.metrics.values()]
            steps = request.job.get_training(self.spec).count_steps(sum(records) // len(records))
        step = StepRange(number - 1, number, steps)
        (learning_rate,) = compute_learning_rates(training, request.job.round_number, step, number - 1)
        weights = compute_site_weights(self.spec, terms.examples)
        chunks = self.optimizer.step(start, gradients, weights, learning_rate)
        # The loss of a single batch is noisy, so average a quarter of the steps, as a site does otherwise.
        return InnerRoundResult(chunks, terms.metrics, steps, loss_window=max(1, steps // 4))


@dataclass
class Cyclic:
    """Cyclic weight transfer (doi:10.1093/jamia/ocy017)."""

    spec: TaskSpec
    sites: Participants

    def run_inner_round(self, request: Train, start: Tensors) -> InnerRoundResult:
        """Pass the adapter from site to site once."""
        sites, manifest, inner = self.sites, self.spec.manifest, request.inner_round
        if inner.number == 1:
            precheck = Precheck(job=request.job, inner_round=inner)
            sites.ask(OutgoingRequest(precheck, ReplyReader.read_acceptance, sites.active))
        # The result leans towards the last site's records, so the order rotates from round to round.
        first = (request.job.round_number - 1) % len(sites.active)
        order, adapter, metrics = sites.active[first:] + sites.active[:first], start, {}
        for turn, site in enumerate(order):
            delivery = OutgoingRequest(
                request, ReplyReader.read_update, [site], {PARENT: adapter}, turn=turn, turns=len(order)
            )
            if updates := sites.ask(delivery):
                metrics[site], adapter = updates[site]
                inner = inner.model_copy(
                    update={"start_digest": digest_chunks(manifest.iter_chunks(adapter))}
                )
                request = request.model_copy(update={"inner_round": inner})
        return InnerRoundResult(manifest.iter_chunks(adapter), metrics, inner.total)


@dataclass
class Swarm:
    """Swarm learning (doi:10.1038/s41586-021-03583-3): FedAvg at one of the sites. It needs all of them."""

    spec: TaskSpec
    sites: Participants
    _keys: dict[str, SignedKey] = field(default_factory=dict)

    def run_inner_round(self, request: Train, start: Tensors) -> InnerRoundResult:
        """Relay the sites' encrypted updates to the inner round's aggregator, and return its average."""
        sites, members, adapters = self.sites, request.job.members, {PARENT: start}
        if not self._keys:
            precheck = OutgoingRequest(Precheck(job=request.job), ReplyReader.read_swarm_key, members)
            self._keys = sites.ask(precheck, min_sites=len(members))
        request = request.model_copy(update={"keys": self._keys})
        training = OutgoingRequest(request, ReplyReader.read_encrypted_update, members, adapters)
        replies = sites.ask(training, min_sites=len(members))
        averaging = OutgoingRequest(
            Aggregate(
                job=request.job,
                inner_round=request.inner_round,
                keys=self._keys,
            ),
            ReplyReader.read_average,
            [select_aggregator(self.spec, request)],
            adapters,
            updates={site: update for site, (_, update) in replies.items()},
        )
        (average,) = sites.ask(averaging, min_sites=len(members)).values()
        metrics = {site: each for site, (each, _) in replies.items()}
        return InnerRoundResult(self.spec.manifest.iter_chunks(average), metrics, request.inner_round.total)
