"""Server side of a job, independent of NVFlare: what to ask the sites, and how to combine the replies."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path

import numpy as np
from pydantic import ValidationError

from contracts.adapter.manifest import Buffer, Tensors
from contracts.api.statistics import DatasetStatistics
from contracts.digests import sha256_digest
from contracts.job import PARENT, Job
from contracts.sanitize import sanitize_excerpt
from contracts.task.label_correction import LabelMix
from contracts.task.recipe import find_aggregate
from contracts.validation.voter_metric import compute_voter_metric
from tier_local.aggregation.votes import compute_heldout_metric, score_loss_changes, sum_votes
from tier_local.common.errors import PROCESS_KILLED_MESSAGE, JobFailedError
from tier_local.common.files import mmap_chunks
from tier_local.common.network import Roster
from tier_local.common.report import ExclusionReason, finite_or_none
from tier_local.common.rules import Rule
from tier_local.messages import (
    JOB_KIND_LABELS,
    Deliver,
    DryRun,
    Evaluate,
    Failure,
    InnerRound,
    JobHeader,
    MeasureLabels,
    Statistics,
    Train,
    TrainingMetrics,
    Validate,
)
from tier_local.server.outcome import DryRunFailure, Outcome
from tier_local.server.participants import OutgoingRequest, Participants, Send
from tier_local.server.replies import ReplyReader, VoteSums
from tier_local.server.strategies import open_strategy
from tier_local.server.sums import select_summation
from tier_local.server.validation import validate_model


def run_workflow(
    job: Job, roster: Roster, inputs: Mapping[str, Buffer], send: Send, result_file: Path
) -> Outcome:
    """Have a network's sites do a job, and aggregate their replies.

    Args:
        job: The work.
        roster: The sites, and how many of them are required.
        inputs: The job's unvalidated files, by digest.
        send: Delivers requests to the sites.
        result_file: Receives the adapter of a training job. Its folder takes temporary files.

    Raises:
        InnerRoundError: Too few sites succeeded; see `Participants.ask`.
    """
    header, sites, manifest = JobHeader.from_job(job, roster), Participants(roster, send), job.spec.manifest
    if job.is_dry_run:
        return Outcome(dry_run_failures=tuple(_dry_run(header, roster.sites, send)))
    if job.kind == "deliver":
        return _deliver(Deliver(job=header), inputs[job.parent_digest], roster.sites, send)
    adapters = {name: manifest.decode(inputs[digest]) for name, digest in job.adapters.items()}
    if job.kind == "train":
        first = InnerRound(total=header.get_training(job.spec).max_inner_rounds)
        train = Train(job=header, inner_round=first)
        outcome = _train(job, sites, train, adapters[PARENT], result_file)
    elif job.kind == "evaluate":
        outcome = _evaluate(job, sites, header, adapters, inputs, result_file.parent)
    elif job.kind == "validate":
        validate = Validate(job=header)
        outcome = Outcome(validation=validate_model(job, sites, send, validate, adapters[PARENT]))
    else:
        counts = sites.ask(OutgoingRequest(Statistics(job=header), ReplyReader.read_statistics, sites.active))
        outcome = _aggregate_statistics(list(counts.values()))
    return outcome.model_copy(update={"sites": tuple(sites.active), "sites_left_out": sites.left_out})


def _deliver(request: Deliver, model: Buffer, sites: Sequence[str], send: Send) -> Outcome:
    """Send every site the model. One that has not approved the task does not count as left out."""
    replies = send(
        OutgoingRequest(request, ReplyReader.read_acceptance, sites, model=model, spare_sites=len(sites))
    )
    rules = {site: each.rule for site, each in replies.items() if isinstance(each, Failure)}
    left_out: dict[str, ExclusionReason] = {site: "no reply" for site in sites if site not in replies}
    left_out |= {site: "failed" for site, rule in rules.items() if rule is not Rule.TASKS}
    return Outcome(sites=tuple(sorted(replies.keys() - rules.keys())), sites_left_out=left_out)


def _dry_run(header: JobHeader, sites: Sequence[str], send: Send) -> Iterator[DryRunFailure]:
    """Yield whatever would prevent each site from training or voting."""
    for kind in JOB_KIND_LABELS:
        request = DryRun(job=header.model_copy(update={"kind": kind}))
        replies = send(OutgoingRequest(request, ReplyReader.read_acceptance, sites, spare_sites=len(sites)))
        for site in sites:
            if site not in replies:
                yield DryRunFailure(site=site, kind=kind, message=f"no reply: {PROCESS_KILLED_MESSAGE}")
            elif isinstance(failure := replies[site], Failure):
                message = sanitize_excerpt(failure.message)
                yield DryRunFailure(site=site, kind=kind, message=message, rule=failure.rule)


def _train(job: Job, sites: Participants, request: Train, parent: Tensors, result_file: Path) -> Outcome:
    with open_strategy(job, sites, result_file.parent) as strategy:
        result = strategy.run_inner_round(request, parent)
        history = [result.metrics]
        for number in range(2, result.inner_rounds + 1):
            start = mmap_chunks(result.chunks, result_file.parent)
            inner = InnerRound(number=number, total=result.inner_rounds, start_digest=sha256_digest(start))
            request = request.model_copy(update={"inner_round": inner})
            result = strategy.run_inner_round(request, job.spec.manifest.decode(start))
            history.append(result.metrics)
        with result_file.open("wb") as file:
            file.writelines(result.chunks)
    if len(sites.active) == 1 and sites.left_out:
        # The metrics would describe a single hospital, so omit them.
        return Outcome(losses_nats={"first": None, "last": None})
    metrics = [[each[site] for site in sites.active] for each in history]
    outcome = _aggregate_metrics(metrics, result.loss_window)
    if not request.job.measures_labels(job.spec):
        return outcome
    # The round's budget is spent, so its adapter must not be lost to a failure here.
    measure = MeasureLabels(job=request.job)
    mixes = sites.ask_optionally(
        OutgoingRequest(measure, ReplyReader.read_label_mix, sites.active, {PARENT: parent}, time_share=0.5)
    )
    pooled = LabelMix.pool(mixes, [each.records for each in metrics[-1]]) if mixes else None
    return outcome.model_copy(update={"label_mix": pooled})


def _evaluate(
    job: Job,
    sites: Participants,
    header: JobHeader,
    adapters: Mapping[str, Tensors],
    inputs: Mapping[str, Buffer],
    folder: Path,
) -> Outcome:
    # The recipes are valid only once the proposals have been published.
    request = Evaluate(job=header).model_copy(update={"recipes": job.recipes})
    proposals = {digest: inputs[digest] for digest in job.proposal_digests}
    if job.spec.has_noisy_votes:
        return _evaluate_with_noise(job, sites, request, adapters, proposals)
    if (probes := job.spec.probes) is None:
        votes = select_summation(job, sites, folder).collect_votes(request, adapters, proposals)
        return _aggregate_votes(job, votes)
    delivery = OutgoingRequest(
        request, ReplyReader.read_probe_vote, sites.active, adapters, proposals, probes=inputs[probes.digest]
    )
    vote, metric = sites.ask_one(delivery)
    return _aggregate_votes(job, [vote]).model_copy(update={"voter_metric": metric})


def _evaluate_with_noise(
    job: Job,
    sites: Participants,
    request: Evaluate,
    adapters: Mapping[str, Tensors],
    proposals: Mapping[str, Buffer],
) -> Outcome:
    """Measure an aggregate, or else score the candidates. A loss is minus a score, and the parent's 0."""
    losses: dict[str, float | None] = dict.fromkeys(sorted(job.evaluated_adapters), 0.0)
    if find_aggregate(job.recipes):
        cohorts = sites.ask(
            OutgoingRequest(request, ReplyReader.read_noisy_metric, sites.active, adapters, proposals)
        )
        return Outcome(
            losses_nats=losses, voter_metric=compute_voter_metric(job.spec.data, [*cohorts.values()])
        )
    votes = sites.ask(
        OutgoingRequest(request, ReplyReader.read_loss_changes, sites.active, adapters, proposals)
    )
    scores = score_loss_changes(job.spec.require_privacy(), [*votes.values()])
    return Outcome(losses_nats=losses | {name: -score for name, score in scores.items()})


def _aggregate_metrics(inner_rounds: Sequence[Sequence[TrainingMetrics]], window: int) -> Outcome:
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


def _aggregate_statistics(counts: Sequence[DatasetStatistics]) -> Outcome:
    total = DatasetStatistics.total(counts)
    try:
        return Outcome(statistics=DatasetStatistics(**dict(total)))
    except ValidationError:
        raise JobFailedError("the sites' statistics exceed the limits of a report") from None


def _aggregate_votes(job: Job, sums: Sequence[VoteSums]) -> Outcome:
    spec, aggregate = job.spec, find_aggregate(job.recipes)
    totals = {name: sum_votes([each[name] for each in sums]) for name in sorted(sums[0])}
    min_records = spec.data.min_stratum_records
    losses = {name: total.loss_nats(min_records, spec.data.loss_weights) for name, total in totals.items()}
    metric = compute_heldout_metric(spec, totals[aggregate]) if aggregate else None
    return Outcome(
        records=totals[PARENT].records,
        strata=totals[PARENT].count_strata(min_records),
        losses_nats={name: finite_or_none(loss) for name, loss in losses.items()},
        voter_metric=metric.with_initial(compute_heldout_metric(spec, totals[PARENT])) if metric else None,
    )
