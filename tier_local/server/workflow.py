"""Server side of a job, independent of NVFlare: the inner rounds of training, or one evaluation.

Replies are aggregated in order of site name, so the result does not depend on arrival order.
"""

import tempfile
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain
from pathlib import Path

import numpy as np
from pydantic import ValidationError

from collegium.cli.exit_codes import ExitCode
from contracts.adapter.manifest import Buffer, Manifest, Tensors
from contracts.api.statistics import DatasetStatistics
from contracts.buffers import split_buffer
from contracts.digests import digest_chunks, sha256_digest
from contracts.job import Job
from contracts.task import TaskSpec
from contracts.task.parent import extract_adapter
from contracts.task.training import MIN_MASKING_SITES, StepRange, Training
from contracts.traffic import TrafficMeter
from tier_local.aggregation import masked_sums
from tier_local.aggregation.fedavg import compute_site_weights, federated_average
from tier_local.errors import PROCESS_KILLED_MESSAGE, InvalidInputError, JobFailedError, SiteRefusalError
from tier_local.files import mmap_chunks
from tier_local.messages import (
    PARENT,
    Aggregate,
    Evaluate,
    InnerRound,
    JobHeader,
    Mask,
    MaskedPart,
    Outcome,
    Precheck,
    Reply,
    Request,
    Statistics,
    Train,
    Unmask,
    decode_failure,
    decode_refusal_rule,
)
from tier_local.network import Roster
from tier_local.privacy.masking import UnmaskedSum
from tier_local.report import ExclusionReason, SiteLosses, finite_or_none
from tier_local.rules import Rule
from tier_local.server.optimizer import ServerAdamW
from tier_local.server.replies import FetchedReply, ReplyKind
from tier_local.site.swarm import select_aggregator
from tier_local.training.schedule import compute_learning_rates
from tier_local.training.scoring import StratumSums
from tier_local.transfers import FileTransport, publish_adapter, publish_chunks

_WORK_TIME_SHARE, _MASKING_TIME_SHARE = 0.8, 0.3


@dataclass(frozen=True)
class SiteRequest:
    """A message to deliver, with its recipients and its named adapters, which may be loaded lazily."""

    message: Request
    sites: Collection[str]
    adapters: Iterable[tuple[str, Tensors]]
    proposals: Mapping[str, Buffer] = field(default_factory=dict)
    """The files that the message's recipes use, by digest."""
    meter: TrafficMeter = field(default_factory=TrafficMeter)
    """The server's transport must count here the bytes that it moves for this request."""
    updates: Mapping[str, Buffer] = field(default_factory=dict)
    """The encrypted updates to relay to a swarm's aggregator, by sender."""
    spare_sites: int = 0
    """The number of further site failures that the job tolerates."""
    needs_precheck: bool = False
    """Whether no site may start before enough of them have accepted the work."""
    turn: int = 0
    turns: int = 1
    """In a cycle, this request's position among those of its inner round, and their number."""
    time_share: float = 1.0
    """The fraction of its time that it may use. Secure aggregation needs the rest for later requests."""

    @property
    def min_replies(self) -> int:
        """The number of successful replies without which the job fails."""
        return len(self.sites) - self.spare_sites

    @property
    def reply_kind(self) -> ReplyKind:
        """The kind of work requested from the sites."""
        match self.message:
            case Mask():
                return self.message.part
            case Unmask():
                return "seed"
            case Precheck():
                return "precheck"
        return "average" if self.updates else "work"

    def publish(self, transport: FileTransport, manifest: Manifest, folder: Path) -> Request:
        """Offer this request's adapters for download; return the message that tells sites where they are.

        Args:
            transport: Serves the files.
            manifest: The adapters' tensor names, shapes and dtypes.
            folder: Where to create the temporary files.
        """
        files = {name: publish_adapter(transport, manifest, each, folder) for name, each in self.adapters}
        proposals, updates = (
            {name: publish_chunks(transport, split_buffer(data), folder) for name, data in each.items()}
            for each in (self.proposals, self.updates)
        )
        published = {"adapters": files, "proposals": proposals, "updates": updates}
        return self.message.model_copy(update={name: each for name, each in published.items() if each})


Send = Callable[[SiteRequest], Mapping[str, FetchedReply]]
"""Delivers a request, and returns the replies and failures that arrived in time, by site."""


def run_workflow(
    job: Job, roster: Roster, inputs: Mapping[str, Buffer], send: Send, result_file: Path
) -> Outcome:
    """Have a network's hospitals (sites) train or evaluate adapters, and aggregate their replies.

    A site that fails or does not reply to a request gets no further work in this job.

    Args:
        job: The work.
        roster: The sites, and how many of them are required.
        inputs: The job's unvalidated files, by digest.
        send: Sends a request to the sites and returns their replies.
        result_file: Receives the adapter of a training job.

    Raises:
        InnerRoundError: Too few sites succeeded. Carries the first failed site's error, and is a
            `SiteRefusalError` if that site's policy refused.
    """
    spec, files = job.spec, {name: inputs[digest] for name, digest in job.adapters.items()}
    adapters = {name: extract_adapter(spec, files[name]) for name in files}
    digests = {
        name: digest_chunks(spec.manifest.iter_chunks(adapter))
        for name, adapter in adapters.items()
        if len(files[name]) != spec.manifest.file_bytes
    }
    if job.kind == "train" and spec.training.workflow == "swarm":
        roster = roster.model_copy(update={"min_sites": len(roster.sites)})
    if spec.training.secure_aggregation and job.kind != "statistics":
        if len(roster.sites) < MIN_MASKING_SITES or job.destination == "site_report":
            raise InvalidInputError(
                f"secure aggregation needs at least {MIN_MASKING_SITES} sites, and allows no site report"
            )
        roster = roster.model_copy(update={"min_sites": max(roster.min_sites, MIN_MASKING_SITES)})
    sites = _Participants(roster, send, {digest: inputs[digest] for digest in job.proposal_digests})
    header = JobHeader.from_job(job, roster)
    if job.kind == "train":
        first = InnerRound(total=spec.training.max_inner_rounds)
        message = Train(job=header, inner_round=first, adapter_digests=digests)
        with tempfile.TemporaryFile(dir=result_file.parent) as moments_file:
            optimizer = ServerAdamW(spec, moments_file) if spec.training.gradient_averaging else None
            outcome = _train(sites, message, spec, adapters[PARENT], optimizer, result_file)
    elif job.kind == "statistics":
        outcome = _aggregate_statistics(sites.request(Statistics(job=header), ()).values())
    elif spec.training.secure_aggregation:
        total = _SecureSums(
            sites,
            Evaluate(job=header, adapter_digests=digests).model_copy(update={"recipes": job.recipes}),
            adapters.items(),
        ).collect("vote")
        outcome = _aggregate_losses(spec, [masked_sums.read_vote_sums(spec, job.evaluated_adapters, total)])
    else:
        replies = sites.request(
            Evaluate(job=header, adapter_digests=digests).model_copy(update={"recipes": job.recipes}),
            adapters.items(),
        )
        outcome = _aggregate_losses(spec, [each.sums for each in replies.values()])
        if job.destination == "site_report":
            outcome = outcome.model_copy(update={"site_losses": _list_site_losses(spec, replies, sites)})
    return outcome.model_copy(
        update={
            "sites": tuple(sites.active),
            "sites_left_out": sites.left_out,
            "traffic": sites.meter.traffic,
        }
    )


class _Participants:
    """The sites that still take part in a job, and the reason why each other one is left out."""

    def __init__(self, roster: Roster, send: Send, proposals: Mapping[str, Buffer]) -> None:
        self._roster, self._send, self._proposals = roster, send, proposals
        self.meter = TrafficMeter()
        self.active = sorted(roster.sites)
        self.left_out: dict[str, ExclusionReason] = {}
        self.refusals: dict[str, Rule] = {}
        self._has_asked = False

    def request(
        self, message: Request, adapters: Iterable[tuple[str, Tensors]], time_share: float = 1.0
    ) -> dict[str, FetchedReply]:
        """Send a message to all remaining sites; see `send`."""
        return self.send(SiteRequest(message, self.active, adapters, self._proposals, time_share=time_share))

    def send(self, request: SiteRequest, *, needs_all: bool = False) -> dict[str, FetchedReply]:
        """Return the successful replies in order of site name, or raise if too few sites remain."""
        needs_precheck, self._has_asked = not (self._has_asked or isinstance(request.message, Precheck)), True
        required = len(self.active) if needs_all else self._roster.min_sites
        spare_sites = len(self.active) - required
        replies = self._send(
            replace(request, meter=self.meter, spare_sites=spare_sites, needs_precheck=needs_precheck)
        )
        for site in request.sites:
            if site not in replies:
                self.left_out[site] = "no reply"
            elif decode_failure(replies[site].meta) is not None:
                self.left_out[site] = "failed"
                if rule := decode_refusal_rule(replies[site].meta):
                    self.refusals[site] = rule
        self.active = [site for site in self.active if site not in self.left_out]
        if len(self.active) < required:
            raise self._explain_shortfall(replies, required)
        return {site: replies[site] for site in self.active if site in request.sites}

    def restrict_to(self, cohort: Collection[str]) -> None:
        """Leave out the sites that missed an earlier attempt, if all of its cohort remain and suffice."""
        if len(set(cohort)) >= self._roster.min_sites and set(cohort) <= set(self.active):
            self.left_out |= {site: "no reply" for site in self.active if site not in cohort}
            self.active = sorted(set(cohort))

    def _explain_shortfall(self, replies: Mapping[str, FetchedReply], required: int) -> Exception:
        for site in sorted(replies):
            if (failure := decode_failure(replies[site].meta)) is not None:
                if (rule := decode_refusal_rule(replies[site].meta)) is not None:
                    return SiteRefusalError(site, rule)
                exit_code, message = failure
                error = InvalidInputError if exit_code is ExitCode.BAD_INPUT else JobFailedError
                return error(f"site {site}: {message}")
        deadline_unix_s = self._roster.reply_deadline_unix_s
        is_time_up = time.time() >= deadline_unix_s
        why = "" if is_time_up else f": {PROCESS_KILLED_MESSAGE}"
        silent = ", ".join(site for site, reason in self.left_out.items() if reason == "no reply")
        return JobFailedError(
            f"{len(self.active)} sites replied, {required} are required; no reply from {silent}{why}"
        )


class _SecureSums:
    """Server side of `secure_aggregation`. The constructor has the sites do the work and send their keys."""

    def __init__(
        self, sites: _Participants, message: Request, adapters: Iterable[tuple[str, Tensors]]
    ) -> None:
        self.replies = sites.request(message, adapters, _WORK_TIME_SHARE)
        self._sites, self._message = sites, message
        self._is_cohort_fixed = False
        earlier = {site: each.reply.earlier_cohort for site, each in self.replies.items()}
        for cohort in earlier.values():
            if all(earlier.get(site) in ((), cohort) for site in cohort):
                sites.restrict_to(cohort)

    def collect(self, part: MaskedPart, adapters: Sequence[tuple[str, Tensors]] = ()) -> UnmaskedSum:
        """Have the sites mask their results, again after every drop-out, and unmask the sum."""
        job, inner = self._message.job, self._message.inner_round
        while True:
            keys = {site: key for site in self._sites.active if (key := self.replies[site].reply.masking_key)}
            uploads = self._request(Mask(job=job, inner_round=inner, part=part, keys=keys), adapters)
            if uploads.keys() == keys.keys():
                break
        self._is_cohort_fixed = True
        signatures = {site: each.reply.cohort_signature or "" for site, each in uploads.items()}
        seeds = self._request(Unmask(job=job, inner_round=inner, signatures=signatures), ())
        return UnmaskedSum(
            [each.encrypted_update for each in uploads.values() if each.encrypted_update],
            [each.reply.self_mask_seed for each in seeds.values() if each.reply.self_mask_seed],
        )

    def average(self, spec: TaskSpec, start: Tensors, folder: Path) -> Tensors:
        """Return the weighted mean of the sites' adapters or gradients, in a temporary file in `folder`."""
        result = start
        for part in masked_sums.list_parts(spec):
            total = self.collect(part, [(PARENT, result)] if part == "lora_A" else [])
            slices = masked_sums.apply_update_sum(spec, part, result, total)
            result = spec.manifest.decode(mmap_chunks(spec.manifest.encode_slices(slices), folder))
        return result

    def _request(
        self, step: Mask | Unmask, adapters: Sequence[tuple[str, Tensors]]
    ) -> dict[str, FetchedReply]:
        request = SiteRequest(step, self._sites.active, adapters, time_share=_MASKING_TIME_SHARE)
        return self._sites.send(request, needs_all=self._is_cohort_fixed)


def _train(
    sites: _Participants,
    message: Train,
    spec: TaskSpec,
    adapter: Tensors,
    optimizer: ServerAdamW | None,
    result_file: Path,
) -> Outcome:
    training = spec.training
    history: list[dict[str, Reply]] = []

    def run_inner_round(message: Train, start: Tensors) -> Iterable[bytes | memoryview]:
        if training.workflow != "fedavg":
            run = _train_cyclic if training.workflow == "cyclic" else _train_swarm
            by_site, trained = run(sites, message, spec, start)
            history.append(by_site)
            return spec.manifest.iter_chunks(trained)
        if training.secure_aggregation:
            sums = _SecureSums(sites, message, [(PARENT, start)])
            replies, tensors, weights = sums.replies, [sums.average(spec, start, result_file.parent)], [1]
        else:
            replies = sites.request(message, [(PARENT, start)])
            weights = compute_site_weights(training, [each.reply.records for each in replies.values()])
            tensors = [each.adapter for each in replies.values() if each.adapter is not None]
        history.append({site: each.reply for site, each in replies.items()})
        if optimizer is None:
            return federated_average(tensors, weights, spec, start)
        step = StepRange(len(history) - 1, len(history), _count_inner_rounds(training, history[0]))
        (learning_rate,) = compute_learning_rates(training, message.job.round_number, step)
        return optimizer.step(start, tensors, weights, learning_rate)

    result = run_inner_round(message, adapter)
    inner_rounds = _count_inner_rounds(training, history[0])
    for next_round in range(2, inner_rounds + 1):
        average = mmap_chunks(result, result_file.parent)
        adapter = spec.manifest.decode(average)
        message = message.model_copy(
            update={
                "inner_round": InnerRound(
                    number=next_round, total=inner_rounds, start_digest=sha256_digest(average)
                )
            }
        )
        result = run_inner_round(message, adapter)
    with result_file.open("wb") as file:
        file.writelines(result)
    if len(sites.active) == 1 and sites.left_out:
        # The metrics would describe a single hospital, so omit them.
        return Outcome(losses_nats={"first": None, "last": None})
    # The loss of a single batch is noisy, so average a quarter of the steps, as a site does otherwise.
    window = max(1, inner_rounds // 4) if training.gradient_averaging else 1
    return _aggregate_metrics([[replies[site] for site in sites.active] for replies in history], window)


def _train_cyclic(
    sites: _Participants, message: Train, spec: TaskSpec, adapter: Tensors
) -> tuple[dict[str, Reply], Tensors]:
    """Pass the adapter from site to site once (doi:10.1093/jamia/ocy017); return replies and result."""
    if message.inner_round.number == 1:
        sites.request(Precheck(job=message.job, inner_round=message.inner_round), ())
    # The result leans towards the last site's records, so the order rotates from round to round.
    first = (message.job.round_number - 1) % len(sites.active)
    order, replies = sites.active[first:] + sites.active[:first], {}
    for turn, site in enumerate(order):
        request = SiteRequest(message, [site], [(PARENT, adapter)], turn=turn, turns=len(order))
        if (fetched := sites.send(request).get(site)) is not None:
            assert fetched.adapter is not None
            replies[site], adapter = fetched.reply, fetched.adapter
            digest = digest_chunks(spec.manifest.iter_chunks(adapter))
            message = message.model_copy(
                update={"inner_round": message.inner_round.model_copy(update={"start_digest": digest})}
            )
    return replies, adapter


def _train_swarm(
    sites: _Participants, message: Train, spec: TaskSpec, start: Tensors
) -> tuple[dict[str, Reply], Tensors]:
    """Relay the sites' encrypted updates to the aggregator; return their replies and its average."""
    replies, aggregator = sites.request(message, [(PARENT, start)]), select_aggregator(spec, message)
    updates = {site: each.encrypted_update for site, each in replies.items() if each.encrypted_update}
    average = sites.send(
        SiteRequest(
            Aggregate(
                job=message.job, inner_round=message.inner_round, adapter_digests=message.adapter_digests
            ),
            [aggregator],
            [(PARENT, start)],
            updates=updates,
        )
    )[aggregator].adapter
    assert average is not None
    return {site: each.reply for site, each in replies.items()}, average


def _count_inner_rounds(training: Training, first_replies: Mapping[str, Reply]) -> int:
    if not training.gradient_averaging:
        return training.inner_rounds
    # Every site contributes a batch to every step, so an epoch takes as long as at a site of average size.
    return training.count_steps(sum(reply.records for reply in first_replies.values()) // len(first_replies))


def _aggregate_metrics(inner_rounds: Sequence[Sequence[Reply]], window: int) -> Outcome:
    """Sum the sites' counts, and average their losses over the first and the last `window` inner rounds."""
    last = inner_rounds[-1]
    return Outcome(
        records=sum(reply.records for reply in last),
        records_too_long=sum(reply.records_too_long for reply in last),
        trained_tokens=sum(reply.trained_tokens for replies in inner_rounds for reply in replies),
        devices=Counter(reply.device for reply in last if reply.device is not None),
        losses_nats={
            "first": _mean_loss_nats([reply.first_loss_nats for reply in chain(*inner_rounds[:window])]),
            "last": _mean_loss_nats([reply.last_loss_nats for reply in chain(*inner_rounds[-window:])]),
        },
    )


def _mean_loss_nats(site_losses: Sequence[float | None]) -> float | None:
    """Return the mean loss, or None if any site's loss is withheld or not finite."""
    losses = [loss for loss in site_losses if loss is not None]
    return finite_or_none(float(np.mean(losses))) if len(losses) == len(site_losses) else None


def _aggregate_statistics(replies: Iterable[FetchedReply]) -> Outcome:
    total = DatasetStatistics.total([each.reply.statistics for each in replies if each.reply.statistics])
    try:
        return Outcome(statistics=DatasetStatistics(**dict(total)))
    except ValidationError:
        raise JobFailedError("the sites' statistics exceed the limits of a report") from None


def _list_site_losses(
    spec: TaskSpec, replies: Mapping[str, FetchedReply], sites: _Participants
) -> dict[str, SiteLosses]:
    rules = {site: rule.value for site, rule in sites.refusals.items()}
    rows = {
        site: SiteLosses(left_out=reason, rule=rules.get(site)) for site, reason in sites.left_out.items()
    }
    for site, reply in replies.items():
        own = _aggregate_losses(spec, [reply.sums])
        rows[site] = SiteLosses(records=own.records, losses_nats=own.losses_nats)
    return dict(sorted(rows.items()))


def _aggregate_losses(spec: TaskSpec, sums: Sequence[Mapping[str, StratumSums]]) -> Outcome:
    totals = {name: StratumSums.total([each[name] for each in sums]) for name in sorted(sums[0])}
    min_records = spec.data.min_stratum_records
    losses = {name: total.loss_nats(min_records, spec.data.stratum_weights) for name, total in totals.items()}
    if spec.privacy is not None:
        # Noise can make losses negative. Shifting all of them keeps their differences, which decide a vote.
        lowest = float(np.nanmin([0.0, *losses.values()]))
        losses = {name: loss - lowest for name, loss in losses.items()}
    return Outcome(
        records=totals[PARENT].records,
        strata=totals[PARENT].count_strata(min_records),
        losses_nats={name: finite_or_none(loss) for name, loss in losses.items()},
    )
