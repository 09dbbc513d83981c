"""The review of a task, for the person who decides about it."""

import json
from collections.abc import Callable, Sequence
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from pydantic import BaseModel

from contracts.job import GrantedUse
from contracts.task import TaskSpec
from contracts.validation.precision import describe_precision
from tier_local.hospital.budget_outlook import RetrainingOutlook, predict_budget
from tier_local.hospital.dataset_fit import DatasetSize
from tier_local.hospital.decisions import name_dataset
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.round_forecast import update_forecast
from tier_local.hospital.summary import TaskSummary
from tier_local.hospital.tasks import HospitalTask
from tier_local.site.forecast import review_forecast
from tier_local.site.policy import approval, consent
from tier_local.site.policy.schema import ROUND_USES, Grant
from tier_local.site.policy.task_review import (
    Facts,
    Risk,
    describe_changes,
    describe_grant,
    describe_status_sharing,
    describe_task,
    find_reliance_risks,
    find_risks,
)

if TYPE_CHECKING:
    from collegium.common.machine.api.store import ApiStore

APPROVAL_ACTION, REFUSAL_ACTION = "approve task {digest}", "refuse task {digest}"
"""The audit log's texts for the two decisions."""
_EXAMPLE_PATIENTS = 1000


class _Patients(NamedTuple):
    """The hashes of the patients whom records name, and the number of all patients."""

    named: set[bytes]
    size: int


class DecisionRecord(BaseModel):
    """The author and time of the current decision about a task, from the audit log's row."""

    principal: str
    role: str
    time_unix_s: int
    audit_row: int


class OfferReview(HospitalTask):
    """A task's use of the hospital's records in plain language, and its risks.

    `summary` answers five questions, and `details` has sections of facts by their labels.
    `default_dataset` is the one that an approval gets unless it names another. `conflict` says why the data
    set of a planned approval cannot serve the task, and `needs_waiver` whether a waiver is what it lacks.
    Only the approval itself checks the stored values. At a single hospital, it also accepts the `terms`.
    `retraining` is what remains of the patients' privacy budgets afterwards, if they limit the task.
    `changes` is how a planned approval differs from the current one. Send `decision_digest` back with a
    decision, which then fails if somebody else has decided meanwhile.
    """

    summary: Facts
    warnings: list[Risk]
    details: dict[str, Facts]
    terms: list[str]
    default_dataset: str
    planned_rounds: int
    noise_peers: list[str]
    """The hospitals on which an approval can rely for their shares of the noise."""
    has_base_model: bool
    retraining: RetrainingOutlook | None = None
    conflict: str | None = None
    needs_waiver: bool = False
    is_waived: bool
    """Whether differential privacy is waived for the data set that the task has, or would get."""
    changes: Facts
    decision_digest: str
    decided: DecisionRecord | None = None

    def to_audit_detail(self) -> dict[str, Any]:
        """Return what the audit log keeps of an approval: the grant, and any terms and waiver."""
        extras = {"terms": self.terms, "privacy_waived": self.is_waived}
        grant = self.grant.model_dump(mode="json") if self.grant else {}
        return grant | {key: value for key, value in extras.items() if value}

    def describe_fully(self) -> str:
        """Return the whole review for a terminal."""
        blocks = [[f"{question}: {sentence}" for question, sentence in self.summary.items()]]
        blocks.append([f"WARNING ({risk.code}): {risk.message}" for risk in self.warnings])
        if self.terms:
            blocks.append(
                ["The consortium's terms, which your approval accepts", *map("  {}".format, self.terms)]
            )
        for title, facts in (
            self.details | ({"What this changes": self.changes} if self.changes else {})
        ).items():
            blocks.append([title, *(f"  {label + ':':<12} {text}" for label, text in facts.items())])
        return "\n\n".join("\n".join(lines) for lines in blocks if lines)


def review_task(
    hospital: Hospital, spec: TaskSpec, grant: Grant | None = None, records: Path | None = None
) -> OfferReview:
    """Describe a task for the person who decides about it, with a planned grant or else its own.

    `records` is the file that is about to become the grant's data set.
    """
    view = hospital.read_task_view()
    policy, status = view.policy, view.summarize(spec.digest, spec)
    details, warnings = describe_task(spec, grant := grant or status.grant), find_risks(spec, policy)
    details["What is sent"]["Your status"] = describe_status_sharing(policy)
    offer, planned_rounds = view.inbox.offers.get(spec.digest), approval.count_planned_rounds(spec)
    if offer and offer.rounds > (grant.rounds if grant else planned_rounds):
        message = f"The network announces {offer.rounds} rounds. To take part, approve that many."
        warnings.append(Risk("more_rounds", message))
    dataset = grant.dataset if grant else name_dataset(hospital, spec)
    read_patients = cache(partial(_read_patients, hospital, spec, dataset, records))
    if grant:
        granted = details["The approval"] = describe_grant(spec, grant, policy)
        if not set(grant.uses).isdisjoint(ROUND_USES):
            granted["Forecast"], missed = review_forecast(hospital.settings.state_folder, spec, policy)
            warnings += missed
        if "validate" in grant.uses:
            granted["Precision"] = _predict_precision(hospital, spec, grant, read_patients().size)
            warnings += _find_split_risks(hospital, spec, grant)
        if grant.outside_weights:
            accepted = " and ".join(each.replace("-", " ") for each in grant.outside_weights)
            message = f"You accept the author's {accepted}. Crafted weights can copy records into an update."
            warnings.append(Risk("outside_weights", message))
        warnings += find_reliance_risks(grant)
        if folder := hospital.settings.find_datasets().get(dataset):
            size = DatasetSize.measure(hospital.open_records(folder))
            if reasons := "; ".join(size.list_shortfalls(policy, spec, grant.uses)):
                warnings.append(
                    Risk("too_few_records", f"Your site will refuse work on {dataset}: {reasons}.")
                )
    if is_waived := policy.get_dataset(dataset).privacy_waived:
        effect = (
            "Whoever approves this task lets it use these records without any guarantee."
            if spec.privacy is None
            else "Your limits on ε do not apply, and this task's ε does not cover what other tasks reveal "
            "about the same patients."
        )
        warnings.append(Risk("waived_dataset", f"Differential privacy is waived for {dataset}. {effect}"))
    asked: Sequence[GrantedUse] = ["statistics"] if status.is_feasibility else approval.DEFAULT_USES
    uses, retraining = grant.uses if grant else asked, None
    if spec.privacy is not None and not is_waived:
        state, facts = hospital.settings.state_folder, details["The approval" if grant else "What is sent"]
        outlook = predict_budget(state, policy, spec, uses, dataset, read_patients().named)
        facts |= outlook.to_facts()
        warnings, retraining = warnings + outlook.list_risks(), outlook.retraining
    origin = offer.origin if offer else None
    summary = TaskSummary(spec, hospital.settings.network, policy, uses, grant, status.task, origin)
    return OfferReview(
        **dict(status),
        summary=summary.to_facts(),
        details=details,
        terms=list(offer.terms.describe()) if offer and offer.terms else [],
        default_dataset=name_dataset(hospital, spec),
        planned_rounds=planned_rounds,
        noise_peers=sorted({*policy.peers, *(status.grant.relies_on if status.grant else ())} - {policy.site})
        if spec.shares_noise
        else [],
        has_base_model=spec.base_model.source.kind != "none",
        warnings=warnings,
        retraining=retraining,
        is_waived=is_waived,
        changes=describe_changes(status.grant, grant) if status.grant and grant else {},
        decision_digest=approval.hash_decision(policy, spec.digest),
    )


def add_decision_record(review: OfferReview, store: "ApiStore") -> OfferReview:
    """Add who made the current decision, and the terms that it accepted. An edit of the policy has no row."""
    if review.grant is None and review.state != "refused":
        return review
    action = APPROVAL_ACTION if review.grant else REFUSAL_ACTION
    if (event := store.find_last_done(action.format(digest=review.spec_digest))) is None:
        return review
    detail = json.loads(event.detail or "{}")
    if review.grant and not review.grant.model_dump(mode="json").items() <= detail.items():
        return review
    decided = DecisionRecord(
        principal=event.principal, role=event.role, time_unix_s=event.time_unix_s, audit_row=event.number
    )
    return review.model_copy(update={"decided": decided, "terms": review.terms or detail.get("terms", [])})


def forecast(
    hospital: Hospital, spec: TaskSpec, grant: Grant, records: Path | None, progress: Callable[[str], None]
) -> None:
    """Time a round for the task's review, if the grant has rounds. `records` is as in `review_task`."""
    if not set(grant.uses).isdisjoint(ROUND_USES):
        update_forecast(hospital.settings.site_file(), spec, grant.dataset, records, progress)


def _read_patients(hospital: Hospital, spec: TaskSpec, dataset: str, file: Path | None) -> _Patients:
    """Return the patients of a data file, or else of the data set, if that is registered."""
    if file is None:
        folder = hospital.settings.find_datasets().get(dataset)
        records = list(hospital.open_records(folder).read_all()) if folder else []
        size = len({each.owner for each in records})
        return _Patients({each.patient for each in records if each.patient}, size)
    from tier_local.learning.tasks.check import read_patient_ids

    identifiers, rows = read_patient_ids(spec.data, file)
    with consent.open_ledger(hospital.settings.state_folder) as ledger:
        return _Patients(set(map(ledger.hash_patient, identifiers)), len(identifiers) or rows)


def _predict_precision(hospital: Hospital, spec: TaskSpec, grant: Grant, patients: int) -> str:
    """Say what a validation at this hospital could report. It does not know the others' sizes."""
    subject = "your hospital"
    if not patients:
        patients, subject = _EXAMPLE_PATIENTS, f"a hospital with {_EXAMPLE_PATIENTS:,} patients"
    if set(grant.uses).isdisjoint(ROUND_USES):
        return f"alone, {subject} has {describe_precision(spec, patients, 1, 0)}"
    share = _find_test_share(hospital, spec, grant)
    registered = spec.model_copy(update={"data": spec.data.model_copy(update={"test_share": share})})
    return f"alone, {subject} has {describe_precision(registered, share * patients, 1, patients)}"


def _find_split_risks(hospital: Hospital, spec: TaskSpec, grant: Grant) -> list[Risk]:
    share, planned = _find_test_share(hospital, spec, grant), spec.data.test_share
    if share == planned or set(grant.uses).isdisjoint(ROUND_USES):
        return []
    message = (
        f"The task plans to test on {planned:.0%} of your patients, but {grant.dataset} was registered "
        f"with {share:.0%}. Approve it for a new data set, and register the records there."
    )
    if share < planned:
        return [Risk("small_test_part", message)]
    message += " Otherwise fewer patients train, and a continued model may have seen its test patients."
    return [Risk("large_test_part", message)]


def _find_test_share(hospital: Hospital, spec: TaskSpec, grant: Grant) -> float:
    """Return the share with which a grant's records were registered, or else the task's."""
    folder = hospital.settings.find_datasets().get(grant.dataset)
    provenance = hospital.read_provenance(grant.dataset, folder) if folder else None
    return (provenance or spec).data.test_share
