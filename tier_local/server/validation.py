"""Server side of a validation: sum the sites' results, and keep apart only those that may be named."""

import logging
from collections import Counter
from collections.abc import Mapping

from pydantic import ValidationError

from contracts.adapter.manifest import Tensors
from contracts.api.statistics import DatasetStatistics
from contracts.job import PARENT, Job
from contracts.validation.pooling import Pool, choose_main_metric, pool_subgroups
from contracts.validation.statistics import Absence, CohortStatistics, NetworkValidation, ValidationStatistics
from tier_local.common.errors import JobFailedError
from tier_local.messages import Failure, Statistics, Validate, ValidationReply
from tier_local.server.participants import OutgoingRequest, Participants, Send
from tier_local.server.replies import ReplyReader

_log = logging.getLogger(__name__)

_MODEL_TIME_SHARE = 0.8
"""The rest of the job's time is for counting the records."""


def validate_model(
    job: Job, sites: Participants, send: Send, request: Validate, adapter: Tensors
) -> NetworkValidation:
    """Have the sites evaluate a model and describe their records. Raises as `Participants.ask` does."""
    read = ReplyReader.read_validation
    replies = sites.ask(
        OutgoingRequest(request, read, sites.active, {PARENT: adapter}, time_share=_MODEL_TIME_SHARE)
    )
    absent = Counter[Absence](
        "refused" if site in sites.refusals else why for site, why in sites.left_out.items()
    )
    parts = {site: each.statistics for site, each in replies.items()}
    metric = choose_main_metric([each.test for each in parts.values()], job.spec.data)
    pool = Pool({site: each.test for site, each in parts.items()}, metric)
    if pool.outlier is not None:
        absent["outlier"] += 1
        replies = {site: each for site, each in replies.items() if site != pool.outlier}
    report = NetworkValidation(
        task_digest=job.spec.digest,
        model_digest=job.parent_digest,
        statistics=_add_up({site: parts[site] for site in replies}, pool),
        hospitals=_select_named(replies),
        absent_sites=absent,
        cohort=_count_records(send, request, replies),
    )
    try:
        return NetworkValidation.model_validate(report.model_dump())
    except ValidationError:
        raise JobFailedError("the sites' results exceed the limits of a report") from None


def _add_up(parts: Mapping[str, ValidationStatistics], pool: Pool) -> ValidationStatistics:
    """Return the sum of the sites that count in `pool`, with each subgroup pooled by the same rule."""
    subgroups = pool_subgroups(parts, pool.metric)
    pools = {f"{column}: {name}": each for column, own in subgroups.items() for name, each in own.items()}
    for name, each in ({"all patients": pool} | pools).items():
        if each.outlier is not None:
            _log.warning("the validation of %r leaves out %s: most sites contradict it", name, each.outlier)
    totals = {column: {name: each.total for name, each in own.items()} for column, own in subgroups.items()}
    total = ValidationStatistics.total(list(parts.values()))
    return total.model_copy(update={"test": pool.total, "subgroups": totals})


def _select_named(replies: Mapping[str, ValidationReply]) -> dict[str, CohortStatistics]:
    # Not by the number of patients, which noise can turn into 0.
    tested = {
        site: test for site, each in replies.items() if (test := each.statistics.test).risks or test.metrics
    }
    named = {site: each for site, each in tested.items() if replies[site].may_be_named}
    if named and len(tested) - len(named) == 1:
        # The total minus the named hospitals would show the one that has not consented.
        del named[min(named, key=lambda site: named[site].patients)]
    return named


def _count_records(
    send: Send, request: Validate, replies: Mapping[str, ValidationReply]
) -> DatasetStatistics | None:
    """Return the sum of the sites' statistics. A site without the grant or budget for them is left out."""
    count, parts = Statistics(job=request.job.model_copy(update={"kind": "statistics"})), []
    for site, each in send(
        OutgoingRequest(count, ReplyReader.read_statistics, replies.keys(), spare_sites=len(replies))
    ).items():
        if not isinstance(each, Failure):
            all_tested = {"heldout_records": 0, "test_records": each.records}
            parts.append(
                each.model_copy(update=all_tested) if replies[site].statistics.external_sites else each
            )
    return DatasetStatistics.total(parts) if parts else None
