"""A hospital's decisions about tasks, and about the plugins that they bring."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated, Literal

from pydantic import Field

from collegium.common.cli.output import CommandError, bad_input, print_status
from collegium.common.machine.api.tokens import Scope
from collegium.common.machine.errors import translate_errors
from collegium.common.machine.operations.commands import Yes, confirm
from collegium.common.machine.operations.declaration import (
    Caller,
    Deferred,
    IncomingFile,
    InUrl,
    LocalOnly,
    Operation,
    Upload,
)
from collegium.common.web.errors import NotAllowedError
from contracts.api.base import ListPage
from contracts.digests import Digest
from contracts.job import GrantedUse
from contracts.protocol.terms import MAX_ROUNDS
from contracts.task import TaskSpec
from contracts.task.plugin import MAX_PLUGIN_BYTES
from tier_local.common.files import mmap_file
from tier_local.common.network import SiteName
from tier_local.hospital import decisions, plugins, review
from tier_local.hospital.decisions import StartCheck
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.operations import datasets, models
from tier_local.hospital.operations.inputs import SpecFile, TaskDigest, pin_task
from tier_local.hospital.plugins import PluginSummary
from tier_local.hospital.registration import rehearse_registration
from tier_local.hospital.review import OfferReview
from tier_local.hospital.tasks import HospitalTask
from tier_local.learning.plugins.review import PluginReview, review_plugin
from tier_local.learning.plugins.store import parse_wheel, read_wheel
from tier_local.site import weights
from tier_local.site.offers import get_plugin_file
from tier_local.site.policy.approval import MAX_DAYS, hash_decision, require_decision
from tier_local.site.policy.schema import DatasetName, Grant, OutsideWeights

PluginDigest = Annotated[Digest, InUrl("The digest of the plugin's wheel.")]
SeenDecision = Annotated[
    Digest | None,
    InUrl("The review's `decision_digest`: fail if somebody has decided since.", has_option=False),
]


@dataclass(frozen=True)
class GrantChoices:
    """Options of a task's approval. One that is omitted stays as it is in the current approval."""

    dataset: Annotated[
        DatasetName | None,
        InUrl(
            "The data set that the task gets; `default` is the data folder. "
            "Default: that of its approval, or else a new one with the task's name."
        ),
    ] = None
    use: Annotated[
        list[GrantedUse] | None,
        InUrl(
            "train, evaluate, statistics or validate. Repeatable. "
            "Default: all; for a feasibility request, statistics."
        ),
    ] = None
    rounds: Annotated[
        int | None,
        Field(ge=1, le=MAX_ROUNDS),
        InUrl("The rounds in the task's terms. Default: as in its spec, or else 5."),
    ] = None
    days: Annotated[
        int | None, Field(ge=1, le=MAX_DAYS), InUrl("Days until the approval expires. Default: 90.")
    ] = None
    accept_weights: Annotated[
        list[Literal[OutsideWeights, ""]] | None,
        InUrl(
            "base-model or initial-adapter: trust these weights of the author. Repeatable. Empty for none."
        ),
    ] = None
    rely_on: Annotated[
        list[SiteName | Literal[""]] | None,
        InUrl(
            "A hospital among the policy's peers that you trust to add its share of the noise. Repeatable. "
            "Empty for none."
        ),
    ] = None

    def plan(self, hospital: Hospital, spec: TaskSpec) -> Grant:
        """Return the grant, with the defaults for this task."""
        accepted = self.accept_weights and [each for each in self.accept_weights if each]
        peers = self.rely_on and [each for each in self.rely_on if each]
        return decisions.plan_grant(
            hospital, spec, self.dataset, self.rounds, self.use, self.days, accepted, peers
        )


def _format_tasks(result: ListPage[HospitalTask]) -> str:
    return "\n".join(each.describe() for each in result.items) or "No task was offered or approved."


@Operation(route="GET /v1/tasks", command="tasks", scope=Scope.READ, for_reviewers=True, output=_format_tasks)
def list_tasks(hospital: Hospital, caller: Caller) -> ListPage[HospitalTask]:
    """List the offered and the approved tasks, newest first, with their state and for whom they wait."""
    return caller.paging.by_position(hospital.list_tasks())


@Operation(route="GET /v1/tasks/{digest}", command=None, scope=Scope.READ, for_reviewers=True)
def review_task(hospital: Hospital, caller: Caller, digest: TaskDigest, choices: GrantChoices) -> OfferReview:
    """Say in plain words what an offered task would do with the records, with its risks and details.

    With the parameters of an approval, it describes what that would grant and change.
    """
    spec = hospital.find_offer(digest)
    if choices == GrantChoices():
        return review.add_decision_record(review.review_task(hospital, spec), caller.store)
    grant = choices.plan(hospital, spec)
    shown = review.review_task(hospital, spec, grant)
    if (conflict := decisions.find_conflict(hospital, spec, grant.dataset)) is None:
        return shown
    return shown.model_copy(
        update={"conflict": str(conflict), "needs_waiver": conflict.code == "privacy_required"}
    )


def _forecast(
    hospital: Hospital, spec: TaskSpec, grant: Grant, progress: Callable[[str], None]
) -> OfferReview:
    review.forecast(hospital, spec, grant, None, progress)
    return review.review_task(hospital, spec, grant)


@Operation(route="POST /v1/tasks/{digest}/forecast", command=None, scope=Scope.POLICY, for_reviewers=True)
def forecast_task(hospital: Hospital, digest: TaskDigest, choices: GrantChoices) -> Deferred[OfferReview]:
    """Time a round of an offered task on synthetic examples, and describe an approval with that forecast.

    The hospital must have the task's base model.
    """
    spec = hospital.find_offer(digest)
    return Deferred(partial(_forecast, hospital, spec, choices.plan(hospital, spec)))


def _confirm_approval(
    hospital: Hospital,
    choices: GrantChoices,
    records: IncomingFile | None,
    digest: Annotated[Digest | None, InUrl("The task's digest. Default: the one undecided task.")] = None,
    spec: SpecFile = None,
    waive: Annotated[bool, LocalOnly("Also waive differential privacy for the data set.")] = False,
    yes: Yes = False,
) -> dict[str, object]:
    if yes and digest is None and spec is None:
        raise bad_input("--yes needs DIGEST or --spec: otherwise the server would choose what you approve")
    spec = spec or hospital.find_offer(digest)
    seen = hash_decision(hospital.read_policy(), spec.digest)
    task, grant = pin_task(hospital, digest, spec), choices.plan(hospital, spec)
    if records is not None:
        if grant.dataset in hospital.settings.find_datasets():
            # The site could start on the old records before the new ones replace them.
            remedy = "omit --records, or replace them with `collegium hospital dataset`"
            raise bad_input(f"{grant.dataset} has records: {remedy}", "dataset_exists")
        hospital.require_own_data_folder()
    review.forecast(hospital, spec, grant, file := records.save() if records else None, print_status)
    shown = review.review_task(hospital, spec, grant, file)
    print_status(shown.describe_fully() + "\n")
    action, waiver = f"let {shown.name} use the data set {grant.dataset} of {hospital.settings.name}", None
    if waive:
        described = hospital.get_protection(grant.dataset).describe_waiver()
        print_status("\n".join(described.disclosure) + "\n")
        action, waiver = f"waive differential privacy, and {action}", described.disclosure_digest
    if not yes:
        # Only the approval recomputes the initial adapter, because the site remembers the result.
        decisions.require_approvable(hospital, spec, grant, lambda *_: True, waiver)
        print_status("Compare the digest and the rounds with those that the consortium's council signed.")
        confirm(action)
    confirmed = {"decision_digest": seen, "disclosure_digest": waiver}
    return task | confirmed | {"grant": grant, "reviewed": shown, "asks": not yes}


def _approve(
    hospital: Hospital,
    spec: TaskSpec,
    grant: Grant,
    seen: str,
    waiver: str | None,
    file: Path | None,
    needs_forecast: bool,
    progress: Callable[[str], None],
) -> OfferReview:
    if needs_forecast:
        review.forecast(hospital, spec, grant, None, progress)
    progress("checking the records and the initial adapter")
    decisions.approve_task(hospital, spec, grant, _build_start_check(spec, file), seen=seen, waiver=waiver)
    return review.review_task(hospital, spec)


def _build_start_check(spec: TaskSpec, file: Path | None) -> StartCheck:
    initial = spec.manifest.decode(mmap_file(file), digest=spec.initial_adapter_digest) if file else None
    return partial(weights.is_own_start, initial=initial)


@Operation(
    route="PUT /v1/tasks/{digest}/approval",
    command="approve [DIGEST]",
    scope=Scope.POLICY,
    for_reviewers=True,
    audit=review.APPROVAL_ACTION,
    audit_result=OfferReview.to_audit_detail,
    ask=_confirm_approval,
    output="{result.name} is approved: {digest}.{hospital.restart_hint}",
)
def approve_task(
    hospital: Hospital,
    caller: Caller,
    digest: TaskDigest,
    choices: GrantChoices,
    decision_digest: SeenDecision = None,
    disclosure_digest: Annotated[
        Digest | None,
        InUrl(
            "Also waive differential privacy for the data set, whose disclosure has this digest. "
            "Needs the scope policy.",
            has_option=False,
        ),
    ] = None,
    initial_adapter: Annotated[
        IncomingFile | None, Upload("The task's adapter.safetensors, to compare it up to rounding.")
    ] = None,
    records: Annotated[
        IncomingFile | None,
        Upload(
            "Also register this file as the new data set, and fetch an accepted base model.", is_local=True
        ),
    ] = None,
    spec: TaskSpec | None = None,
    grant: Grant | None = None,
    reviewed: OfferReview | None = None,
    asks: bool = False,
) -> Deferred[OfferReview]:
    """Grant a task some uses of one data set, new or existing.

    The command first shows what the task does with your records and what it risks, and how long a round
    takes. Of an earlier approval, only the given options change. A task without differential privacy needs a
    waiver. You must accept the weights of a base model, and of an initial adapter that differs from the
    recomputed one. At a single hospital, the node then signs the task's terms.
    """
    if (waiver := disclosure_digest) and not caller.has_scope(Scope.POLICY):
        raise NotAllowedError("a waiver needs the scope policy")
    require_decision(policy := hospital.read_policy(), digest, decision_digest)
    spec = spec or hospital.find_offer(digest)
    grant = grant or choices.plan(hospital, spec)
    file = initial_adapter.save(spec.manifest.file_bytes) if initial_adapter else None
    # What needs no record fails at once, and not as a job.
    if conflict := decisions.find_conflict(hospital, spec, grant.dataset, waiver):
        raise conflict
    approve = partial(
        _approve, hospital, spec, grant, hash_decision(policy, digest), waiver, file, reviewed is None
    )
    if records is None:
        return Deferred(approve)

    def approve_and_register(progress: Callable[[str], None]) -> OfferReview:
        if "base-model" in grant.outside_weights:
            decisions.require_approvable(hospital, spec, grant, _build_start_check(spec, file), waiver)
            models.fetch_model.perform(caller, hospital=hospital, digest=digest, spec=spec)
            if reviewed is not None:
                _confirm_forecast(hospital, spec, grant, records.save(), reviewed, asks=asks)
        _require_registrable(hospital, spec, grant, waiver, records.save(), progress)
        approve(progress)
        _register_first_records(hospital, caller, spec, grant.dataset, records)
        return review.review_task(hospital, spec)

    return Deferred(approve_and_register)


def _confirm_forecast(
    hospital: Hospital, spec: TaskSpec, grant: Grant, records: Path, reviewed: OfferReview, *, asks: bool
) -> None:
    """Show the warnings that had to wait for the base model, and ask again if there are any."""
    review.forecast(hospital, spec, grant, records, print_status)
    new = [
        each
        for each in review.review_task(hospital, spec, grant, records).warnings
        if each not in reviewed.warnings
    ]
    for risk in new:
        print_status(f"WARNING ({risk.code}): {risk.message}")
    if new and asks:
        confirm(f"approve {spec.name} all the same")


def _require_registrable(
    hospital: Hospital,
    spec: TaskSpec,
    grant: Grant,
    waiver: str | None,
    file: Path,
    progress: Callable[[str], None],
) -> None:
    """Refuse the records before their task is approved."""
    try:
        with translate_errors():
            rehearse_registration(hospital, spec, file, progress, grant, waiver)
    except CommandError as error:
        message = (
            f"{error}. The task is not approved. To pass any option named above, approve without "
            f"--records, and then run `collegium hospital dataset FILE --register --dataset {grant.dataset}`"
        )
        raise CommandError(message, code=error.code, exit_code=error.exit_code) from error


def _register_first_records(
    hospital: Hospital, caller: Caller, spec: TaskSpec, dataset: str, records: IncomingFile
) -> None:
    try:
        report = datasets.upload_dataset.perform(
            caller, hospital=hospital, digest=spec.digest, file=records, register=True, dataset=dataset
        )
    except CommandError as error:
        message = (
            f"{error}. The task is approved, but has no records: register them with "
            f"`collegium hospital dataset FILE --register --dataset {dataset}`, adding any option named above"
        )
        raise CommandError(message, code=error.code, exit_code=error.exit_code) from error
    print_status(datasets.format_report(report))


@Operation(
    route="PUT /v1/tasks/{digest}/refusal",
    command="refuse DIGEST",
    scope=Scope.OPERATE,
    for_reviewers=True,
    audit=review.REFUSAL_ACTION,
    output="{digest} is refused.{hospital.restart_hint}",
)
def refuse_task(hospital: Hospital, digest: TaskDigest, decision_digest: SeenDecision = None) -> None:
    """Refuse a task, which the network learns. If it is approved, its work stops, even within a round.

    A model that has been delivered stays.
    """
    decisions.refuse_task(hospital, digest, decision_digest)


def _format_plugins(result: ListPage[PluginSummary]) -> str:
    lines = ["  ".join(filter(None, [each.digest, each.name, each.problem])) for each in result.items]
    return "\n".join(lines) or "No plugin is approved."


@Operation(
    route="GET /v1/plugins", command="plugin", scope=Scope.READ, for_reviewers=True, output=_format_plugins
)
def list_plugins(hospital: Hospital, caller: Caller) -> ListPage[PluginSummary]:
    """List the approved plugins."""
    return caller.paging.by_position(plugins.list_plugins(hospital))


@Operation(route="POST /v1/plugin-reviews", command=None, scope=Scope.OPERATE)
def inspect_plugin(wheel: Annotated[IncomingFile, Upload("The wheel.")]) -> PluginReview:
    """List a wheel's digest, entry points, files and dependencies. It is neither kept nor run."""
    return review_plugin(parse_wheel(read_wheel(wheel.save(MAX_PLUGIN_BYTES))))


@Operation(route="GET /v1/plugins/{digest}", command=None, scope=Scope.READ, for_reviewers=True)
def review_offered_plugin(hospital: Hospital, digest: PluginDigest) -> PluginReview:
    """List the entry points, files and dependencies of a plugin that arrived with a task. It is not run."""
    return review_plugin(parse_wheel(hospital.read_offered_plugin(digest)))


@Operation(route="GET /v1/plugins/{digest}/file", command=None, scope=Scope.READ, for_reviewers=True)
def download_offered_plugin(hospital: Hospital, digest: PluginDigest) -> bytes:
    """Download the wheel of a plugin that arrived with a task, to read its source."""
    return hospital.read_offered_plugin(digest)


def _read_plugin(hospital: Hospital, digest: str, wheel: IncomingFile | None) -> bytes:
    return read_wheel(wheel.save(MAX_PLUGIN_BYTES)) if wheel else hospital.read_offered_plugin(digest)


def _confirm_plugin(
    hospital: Hospital, digest: str, wheel: IncomingFile | None, yes: Yes = False
) -> dict[str, object]:
    print_status(str(review_plugin(parse_wheel(_read_plugin(hospital, digest, wheel)))))
    if not yes:
        file = "WHEEL" if wheel else get_plugin_file(hospital.settings.state_folder, digest)
        print_status(f"To read its source: collegium plugin inspect {file} --out FOLDER")
        confirm(f"let {digest} run at {hospital.settings.name}")
    return {}


def _format_approved_plugin(result: PluginSummary, hospital: Hospital) -> str:
    problem = f", but {result.problem}" if result.problem else ""
    return f"{result.name or result.digest} is approved and installed{problem}.{hospital.restart_hint}"


@Operation(
    route="PUT /v1/plugins/{digest}",
    command="plugin --approve DIGEST",
    scope=Scope.POLICY,
    audit="approve plugin {digest}",
    ask=_confirm_plugin,
    output=_format_approved_plugin,
)
def approve_plugin(
    hospital: Hospital,
    digest: PluginDigest,
    wheel: Annotated[
        IncomingFile | None, Upload("Its wheel. Default: the one that came with a task.")
    ] = None,
) -> Deferred[PluginSummary]:
    """Approve the plugin with this digest, and install it into an environment of its own."""
    parse_wheel(data := _read_plugin(hospital, digest, wheel))
    return Deferred(partial(plugins.approve_plugin, hospital, digest, data))


@Operation(
    route="DELETE /v1/plugins/{digest}",
    command="plugin --revoke DIGEST",
    scope=Scope.OPERATE,
    audit="revoke plugin {digest}",
    output="{digest} is no longer approved.{hospital.restart_hint}",
)
def revoke_plugin(hospital: Hospital, digest: PluginDigest) -> None:
    """Revoke a plugin's approval, and uninstall it. Work with it stops, even within a round."""
    plugins.revoke_plugin(hospital, digest)
