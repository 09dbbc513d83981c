"""The two ways to sum the sites' updates and votes: in plain, or masked so that no single one is seen."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Protocol, Self

from contracts.adapter.manifest import Buffer, Tensors
from contracts.job import PARENT, Job
from contracts.task import TaskSpec
from contracts.task.communication import select_stepped_tensors
from contracts.task.compatibility import Feature, find_conflict
from contracts.task.training import MIN_MASKING_SITES
from tier_local.aggregation import masked_sums
from tier_local.aggregation.fedavg import compute_site_weights
from tier_local.aggregation.votes import restore_record_count
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import mmap_chunks
from tier_local.learning.training.label_prior import Shift, average_shifts
from tier_local.messages import (
    Evaluate,
    Mask,
    MaskedPart,
    MaskingKeyReply,
    Request,
    Train,
    TrainingMetrics,
    Unmask,
)
from tier_local.privacy.masking import UnmaskedSum
from tier_local.server.participants import OutgoingRequest, Participants, T
from tier_local.server.replies import ReplyReader, VoteSums

_WORK_TIME_SHARE, _MASKING_TIME_SHARE = 0.8, 0.3


@dataclass(frozen=True)
class WeightedTerms:
    """Adapters or gradients whose weighted mean is that of the sites', and each site's metrics.

    `examples` has the count behind each term, for `compute_site_weights`.
    `shift` is the mean of what the sites added to the start before they computed a gradient.
    """

    tensors: Sequence[Tensors]
    examples: Sequence[int]
    metrics: Mapping[str, TrainingMetrics]
    shift: Shift = field(default_factory=dict)

    @classmethod
    def from_updates(cls, updates: Mapping[str, tuple[TrainingMetrics, Tensors]]) -> Self:
        """Weight each site's adapter or gradient by the count that it reports."""
        metrics = {site: each for site, (each, _) in updates.items()}
        examples = [each.records for each in metrics.values()]
        return cls([tensors for _, tensors in updates.values()], examples, metrics)


class Summation(Protocol):
    """Has all remaining sites do the same work, and returns the terms that the server may see."""

    def collect_updates(self, request: Train, start: Tensors) -> WeightedTerms:
        """Have the sites train from `start`."""

    def collect_votes(
        self, request: Evaluate, adapters: Mapping[str, Tensors], proposals: Mapping[str, Buffer]
    ) -> list[VoteSums]:
        """Have the sites evaluate the adapters, and those that they compute from the proposals."""


def select_summation(job: Job, sites: Participants, folder: Path) -> Summation:
    """Return the summation that the task asks for, with temporary files in `folder`.

    Raises:
        InvalidInputError: The task uses secure aggregation, and this job cannot.
    """
    if not job.spec.masks(job.kind):
        return PlainSum(job, sites, folder)
    if conflict := find_conflict(
        job.spec.features | {Feature.FEW_SITES: len(sites.active) < MIN_MASKING_SITES}
    ):
        raise InvalidInputError(str(conflict))
    return MaskedSum(job, sites, folder)


def _attach_start(
    delivery: OutgoingRequest[T], spec: TaskSpec, start: Tensors, folder: Path
) -> OutgoingRequest[T]:
    """Add the adapter to start from, without the frozen tensors that the sites have from the last step."""
    if delivery.request.inner_round.number > 1 and (stepped := select_stepped_tensors(spec)):
        chunks = stepped.iter_chunks({name: start[name] for name in stepped.layouts})
        return replace(delivery, delta=mmap_chunks(chunks, folder))
    return replace(delivery, adapters={PARENT: start})


@dataclass(frozen=True)
class PlainSum:
    """`Summation` with one term for each remaining site, in order of name."""

    job: Job
    sites: Participants
    folder: Path

    def collect_updates(self, request: Train, start: Tensors) -> WeightedTerms:
        """Return each site's adapter or gradient, weighted by the count that it reports."""
        delivery = OutgoingRequest(request, ReplyReader.read_update, self.sites.active)
        updates = self.sites.ask(_attach_start(delivery, self.job.spec, start, self.folder))
        return WeightedTerms.from_updates(updates)

    def collect_votes(
        self, request: Evaluate, adapters: Mapping[str, Tensors], proposals: Mapping[str, Buffer]
    ) -> list[VoteSums]:
        """Return each site's loss sums."""
        delivery = OutgoingRequest(request, ReplyReader.read_vote, self.sites.active, adapters, proposals)
        return list(self.sites.ask(delivery).values())


@dataclass(frozen=True)
class MaskedSum:
    """`Summation` by secure aggregation, with a single term. `site.secure_aggregation` lists the steps."""

    job: Job
    sites: Participants
    folder: Path

    @property
    def _min_sites(self) -> int:
        # A noisy sum is safe with any number.
        return MIN_MASKING_SITES if self.job.spec.training.secure_aggregation else 1

    def collect_updates(self, request: Train, start: Tensors) -> WeightedTerms:
        """Return the weighted mean of the adapters or gradients; with shared noise, their sum."""
        spec, mean = self.job.spec, start
        delivery = OutgoingRequest(request, ReplyReader.read_masking_key, self.sites.active)
        replies = self._request_work(_attach_start(delivery, spec, start, self.folder))
        for index, part in enumerate(masked_sums.list_parts(spec)):
            # A later part builds on the earlier one's result, so it needs the same sites.
            min_sites = len(self.sites.active) if index else self._min_sites
            total = self._sum(request, replies, part, {PARENT: mean} if index else {}, min_sites)
            slices = masked_sums.apply_update_sum(spec, part, mean, total)
            mean = spec.manifest.decode(mmap_chunks(spec.manifest.encode_slices(slices), self.folder))
        metrics = {site: TrainingMetrics(records=each.key.records) for site, each in replies.items()}
        weights = compute_site_weights(spec, [each.records for each in metrics.values()])
        return WeightedTerms(
            [mean], [1], metrics, average_shifts([each.shift for each in replies.values()], weights)
        )

    def collect_votes(
        self, request: Evaluate, adapters: Mapping[str, Tensors], proposals: Mapping[str, Buffer]
    ) -> list[VoteSums]:
        """Return the network's loss sums, which the sites weight themselves."""
        replies = self._request_work(
            OutgoingRequest(request, ReplyReader.read_masking_key, self.sites.active, adapters, proposals)
        )
        total = self._sum(request, replies, "vote", {}, self._min_sites)
        sums = masked_sums.read_vote_sums(self.job.spec, self.job.evaluated_adapters, total)
        records = [replies[site].key.records for site in self.sites.active]
        return [{name: restore_record_count(each, records) for name, each in sums.items()}]

    def _request_work(self, delivery: OutgoingRequest[MaskingKeyReply]) -> dict[str, MaskingKeyReply]:
        """Have the sites do the work and hold back their results; return their keys."""
        sites = self.sites
        replies = sites.ask(replace(delivery, time_share=_WORK_TIME_SHARE), min_sites=self._min_sites)
        earlier = {site: each.earlier_cohort for site, each in replies.items()}
        for cohort in earlier.values():
            if all(earlier.get(site) in ((), cohort) for site in cohort):
                sites.restrict_to(cohort, min_sites=self._min_sites)
        return replies

    def _sum(
        self,
        work: Request,
        replies: Mapping[str, MaskingKeyReply],
        part: MaskedPart,
        adapters: Mapping[str, Tensors],
        min_sites: int,
    ) -> UnmaskedSum:
        """Have the sites mask their results, again after every drop-out, and unmask the sum."""
        sites, read = self.sites, partial(ReplyReader.read_masked_values, part=part)
        while True:
            cohort = {site: replies[site].key for site in sites.active}
            mask = Mask(job=work.job, inner_round=work.inner_round, part=part, keys=cohort)
            uploads = sites.ask(
                OutgoingRequest(mask, read, sites.active, adapters, time_share=_MASKING_TIME_SHARE),
                min_sites=min_sites,
            )
            if uploads.keys() == cohort.keys():
                break
        signatures = {site: signature for site, (signature, _) in uploads.items()}
        unmask = Unmask(job=work.job, inner_round=work.inner_round, signatures=signatures)
        delivery = OutgoingRequest(
            unmask, ReplyReader.read_mask_seed, sites.active, time_share=_MASKING_TIME_SHARE
        )
        seeds = sites.ask(delivery, min_sites=len(cohort))
        return UnmaskedSum([values for _, values in uploads.values()], seeds.values())
