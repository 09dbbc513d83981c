"""Server side of a validation: sum the sites' results, and keep apart only those that may be named."""

from collections import Counter
from collections.abc import Mapping

from pydantic import ValidationError

from contracts.adapter.manifest import Tensors
from contracts.api.statistics import DatasetStatistics
from contracts.job import PARENT, Job
from contracts.validation.statistics import Absence, CohortStatistics, NetworkValidation, ValidationStatistics
from tier_local.common.errors import JobFailedError
from tier_local.messages import Failure, Statistics, Validate, ValidationReply
from tier_local.server.participants import OutgoingRequest, Participants, Send
from tier_local.server.replies import ReplyReader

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
    report = NetworkValidation(
        task_digest=job.spec.digest,
        model_digest=job.parent_digest,
        statistics=ValidationStatistics.total([each.statistics for each in replies.values()]),
        hospitals=_select_named(replies),
        absent_sites=absent,
        cohort=_count_records(send, request, replies),
    )
    try:
        return NetworkValidation.model_validate(report.model_dump())
    except ValidationError:
        raise JobFailedError("the sites' results exceed the limits of a report") from None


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
