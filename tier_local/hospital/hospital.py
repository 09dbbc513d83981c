"""A hospital's installation, on which its operations act. No method returns a record."""

import json
import tempfile
import time
import weakref
import zipfile
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import asdict, dataclass, replace
from functools import cache, partial
from itertools import chain, count
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Self, TypeVar

from pydantic import BaseModel, TypeAdapter, ValidationError

import collegium
from collegium.common.cli.output import CommandError, bad_input
from collegium.common.http.proxies import adopt_service_proxy, apply_proxy_settings
from collegium.common.machine.errors import MachineStateError, UnknownItemError
from collegium.common.system.checks import Check
from collegium.common.system.files import atomic_write, atomic_writer, locked_folder, read_untrusted_file
from collegium.common.system.privileges import become_owner
from collegium.common.system.settings_file import find_settings
from contracts.adapter.manifest import Buffer
from contracts.api.withdrawals import WithdrawalNotice
from contracts.digests import digest_chunks, sha256_digest
from contracts.job import GrantedUse, JobKind
from contracts.task import TaskSpec
from contracts.task.parent import read_parent
from contracts.validation.precision import describe_precision
from tier_local.common.errors import InvalidInputError, PluginError, PolicyRefusalError
from tier_local.common.files import mmap_chunks
from tier_local.common.report import Progress
from tier_local.hospital.budget_outlook import RetrainingOutlook, predict_budget
from tier_local.hospital.dataset_fit import (
    DatasetCheck,
    DatasetSize,
    Lengths,
    Provenance,
    find_conflicts,
    find_misfits,
    find_shortfalls,
    measure_retained_share,
)
from tier_local.hospital.datasets import DatasetProtection, Registration
from tier_local.hospital.doctor import hospital_checks
from tier_local.hospital.round_forecast import update_forecast
from tier_local.hospital.summary import TaskSummary
from tier_local.hospital.tasks import HospitalTask, InboxView
from tier_local.learning.data.mapping import NO_MAPPING, SiteMapping
from tier_local.learning.data.patient_ids import parse_patient
from tier_local.learning.data.records import (
    HELDOUT_FILE,
    RECORD_FILES,
    TRAINING_FILE,
    InvalidRecordError,
    Record,
    hash_record_files,
    hash_record_lines,
)
from tier_local.learning.data.rejected import REJECTED_FILE
from tier_local.learning.evaluation.calibration import Calibration
from tier_local.learning.evaluation.results import COMPARISON_FILE, FEDERATED, SHARED, Evaluation
from tier_local.learning.plugins import store as plugins
from tier_local.nvflare.provisioning import hospital as provisioning
from tier_local.nvflare.provisioning.connection import CONNECTION_FILE, ConnectionState
from tier_local.nvflare.provisioning.kit import Kit
from tier_local.nvflare.runners.participant import get_running_pid, has_changed_since_start
from tier_local.nvflare.runners.sandbox_profiles import build_site_profile, has_dedicated_folder
from tier_local.site import weights
from tier_local.site.checkpoints import delete_checkpoints
from tier_local.site.final_models import iter_final_model
from tier_local.site.forecast import review_forecast
from tier_local.site.gpu_queue import GpuLease
from tier_local.site.offers import InboxState, read_offered_plugin
from tier_local.site.permit import Inventory, LocalWork, SitePolicy
from tier_local.site.policy import approval, consent, patient_budgets, privacy_budget
from tier_local.site.policy.egress import lock_egress_log
from tier_local.site.policy.resources import select_permitted_device
from tier_local.site.policy.schema import (
    ROOT_DATASET,
    ROUND_USES,
    DatasetName,
    Grant,
    Policy,
    find_base_model_refusal,
    find_plugin_refusal,
    parse_policy,
    read_policy,
    require_not_paused,
)
from tier_local.site.policy.task_review import (
    Facts,
    Risk,
    describe_grant,
    describe_status_sharing,
    describe_task,
    find_reliance_risks,
    find_risks,
)
from tier_local.site.records import InventoryPermit
from tier_local.site.settings import SITE_LOG_FILE, SiteFile

if TYPE_CHECKING:
    from tier_local.learning.evaluation.leakage_audit import LeakageAudit
    from tier_local.learning.tasks.check import CheckResult

_SECONDS_BETWEEN_PROGRESS = 5.0
_EXAMPLE_PATIENTS = 1000
_PROVENANCE_FOLDER = "dataset-checks"
_MAX_READ_BYTES = 1 << 20
_Model = TypeVar("_Model", bound=BaseModel)

StartCheck = Callable[[SiteFile, TaskSpec], bool]
"""A form of `weights.is_own_start`."""
HospitalProblem = Literal["not_connected", "not_running", "no_certificate", "paused", "invalid_policy"]


class _Patients(NamedTuple):
    """The hashes of the patients whom records name, and the number of all patients."""

    named: set[bytes]
    size: int


class HospitalStatus(BaseModel):
    """The state of a site. It can work if `problems` is empty. `progress` is that of its latest job.

    `key_fingerprint` is what other hospitals pin for secure aggregation or a swarm.
    """

    name: str
    network: str
    version: str
    problems: list[HospitalProblem]
    needs_restart: bool
    connection: ConnectionState
    progress: Progress | None
    policy_digest: str | None
    certificate_expires_unix_s: int | None
    key_fingerprint: str | None


class FinalModel(BaseModel):
    """The model that the network delivered. Compare `digest`, that of the stored file, with the chain's."""

    digest: str
    size_bytes: int


class DatasetSummary(BaseModel):
    """A registered data set, including any withdrawn records, and the approved tasks that use it.

    `check` is null if the hospital wrote or changed the files itself.
    """

    name: str
    records: int
    patients: int
    one_row_per_person: bool
    privacy_waived: bool
    tasks: list[str]
    check: DatasetCheck | None


class OfferReview(HospitalTask):
    """A task's use of the hospital's records in plain language, and its risks.

    `summary` has five sentences by their questions, and `details` has sections of facts by their labels.
    `default_dataset` is the one that an approval gets unless it names another. `conflict` says why the data
    set of a planned approval cannot serve the task, and `needs_waiver` whether a waiver is what it lacks.
    Only the approval itself checks the stored values. At a single hospital, it also accepts the `terms`.
    `retraining` is what remains of the patients' privacy budgets afterwards, if they limit the task.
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

    def describe_fully(self) -> str:
        """Return the whole review for a terminal."""
        blocks = [[f"{question}: {sentence}" for question, sentence in self.summary.items()]]
        blocks.append([f"WARNING ({risk.code}): {risk.message}" for risk in self.warnings])
        if self.terms:
            blocks.append(
                ["The consortium's terms, which your approval accepts", *map("  {}".format, self.terms)]
            )
        for title, facts in self.details.items():
            blocks.append([title, *(f"  {label + ':':<12} {text}" for label, text in facts.items())])
        return "\n\n".join("\n".join(lines) for lines in blocks if lines)


class PluginSummary(BaseModel):
    """An approved plugin. If it cannot run, `problem` says why."""

    digest: str
    name: str | None = None
    problem: str | None = None


class RoundUse(BaseModel):
    """A round that could have sampled some of the records. Aborted rounds are not numbered."""

    task_name: str
    task_digest: str
    round: int
    parent_digest: str
    use: JobKind
    records: int
    time_unix_s: int


class WithdrawalReport(BaseModel):
    """The rounds that used some records, and the notices that the network must pass on to the hub.

    `records_not_found` counts those that match no readable record of the site, for example because of a typo.
    `patients` also counts those of whom all records in a data set were selected.
    `patients_not_found` counts the patients of whom the site knows no record. Their future ones are excluded.
    `records_by_dataset` shows a data set that uses other identifiers as 0. `blocked_datasets` name no
    patients, so the site stops using them until they are registered with a patient column.
    `personalized_tasks` are those for which the hospital built models of its own with the records.
    """

    records: int
    records_not_found: int
    records_never_used: int
    patients: int
    patients_not_found: int
    records_by_dataset: dict[str, int]
    blocked_datasets: list[str]
    is_withdrawn: bool
    rounds: list[RoundUse]
    personalized_tasks: list[str]
    notices: list[WithdrawalNotice]


@dataclass(frozen=True)
class Hospital:
    """A hospital's installation. Methods raise the errors that `translate_errors` handles."""

    file: Path
    settings: provisioning.HospitalSettings

    @classmethod
    def load(cls, file: Path) -> Self:
        """Read `hospital.toml`."""
        return cls(file, provisioning.HospitalSettings.read(file))

    @classmethod
    def open(cls, config: Path | None) -> Self:
        """Find the settings for a command, switch from root to the site's user for good, and read them."""
        become_owner(file := find_settings("hospital", config))
        return cls.load(file)

    @property
    def restart_hint(self) -> str:
        """A sentence to append to the news of a changed policy, if the running site cannot see the change."""
        if has_dedicated_folder(self.settings.site_file()):
            return ""
        return (
            " The policy shares its folder with other files, so restart the site. Until then it refuses work."
        )

    def read_status(self) -> HospitalStatus:
        """Collect the site's state from local files, without connecting to anything."""
        settings = self.settings
        problems: list[HospitalProblem] = []
        connection, progress, policy, needs_restart = ConnectionState(), None, None, False
        kit = Kit.load(settings.kit) if settings.has_kit else None
        if kit is None:
            problems.append("no_certificate")
        elif get_running_pid(kit) is None:
            problems.append("not_running")
        else:
            connection = _read_site_model(ConnectionState, kit.workspace / CONNECTION_FILE) or connection
            progress = _read_site_model(Progress, settings.site_file().progress_file)
            needs_restart = has_changed_since_start(kit, self.file)
            if not connection.is_connected:
                problems.append("not_connected")
        try:
            require_not_paused(settings.policy_file)
        except PolicyRefusalError:
            problems.append("paused")
        try:
            policy = self.read_policy()
        except PolicyRefusalError:
            problems.append("invalid_policy")
        return HospitalStatus(
            name=settings.name,
            network=settings.network,
            version=collegium.__version__,
            problems=problems,
            needs_restart=needs_restart,
            connection=connection,
            progress=progress,
            policy_digest=policy.digest if policy else None,
            certificate_expires_unix_s=kit.read_expiry_unix_s() if kit else None,
            key_fingerprint=kit.read_key_fingerprint() if kit else None,
        )

    def run_doctor(self, spec: TaskSpec | None, *, with_workers: bool = True) -> list[Check]:
        """Run the doctor's checks. Replaces this process's proxy variables with the service's."""
        adopt_service_proxy(self.file.parent)
        apply_proxy_settings(self.settings.proxy_url, self.settings.no_proxy)
        return hospital_checks(self.settings, self.file, spec, with_workers=with_workers)

    def read_log(self) -> list[str]:
        """Return the last megabyte of the site's log of refusals and failures, as lines."""
        data = _read_site_file(self.settings.state_folder / SITE_LOG_FILE)
        return data.decode(errors="replace").splitlines()

    def read_policy(self) -> Policy:
        """Read the policy that is in force."""
        return read_policy(self.settings.policy_file)

    def change_policy(self, changes: Mapping[str, Any], expected_hashes: Collection[str] | None) -> Policy:
        """Replace top-level fields of the policy, and return the new policy.

        Args:
            changes: The new values, as JSON data.
            expected_hashes: The values of `hash_policy` that the current policy may have; None for any.
        """
        file = self.settings.policy_file
        with locked_folder(file.parent):
            old = self.read_policy()
            if expected_hashes is not None and hash_policy(old) not in expected_hashes:
                raise MachineStateError("the policy has changed since you read it", "precondition_failed")
            try:
                new = parse_policy(json.dumps({**old.model_dump(mode="json", by_alias=True), **changes}))
            except ValueError as error:
                raise bad_input(str(error), "invalid_policy") from None
            if new.site != old.site:
                raise bad_input(f"site can be changed only in {file}", "invalid_policy")
            if (new.grants, new.refusals, new.datasets) != (old.grants, old.refusals, old.datasets):
                message = "grants, refusals and datasets change only by deciding, registering and waiving"
                raise bad_input(message, "invalid_policy")
            approval.replace_policy(file, new)
        return new

    def list_offers(self) -> list[TaskSpec]:
        """Return the specs that the network has offered, newest first. They are untrusted."""
        return approval.list_offered_tasks(self.settings.state_folder)

    def find_offer(self, digest: str | None) -> TaskSpec:
        """Return the offered or approved spec with this digest; without one, the only undecided one."""
        if digest is None:
            offered = [each for each in self.list_tasks() if each.state == "offered"]
            if len(offered) > 1:
                names = "; ".join(f"{each.spec_digest} ({each.name})" for each in offered)
                raise bad_input(f"several tasks are offered, so name one: {names}", "several_offers")
            if not offered:
                raise UnknownItemError(
                    "no task awaits a decision; `collegium hospital tasks` lists the others"
                )
            digest = offered[0].spec_digest
        if spec := next((each for each in self.list_offers() if each.digest == digest), None):
            return spec
        raise UnknownItemError(f"the network has offered no task with the digest {digest}")

    def find_approved(self, digest: str) -> TaskSpec:
        """Return the spec of an approved task."""
        self.require_approved(spec := self.find_offer(digest))
        return spec

    def list_tasks(self) -> list[HospitalTask]:
        """Return the offered tasks, newest first, then the other approved ones. Connects to nothing."""
        view, specs = self._read_task_view(), {spec.digest: spec for spec in self.list_offers()}
        return [
            view.summarize(digest, specs.get(digest))
            for digest in dict.fromkeys([*specs, *view.policy.grants])
        ]

    def name_dataset(self, spec: TaskSpec) -> str:
        """Return the data set of a task's approval, or else a new one that is named after the task.

        The task's author chooses that name, so it must not select existing records.
        """
        grants = self.read_policy().grants
        if spec.digest in grants:
            return grants[spec.digest].dataset
        taken = {ROOT_DATASET, *self.settings.find_datasets(), *(each.dataset for each in grants.values())}
        names = chain([spec.name], (f"{spec.name[:56]}-{number}" for number in count(2)))
        return next(name for name in names if name not in taken)

    def plan_grant(
        self,
        spec: TaskSpec,
        dataset: str | None,
        rounds: int | None = None,
        uses: Sequence[str] | None = None,
        days: int | None = None,
        outside_weights: Sequence[str] | None = None,
        relies_on: Sequence[str] | None = None,
    ) -> Grant:
        """Return what an approval would grant. A request for counts gets only `statistics` by default."""
        if relies_on and not spec.shares_noise:
            raise bad_input(
                "in this task, each hospital adds its own noise or none: rely on nobody", "no_shared_noise"
            )
        if unknown := set(relies_on or ()) - (self.read_policy().peers.keys() - {self.settings.name}):
            message = (
                f"{', '.join(sorted(unknown))}: you can rely only on other hospitals that `peers` in your "
                "policy lists. Ask each for its entry, which `collegium hospital status` prints"
            )
            raise bad_input(message, "unknown_peer")
        inbox = InboxState.read(self.settings.state_folder)
        if not uses and inbox.may_be_template(digest := spec.digest):
            if (offer := inbox.offers.get(digest)) is None or offer.task is not None:
                # The server may have changed its offer since the reviewer read it.
                message = "this task may have been a request for counts before, so name each use"
                raise bad_input(message, "no_use")
            uses = ["statistics"]
        dataset = dataset or self.name_dataset(spec)
        return approval.plan_grant(spec, dataset, rounds, uses, days, outside_weights, relies_on)

    def read_offered_plugin(self, digest: str) -> bytes:
        """Return the wheel with this digest, which the network has sent with an offer."""
        if (wheel := read_offered_plugin(self.settings.state_folder, digest)) is None:
            raise UnknownItemError(f"no plugin with the digest {digest} has arrived with an open task")
        return wheel

    def list_datasets(self) -> list[DatasetSummary]:
        """Return the data sets that have records."""
        policy, found = self.read_policy(), []
        for name, folder in self.settings.find_datasets().items():
            patients = [record.patient for record in self._open(folder).read_all()]
            declared = policy.get_dataset(name).restrict_to(hash_record_files(folder))
            provenance = self._read_provenance(name, folder)
            found.append(
                DatasetSummary(
                    name=name,
                    records=len(patients),
                    patients=len({*patients} - {None}),
                    one_row_per_person=declared.one_row_per_person,
                    privacy_waived=declared.privacy_waived,
                    tasks=[digest for digest, grant in policy.grants.items() if grant.dataset == name],
                    check=provenance.check if provenance else None,
                )
            )
        return found

    def delete_dataset(self, name: str, *, revoke_tasks: bool) -> None:
        """Delete a data set's records, grants and waiver. The consent ledger still knows who was used."""
        self.require_own_data_folder()
        folder = self._find_dataset(name)
        self.get_protection(name).clear(revoke_tasks=revoke_tasks)
        self._get_provenance_file(name).unlink(missing_ok=True)
        for file in (*RECORD_FILES, REJECTED_FILE):
            (folder / file).unlink(missing_ok=True)
        if folder != self.settings.data_folder and not any(folder.iterdir()):
            folder.rmdir()

    def get_protection(self, name: str) -> DatasetProtection:
        """Return the protection of a data set. In an external data folder, it must have records already."""
        try:
            TypeAdapter(DatasetName).validate_python(name)
        except ValidationError:
            raise bad_input(
                'the name of a data set has only lowercase letters, digits, "-" and "_"'
            ) from None
        protection = DatasetProtection(self.settings.site_file(), name)
        if not self._has_own_data_folder() and hash_record_files(protection.folder) is None:
            raise UnknownItemError(
                f"{protection.folder} has no records; write them there with `collegium check --out`. "
                f"Those in {self.settings.data_folder} itself are the data set `{ROOT_DATASET}`"
            )
        return protection

    def choose_dataset(self, spec: TaskSpec, name: str | None) -> str:
        """Return the data set that the hospital chose for a task: `name`, or else the one in its grant."""
        if (grant := self.read_policy().grants.get(spec.digest)) is None:
            if name is None:
                raise bad_input("the task is not approved, so name a data set with --dataset", "no_dataset")
            return name
        if name not in (None, grant.dataset):
            message = f"the task is approved for the data set {grant.dataset}; approve it for {name} first"
            raise MachineStateError(message, "other_dataset")
        return grant.dataset

    def find_dataset_task(self, name: str) -> TaskSpec:
        """Return a data set's only approved task, or else the one that its records were registered for."""
        digests = (dataset := self.get_protection(name)).list_tasks(self.read_policy())
        if len(digests) == 1:
            return self.find_offer(digests[0])
        if provenance := self._read_provenance(name, dataset.folder):
            for spec in self.list_offers():
                if spec.digest in digests and spec.data == provenance.data:
                    return spec
        raise bad_input(f"{len(digests)} tasks are approved for the data set {name}: give one with --spec")

    def review_task(
        self, spec: TaskSpec, grant: Grant | None = None, records: Path | None = None
    ) -> OfferReview:
        """Describe a task for the person who decides about it, with a planned grant or else its own.

        `records` is the file that is about to become the grant's data set.
        """
        policy = self.read_policy()
        status = (view := self._read_task_view()).summarize(spec.digest, spec)
        details, warnings = describe_task(spec, grant := grant or status.grant), find_risks(spec, policy)
        details["What is sent"]["Your status"] = describe_status_sharing(policy)
        offer, planned_rounds = view.inbox.offers.get(spec.digest), approval.count_planned_rounds(spec)
        if offer and offer.rounds > (grant.rounds if grant else planned_rounds):
            message = f"The network announces {offer.rounds} rounds. To take part, approve that many."
            warnings.append(Risk("more_rounds", message))
        dataset = grant.dataset if grant else self.name_dataset(spec)
        read_patients = cache(partial(self._read_patients, spec, dataset, records))
        if grant:
            granted = details["The approval"] = describe_grant(spec, grant, policy)
            if not set(grant.uses).isdisjoint(ROUND_USES):
                granted["Forecast"], missed = review_forecast(self.settings.state_folder, spec, policy)
                warnings += missed
            if "validate" in grant.uses:
                granted["Precision"] = self._predict_precision(spec, grant, read_patients().size)
                warnings += self._find_split_risks(spec, grant)
            if grant.outside_weights:
                accepted = " and ".join(each.replace("-", " ") for each in grant.outside_weights)
                message = (
                    f"You accept the author's {accepted}. Crafted weights can copy records into an update."
                )
                warnings.append(Risk("outside_weights", message))
            warnings += find_reliance_risks(grant)
            if spec.privacy is not None and policy.get_dataset(grant.dataset).privacy_waived:
                message = (
                    f"Differential privacy is waived for {grant.dataset}. Your limits on ε do not apply, "
                    "and this task's ε does not cover what other tasks reveal about the same patients."
                )
                warnings.append(Risk("waived_dataset", message))
        asked: Sequence[GrantedUse] = ["statistics"] if status.is_feasibility else approval.DEFAULT_USES
        uses, retraining = grant.uses if grant else asked, None
        if spec.privacy is not None and not policy.get_dataset(dataset).privacy_waived:
            state, facts = self.settings.state_folder, details["The approval" if grant else "What is sent"]
            outlook = predict_budget(state, policy, spec, uses, dataset, read_patients().named)
            facts |= outlook.to_facts()
            warnings, retraining = warnings + outlook.list_risks(), outlook.retraining
        summary = TaskSummary(spec, self.settings.network, policy, uses, grant)
        return OfferReview(
            **dict(status),
            summary=summary.to_facts(),
            details=details,
            terms=list(offer.terms.describe()) if offer and offer.terms else [],
            default_dataset=self.name_dataset(spec),
            planned_rounds=planned_rounds,
            noise_peers=sorted(policy.peers.keys() - {policy.site}) if spec.shares_noise else [],
            has_base_model=spec.base_model.source.kind != "none",
            warnings=warnings,
            retraining=retraining,
        )

    def forecast(
        self, spec: TaskSpec, grant: Grant, records: Path | None, progress: Callable[[str], None]
    ) -> None:
        """Time a round for the task's review, if the grant has rounds. `records` is as in `review_task`."""
        if not set(grant.uses).isdisjoint(ROUND_USES):
            update_forecast(self.settings.site_file(), spec, grant.dataset, records, progress)

    def find_conflict(self, spec: TaskSpec, dataset: str) -> CommandError | None:
        """Return why a data set's protection or stored columns rule out a task's approval, if they do.

        No value decides this: any token can ask, about a spec that the server chose, and is not audited.
        """
        try:
            self._require_usable(spec, dataset, self.read_policy(), with_values=False)
        except CommandError as error:
            return error
        return None

    def require_approvable(
        self, spec: TaskSpec, grant: Grant, is_own_start: StartCheck = weights.is_own_start
    ) -> None:
        """Raise unless the task fits its data set's protection and records, and has no weights to accept.

        An initial adapter that cannot be recomputed yet is left to the site, which checks before every job.
        """
        self._require_usable(spec, grant.dataset, policy := self.read_policy(), with_values=True)
        if set(grant.uses) == {"statistics"}:
            # Counting runs no model.
            return
        if refusal := find_base_model_refusal(grant, spec):
            raise MachineStateError(refusal.detail, "outside_base_model")
        if "initial-adapter" in grant.outside_weights:
            return
        site = self.settings.site_file()
        if weights.can_recompute_at_approval(site, spec, policy) and not is_own_start(site, spec):
            raise MachineStateError(weights.OUTSIDE_START, "outside_initial_adapter")

    def approve_task(
        self,
        spec: TaskSpec,
        grant: Grant,
        is_own_start: StartCheck = weights.is_own_start,
        seen: Policy | None = None,
    ) -> None:
        """Give a task this grant in place of any earlier one, even if it was refused, and keep its spec.

        The checks can take minutes. With `seen`, this fails if the task was decided anew since that policy.
        """
        self.require_approvable(spec, grant, is_own_start)
        approval.approve_task(self.settings.policy_file, spec.digest, grant, seen)
        approval.store_offered_task(self.settings.state_folder, spec, approved=None)

    def refuse_task(self, digest: str) -> None:
        """Refuse a task, which the network learns. If it is approved, its work stops, even within a round."""
        if not self.read_policy().approves(digest):
            self.find_offer(digest)
        approval.refuse_task(self.settings.policy_file, digest)
        delete_checkpoints(self.settings.state_folder, digest)

    def require_approved(self, spec: TaskSpec) -> None:
        """Raise unless an offered task is approved. The server chose its spec, and so its base model."""
        if not self.read_policy().approves(spec.digest):
            raise MachineStateError(f"approve the task {spec.name} ({spec.digest}) first", "not_approved")

    def list_plugins(self) -> list[PluginSummary]:
        """Return the approved plugins."""
        policy = self.read_policy()
        return [self._summarize_plugin(digest, policy) for digest in policy.plugins]

    def approve_plugin(self, digest: str, wheel: bytes, progress: Callable[[str], None]) -> PluginSummary:
        """Install a wheel that has this digest into an environment of its own, and let tasks run it."""
        if (found := sha256_digest(wheel)) != digest:
            raise MachineStateError(f"the wheel has the digest {found}, not {digest}", "wrong_plugin")
        apply_proxy_settings(self.settings.proxy_url, self.settings.no_proxy)
        plugins.install_plugin(wheel, self.settings.model_cache, progress)
        approval.set_plugin_approval(self.settings.policy_file, digest, is_approved=True)
        return self._summarize_plugin(digest, self.read_policy())

    def revoke_plugin(self, digest: str) -> None:
        """Revoke a plugin's approval, and uninstall it. Work with it stops, even within a round."""
        if digest not in self.read_policy().plugins:
            raise UnknownItemError(f"the plugin {digest} is not approved")
        approval.set_plugin_approval(self.settings.policy_file, digest, is_approved=False)
        plugins.remove_plugin(digest, self.settings.model_cache)

    def read_privacy_budget(self) -> privacy_budget.BudgetReport:
        """Return the ε spent by each task, and the highest total of a patient. Verifies the egress log."""
        state = self.settings.state_folder
        with lock_egress_log(state) as log:
            is_restored = privacy_budget.needs_recovery(state)
            report = privacy_budget.build_report(log.rows, self.read_policy(), needs_recovery=is_restored)
            if report.total is not None and len(report.tasks) > 1 and not is_restored:
                # With a damaged ledger, which stops all work, the log's upper bound must do.
                with suppress(PolicyRefusalError), consent.open_ledger(state) as ledger:
                    highest = patient_budgets.compute_highest_total(log.rows, ledger, report.total.delta)
                    report.total = report.total.model_copy(
                        update={"epsilon": min(highest, report.total.epsilon)}
                    )
        return report

    def _read_patients(self, spec: TaskSpec, dataset: str, file: Path | None) -> _Patients:
        """Return the patients of a data file, or else of the data set, if that is registered."""
        if file is None:
            folder = self.settings.find_datasets().get(dataset)
            records = list(self._open(folder).read_all()) if folder else []
            size = len({each.owner for each in records})
            return _Patients({each.patient for each in records if each.patient}, size)
        from tier_local.learning.tasks.check import read_patient_ids

        identifiers, rows = read_patient_ids(spec.data, file)
        with consent.open_ledger(self.settings.state_folder) as ledger:
            return _Patients(set(map(ledger.hash_patient, identifiers)), len(identifiers) or rows)

    def _predict_precision(self, spec: TaskSpec, grant: Grant, patients: int) -> str:
        """Say what a validation at this hospital could report. It does not know the others' sizes."""
        subject = "your hospital"
        if not patients:
            patients, subject = _EXAMPLE_PATIENTS, f"a hospital with {_EXAMPLE_PATIENTS:,} patients"
        if set(grant.uses).isdisjoint(ROUND_USES):
            return f"alone, {subject} has {describe_precision(spec, patients, 1, 0)}"
        share = self._find_test_share(spec, grant)
        registered = spec.model_copy(update={"data": spec.data.model_copy(update={"test_share": share})})
        return f"alone, {subject} has {describe_precision(registered, share * patients, 1, patients)}"

    def _find_split_risks(self, spec: TaskSpec, grant: Grant) -> list[Risk]:
        share, planned = self._find_test_share(spec, grant), spec.data.test_share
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

    def _find_test_share(self, spec: TaskSpec, grant: Grant) -> float:
        """Return the share with which a grant's records were registered, or else the task's."""
        folder = self.settings.find_datasets().get(grant.dataset)
        provenance = self._read_provenance(grant.dataset, folder) if folder else None
        return (provenance or spec).data.test_share

    def recover_privacy_budget(self, old_state: Path | None, later_tasks: Sequence[TaskSpec]) -> None:
        """Let a site work again after a restore, or after its egress log was damaged.

        Args:
            old_state: The replaced machine's state folder. None counts all approved tasks as fully spent.
            later_tasks: Further tasks to count so, which began after the backup.
        """
        state, policy = self.settings.state_folder, self.read_policy()
        if old_state is None:
            privacy_budget.replace_damaged_log(state)
        if not self.read_privacy_budget().needs_recovery:
            raise MachineStateError("the privacy budget is up to date", "not_restored")
        if old_state is not None:
            privacy_budget.recover_from_state(state, old_state)
        else:
            approved = [spec for spec in self.list_offers() if policy.approves(spec.digest)]
            privacy_budget.assume_spent(state, policy, [*approved, *later_tasks])

    def prepare_audit(
        self, spec: TaskSpec, dataset: str, progress: Callable[[str], None] = lambda _: None
    ) -> "LeakageAudit":
        """Set up a leakage audit of a task, approved or not, on a data set without withdrawn records.

        It waits for the site's GPU, and holds it for as long as the result exists.
        """
        from tier_local.learning.evaluation.leakage_audit import LeakageAudit

        self._require_plugin(spec)
        policy, site = self.read_policy(), self.settings.site_file()
        self._find_dataset(dataset)
        permit = SitePolicy(site.with_dataset(dataset)).admit(LocalWork("audit", spec))
        with ExitStack() as held:
            lease = held.enter_context(closing(GpuLease()))
            lease.acquire(site.state_folder, site.local_device, policy.resources, permit.check, progress)
            device = select_permitted_device(site.local_device, policy.resources)
            # The attention setting may need the GPUs of workers on other machines.
            compute = replace(site.build_compute_options(device), attn_implementation=None)
            audit = LeakageAudit(spec, site.model_cache, permit.read_raw(), compute)
            weakref.finalize(audit, held.pop_all().close)
        return audit

    def describe_final_model(self, spec: TaskSpec) -> FinalModel:
        """Hash the model that the network has delivered for a task."""
        self._require_delivered(spec)
        digest = digest_chunks(self._iter_final_model(spec))
        return FinalModel(digest=digest, size_bytes=spec.manifest.file_bytes)

    def personalize(
        self,
        spec: TaskSpec,
        model: Buffer | None,
        digest: str | None,
        rounds: int | None,
        progress: Callable[[str], None],
    ) -> Evaluation:
        """Fine-tune an approved task's shared model, and compare it with training alone.

        Args:
            spec: The task.
            model: The contents of the shared model's file. None uses the one that the network delivered.
            digest: The digest that the chain has for that file. For the delivered model, None trusts the
                network, whose digest the site has checked on arrival.
            rounds: Default: those of the task's privacy budget, its schedule or the default terms.
            progress: Receives a message every few seconds.
        """
        self.require_approved(spec)
        if model is None:
            if digest is None:
                self._require_delivered(spec)
            # A copy, because the site's jobs could change the file after it is checked.
            model = mmap_chunks(self._iter_final_model(spec))
        elif digest is None:
            raise InvalidInputError("a model that your network did not deliver needs its digest on the chain")
        if digest is None:
            digest = sha256_digest(model)
            progress(f"using the delivered model {digest}, without comparing that digest with the chain's")
        shared, site = read_parent(spec, digest, model), self.settings.site_file()
        folder, sandbox = self._get_results_folder(spec.digest), build_site_profile(site)
        for path in (self.settings.kit, *sandbox.read, *sandbox.write):
            if folder.resolve().is_relative_to(path.resolve()):
                message = f"the site's jobs can read {path}, which would hold the results; change {self.file}"
                raise MachineStateError(message, "results_exposed")
        # Imported late, because it loads PyTorch.
        from tier_local.hospital.personalization import FinishedTask, personalize

        rounds = rounds or approval.count_planned_rounds(spec)
        return personalize(site, FinishedTask(spec, shared, rounds), folder, _throttle(progress))

    def find_results(self, digest: str) -> Path:
        """Return the folder with the hospital's own models for a task, which `collegium.Run` can open."""
        if not self._has_results(digest):
            raise UnknownItemError(
                f"the hospital has no models for the task {digest}: personalize its model first"
            )
        return self._get_results_folder(digest)

    def read_comparison(self, digest: str) -> Evaluation:
        """Return the result of a task's last `personalize`."""
        return Evaluation.model_validate_json((self.find_results(digest) / COMPARISON_FILE).read_bytes())

    def recalibrate_model(
        self,
        digest: str,
        adapter: str | None,
        file: Path,
        mapping: SiteMapping,
        progress: Callable[[str], None],
    ) -> Calibration | None:
        """Fit the risks of one of the hospital's own models to a file with outcomes, for later exports."""
        from tier_local.learning.run import Run

        run = Run.load(self.find_results(digest), self.settings.model_cache)
        self._require_plugin(run.spec)
        progress(f"recalibrating {adapter or run.default_adapter}")
        fitted = run.recalibrate(file, mapping=mapping.to_tables(), adapter=adapter)
        for export in run.folder.glob("export*.zip"):
            export.unlink()
        return fitted

    def get_export_file(self, digest: str, adapter: str) -> Path:
        """Return where `export_model` puts one of a task's models."""
        return self._get_results_folder(digest) / f"export-{adapter}.zip"

    def require_exportable(self, digest: str, adapter: str | None) -> None:
        """Raise unless the hospital has this model. Before `personalize`, it has only the delivered one."""
        if adapter not in (None, SHARED) or self._has_results(digest):
            self.find_results(digest)
        else:
            self._require_delivered(spec := self.find_approved(digest))
            next(self._iter_final_model(spec))

    def export_model(
        self, digest: str, adapter: str | None, progress: Callable[[str], None], *, merged: bool
    ) -> str:
        """Export one of the hospital's own models, or else the delivered one, and return the model's name."""
        from tier_local.learning.kinds.base import is_merged_by_default
        from tier_local.learning.models import model_cache
        from tier_local.learning.run import Run

        self.require_exportable(digest, adapter)
        cache = self.settings.model_cache
        with tempfile.TemporaryDirectory() as scratch:
            if self._has_results(digest):
                run = Run.load(self.find_results(digest), cache)
                name = adapter or run.default_adapter
            else:
                run = Run.create(Path(scratch, "run"), self.find_offer(digest), model_cache=cache)
                name, adapter = SHARED, None
                run.add_adapter(FEDERATED, mmap_chunks(self._iter_final_model(run.spec)))
            self._require_plugin(run.spec)
            progress(f"exporting {name}")
            # After a failure, nobody must take an earlier export for this one.
            (target := self.get_export_file(digest, name)).unlink(missing_ok=True)
            base, model = None, run.spec.base_model
            if not (merged or is_merged_by_default(run.spec.adapter) or model.source.kind == "hub"):
                # Under its bare name, PEFT would load whatever Hugging Face has that is called so.
                base = str(model_cache.find(model, cache))
            try:
                exported = run.export(Path(scratch, "model"), adapter=adapter, merged=merged, base=base)
            except PluginError:
                # More roles may read a job's error than may download the weights that the plugin got.
                raise PluginError("the plugin's export failed; `collegium export` shows why") from None
            for folder in (target.parent.parent, target.parent):
                folder.mkdir(mode=0o700, exist_ok=True)
            with atomic_writer(target, is_private=True) as file, zipfile.ZipFile(file, "w") as archive:
                for path in sorted(exported.rglob("*")):
                    archive.write(path, path.relative_to(exported))
        return name

    def fetch_model(self, spec: TaskSpec, copy: Path | None, progress: Callable[[str], None]) -> Path | None:
        """Download a task's base model, or take it from `copy`; verify it, and return its folder."""
        apply_proxy_settings(self.settings.proxy_url, self.settings.no_proxy)
        progress(f"fetching {spec.base_model.source} …")
        return provisioning.fetch_base_model(self.settings, spec.base_model, copy)

    def require_own_data_folder(self) -> None:
        """Raise unless the records are in the site's folder. Any other folder belongs to the hospital."""
        if not self._has_own_data_folder():
            raise MachineStateError(
                f"the site does not change {self.settings.data_folder}, which is outside its folder; "
                "write the records there with `collegium check --out`",
                "external_data_folder",
            )

    def require_registrable(self, spec: TaskSpec, choices: Registration) -> None:
        """Raise if no file at all could be registered for a task, as when that drops another's columns."""
        self.require_own_data_folder()
        dataset = self.get_protection(self.choose_dataset(spec, choices.dataset))
        if not choices.revoke_others:
            dataset.require_unbroken(
                self.read_policy(), spec, lambda other: find_conflicts(spec.data, other.data)
            )

    def check_dataset(
        self,
        spec: TaskSpec,
        file: Path,
        columns: Sequence[str],
        progress: Callable[[str], None],
        *,
        register: Registration | None,
        mapping: SiteMapping = NO_MAPPING,
    ) -> Mapping[str, Any]:
        """Check a data file against a task, and return the report of `collegium check`.

        Args:
            spec: The task. Its base model must be in the cache.
            file: The data, in any supported format.
            columns: Column assignments, as `ROLE=NAME`.
            progress: Receives a message every 1,000 records.
            register: If given, the usable records replace those of a data set.
            mapping: The hospital's own names, units and spellings.
        """
        # Imported late, because they load PyArrow and Transformers.
        from tier_local.learning.data.layout import parse_assignments
        from tier_local.learning.kinds import load_kind
        from tier_local.learning.models import model_cache
        from tier_local.learning.tasks.check import check_data

        if register:
            self.require_registrable(spec, register)
        self._require_plugin(spec)
        model = model_cache.find(spec.base_model, self.settings.model_cache)
        plugin = plugins.find_plugin(spec, self.settings.model_cache)
        kind, named = load_kind(spec.data, model, plugin), parse_assignments(columns, "--column")
        kind.require_fits(spec)
        checked = check_data(
            kind, file, mapping.name_columns(named), lambda done: progress(f"checked {done} records"), mapping
        )
        checked.require_mostly_kept(mapping.max_left_out)
        if register is None:
            return checked.summarize()
        report, policy = dict(self._register(spec, checked, register, mapping)), self.read_policy()
        if (grant := policy.grants.get(spec.digest)) and not set(grant.uses).isdisjoint(ROUND_USES):
            self.forecast(spec, grant, None, progress)
            report["forecast"], missed = review_forecast(self.settings.state_folder, spec, policy)
            report["warnings"] = [*report["warnings"], *(each.message for each in missed)]
        return report

    def withdraw(
        self,
        records: Sequence[Record],
        lines: Sequence[int],
        heldout_lines: Sequence[int],
        patients: Sequence[str] = (),
        *,
        dry_run: bool,
        dataset: str | None = None,
    ) -> WithdrawalReport:
        """Exclude records from all future training and voting, and find the rounds that used them.

        Args:
            records: Records by their content.
            lines: Records by their line number in `train.jsonl`, from 1.
            heldout_lines: Likewise for `heldout.jsonl`.
            patients: Identifiers of patients whose past, present and future records are withdrawn.
            dry_run: Only find the rounds.
            dataset: The data set to which the line numbers refer, if there are several. A withdrawal applies
                to all.
        """
        selected = [*records, *self._read_lines(dataset, TRAINING_FILE, lines)]
        selected += self._read_lines(dataset, HELDOUT_FILE, heldout_lines)
        if not (selected or patients):
            raise bad_input("select a patient, or a record by its content or its line number")
        for number, identifier in enumerate(patients, 1):
            try:
                parse_patient(identifier)
            except InvalidRecordError as error:
                raise bad_input(f"entry {number} of the patients: {error}") from None
        datasets = {
            name: list(self._open(folder).read_all())
            for name, folder in self.settings.find_datasets().items()
        }
        present = [record for each in datasets.values() for record in each]
        unnamed = [name for name, each in datasets.items() if not all(record.patient for record in each)]
        # A row that is given without its patient stands for every row with these values.
        given = {record.identity for record in selected}
        matches = [each for each in present if replace(each, patient=None).identity in given]
        matched = {replace(each, patient=None).identity for each in matches}
        unmatched = [each for each in selected if each.identity not in matched]
        # Only `check_dataset` writes patients' hashes, and only into the site's own folder.
        if patients and (not self._has_own_data_folder() or 0 < len(unnamed) == len(datasets)):
            raise MachineStateError(
                "nothing was withdrawn: the site's records name no patients. Register them with a patient "
                "column, or select the records themselves",
                "no_patient_column",
            )
        with consent.open_ledger(self.settings.state_folder) as ledger:
            hashes = ledger.hash_records([*matches, *unmatched])
            stored = {name: ledger.hash_records(each) for name, each in datasets.items()}
            not_found = hashes.difference(*stored.values())
            ledger.link_patients(present)
            by_patient = {
                each: ledger.find_patient_records(each)
                for each in chain.from_iterable(map(ledger.find_patient_hashes, patients))
            }
            # A row's hash changes with a task's columns, so all of somebody's rows stand for the person.
            emptied = ledger.find_emptied_patients(selected, datasets.values(), hashes)
            # Their known records stay withdrawn even if a later export uses other identifiers.
            hashes.update(*by_patient.values(), *map(ledger.find_patient_records, emptied))
            if not dry_run:
                ledger.withdraw(hashes | emptied, int(time.time()))
                ledger.withdraw_patients(by_patient, int(time.time()))
                ledger.recall(present, int(time.time()))
            uses = ledger.find_uses(hashes)
        if not dry_run:
            delete_checkpoints(self.settings.state_folder)
        return WithdrawalReport(
            records=len(hashes),
            records_not_found=len(not_found),
            records_never_used=len(hashes.difference(*(use.hashes for use in uses))),
            patients=len(emptied.union(by_patient)),
            patients_not_found=sum(not found for found in by_patient.values()),
            records_by_dataset={name: len(each & hashes) for name, each in stored.items()},
            blocked_datasets=unnamed if patients else [],
            is_withdrawn=not dry_run,
            rounds=[
                RoundUse(**asdict(use.round_info), records=len(use.hashes), time_unix_s=use.time_unix_s)
                for use in uses
                if use.round_info.use != "personalize"
            ],
            personalized_tasks=sorted(
                {use.round_info.task_digest for use in uses if use.round_info.use == "personalize"}
            ),
            notices=[
                WithdrawalNotice(
                    task_digest=use.round_info.task_digest,
                    parent_digest=use.round_info.parent_digest,
                    records=len(use.hashes),
                )
                for use in consent.find_first_training_uses(uses)
            ],
        )

    def _register(
        self, spec: TaskSpec, checked: "CheckResult", choices: Registration, mapping: SiteMapping
    ) -> Mapping[str, Any]:
        from tier_local.learning.data.identifier_columns import require_known_patients
        from tier_local.learning.tasks.check import split_lines, write_lines

        dataset = self.get_protection(self.choose_dataset(spec, choices.dataset))
        if spec.privacy and spec.privacy.unit == "patient" and not checked.patients:
            raise MachineStateError(
                "the task protects patients, so the file needs a patient column", "no_patient_column"
            )
        hashes = self._hash_patients(checked.patients)
        if choices.one_row_per_person and len(set(hashes)) < len(hashes):
            message = "some patients have several rows, so --one-row-per-person is not true of this file"
            raise MachineStateError(message, "repeated_patients")
        if hashes or choices.one_row_per_person:
            # If visits passed for people, ε would hold per visit, and an opt-out would find only one.
            require_known_patients(checked.layouts, one_row_per_person=not hashes)
        is_per_patient = spec.privacy is not None and spec.privacy.unit == "patient"
        units = len(set(hashes)) if is_per_patient else len(checked.lines)
        dataset.require_small_delta(policy := self.read_policy(), spec, units)
        validates_only = policy.validates_only(spec.digest)
        split, files = split_lines(
            checked, hashes, isolates_patients=spec.isolates_patients, allow_empty=validates_only
        )
        check = DatasetCheck(
            time_unix_s=int(time.time()),
            task_name=spec.name,
            columns=[*spec.data.columns, *spec.data.subgroup_columns],
            rejected_rows=checked.count_excluded().records,
            warnings=len(checked.warnings),
        )
        digest = hash_record_lines(files)
        provenance = Provenance(
            records_digest=digest,
            data=spec.data,
            has_patient_column=bool(hashes),
            check=check,
            max_left_out=mapping.max_left_out,
            lengths=Lengths.from_check(spec, checked),
        )
        size = DatasetSize(*(len(files[name]) for name in RECORD_FILES))
        with dataset.registering(
            spec,
            files,
            choices,
            lambda other: find_misfits(other, chain(*files.values()), provenance),
            lambda policy, task: find_shortfalls(self._measure_size(dataset.folder), size, policy, task),
            lambda: measure_retained_share(self._open(dataset.folder).read_all(), chain(*files.values())),
        ) as effects:
            (file := self._get_provenance_file(dataset.name)).parent.mkdir(mode=0o700, exist_ok=True)
            atomic_write(file, provenance.model_dump_json(by_alias=True).encode(), is_private=True)
            write_lines(dataset.folder, files)
            checked.count_excluded().write(dataset.folder)
        return checked.summarize(split) | {"dataset": dataset.name, **asdict(effects)}

    def _measure_size(self, folder: Path) -> DatasetSize:
        counts = dict.fromkeys(RECORD_FILES, 0)
        for name in counts:
            # A missing or damaged file has no records to lose.
            with suppress(InvalidInputError):
                counts[name] = self._open(folder).count(name)
        return DatasetSize(*counts.values())

    def _require_usable(self, spec: TaskSpec, name: str, policy: Policy, *, with_values: bool) -> None:
        (dataset := self.get_protection(name)).require_fit(policy, spec)
        if hash_record_files(folder := dataset.folder) is None:
            return
        if with_values and spec.privacy is not None:
            dataset.require_small_delta(policy, spec, self._open(folder).count_units(spec.privacy.unit))
        lines = self._open(folder).read_unparsed() if with_values else ()
        if reasons := find_misfits(spec, lines, self._read_provenance(name, folder)):
            raise MachineStateError(
                f"the data set {name} does not fit the task: {'; '.join(reasons)}. "
                "Approve the task for a new data set, and register its records there",
                "dataset_unfit",
            )

    def _get_provenance_file(self, name: str) -> Path:
        return self.file.with_name(_PROVENANCE_FOLDER) / f"{name}.json"

    def _read_provenance(self, name: str, folder: Path) -> Provenance | None:
        if not (file := self._get_provenance_file(name)).exists():
            return None
        try:
            provenance = Provenance.model_validate_json(file.read_bytes())
        except ValidationError:
            raise InvalidInputError(f"{file} is damaged; register the records again") from None
        return provenance if provenance.records_digest == hash_record_files(folder) else None

    def _read_task_view(self) -> InboxView:
        inbox = InboxState.read(self.settings.state_folder)
        is_running = self.settings.has_kit and get_running_pid(Kit.load(self.settings.kit)) is not None
        return InboxView(self.settings.site_file(), self.read_policy(), inbox, int(time.time()), is_running)

    def _summarize_plugin(self, digest: str, policy: Policy) -> PluginSummary:
        try:
            wheel = plugins.open_plugin(digest, self.settings.model_cache).wheel
        except InvalidInputError as error:
            return PluginSummary(digest=digest, problem=str(error))
        refused = [] if policy.trainers == "any" else sorted(wheel.trainers.keys() - policy.trainers)
        problem = f"`trainers` in the policy does not list {', '.join(refused)}" if refused else None
        return PluginSummary(digest=digest, name=wheel.name, problem=problem)

    def _has_own_data_folder(self) -> bool:
        return self.settings.data_folder.resolve().is_relative_to(self.file.resolve().parent)

    def _hash_patients(self, identifiers: Sequence[str]) -> list[bytes]:
        with consent.open_ledger(self.settings.state_folder) as ledger:
            if not identifiers and ledger.has_withdrawn_patients():
                message = "patients have withdrawn, so the file needs a patient column to leave them out"
                raise MachineStateError(message, "no_patient_column")
            for folder in self.settings.find_datasets().values():
                ledger.recall(self._open(folder).read_all(), int(time.time()))
            return list(map(cache(ledger.hash_patient), identifiers))

    def _require_delivered(self, spec: TaskSpec) -> None:
        """Raise while the node owes the site a model, because the one that it has may be outdated."""
        if self._read_task_view().summarize(spec.digest, None).own_cause == "undelivered":
            raise UnknownItemError(
                f"the network has not delivered the current model of the task {spec.digest}; "
                "`collegium hospital tasks` shows why"
            )

    def _iter_final_model(self, spec: TaskSpec) -> Iterator[bytes]:
        try:
            yield from iter_final_model(self.settings.state_folder, spec)
        except FileNotFoundError:
            raise UnknownItemError(
                f"the network has not delivered the model of the task {spec.digest}"
            ) from None
        except OSError as error:
            message = (
                f"the delivered model is unusable: {error.strerror or error}; ask your network for the file"
            )
            raise MachineStateError(message, "invalid_model") from error

    def _has_results(self, digest: str) -> bool:
        return (self._get_results_folder(digest) / COMPARISON_FILE).exists()

    def _get_results_folder(self, digest: str) -> Path:
        return self.file.with_name(provisioning.RESULTS_FOLDER) / digest

    def _find_dataset(self, name: str) -> Path:
        if (folder := self.settings.find_datasets().get(name)) is None:
            raise UnknownItemError(f"the site has no data set {name!r}")
        return folder

    def _require_plugin(self, spec: TaskSpec) -> None:
        if refusal := find_plugin_refusal(self.read_policy(), spec.plugin):
            raise MachineStateError(refusal.detail, "plugin_not_approved")

    def _open(self, folder: Path) -> InventoryPermit:
        return SitePolicy(self.settings.site_file()).admit(Inventory(folder))

    def _read_lines(self, dataset: str | None, name: str, numbers: Sequence[int]) -> list[Record]:
        if not numbers:
            return []
        if dataset is None:
            if len(names := list(self.settings.find_datasets())) != 1:
                raise bad_input(
                    f"the site has {len(names)} data sets, so name one with --dataset", "no_dataset"
                )
            (dataset,) = names
        by_line = self._open(folder := self._find_dataset(dataset)).read_lines(name)
        if missing := set(numbers) - by_line.keys():
            raise bad_input(f"{folder / name} has no record in line {min(missing)}")
        return [by_line[number] for number in numbers]


def hash_policy(policy: Policy) -> str:
    """Return a hash of the whole policy. Unlike its digest, this covers the approved tasks."""
    return sha256_digest(policy.model_dump_json().encode())


def _throttle(progress: Callable[[str], None]) -> Callable[[str, int, int], None]:
    next_s: dict[str, float] = {}

    def report(stage: str, done: int, total: int) -> None:
        if time.monotonic() >= next_s.get(stage, 0):
            next_s[stage] = time.monotonic() + _SECONDS_BETWEEN_PROGRESS
            progress(f"{stage}, {done} of {total}")

    return report


def _read_site_file(path: Path) -> bytes:
    with suppress(FileNotFoundError):
        return read_untrusted_file(path, _MAX_READ_BYTES)
    return b""


def _read_site_model(model: type[_Model], path: Path) -> _Model | None:
    with suppress(ValueError):  # The site has not written it yet.
        return model.model_validate_json(_read_site_file(path))
    return None
