"""A hospital's installation, on which its operations act. No method returns a record."""

import json
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, Self, TypeVar

from pydantic import BaseModel, TypeAdapter, ValidationError

import collegium
from collegium.common.cli.output import bad_input
from collegium.common.http.proxies import adopt_service_proxy, apply_proxy_settings
from collegium.common.machine.errors import MachineStateError, UnknownItemError
from collegium.common.system.checks import Check, is_disk_full
from collegium.common.system.files import atomic_write, locked_folder, read_untrusted_file
from collegium.common.system.privileges import become_owner
from collegium.common.system.settings_file import find_settings
from contracts.digests import sha256_digest
from contracts.task import TaskSpec
from tier_local.common.errors import InvalidInputError, PolicyRefusalError
from tier_local.common.report import Progress
from tier_local.hospital.dataset_fit import Provenance
from tier_local.hospital.datasets import DatasetProtection
from tier_local.hospital.doctor import hospital_checks
from tier_local.hospital.tasks import HospitalTask, InboxView
from tier_local.learning.data.records import hash_record_files
from tier_local.nvflare.provisioning import hospital as provisioning
from tier_local.nvflare.provisioning.connection import CONNECTION_FILE, ConnectionState
from tier_local.nvflare.provisioning.kit import Kit
from tier_local.nvflare.runners.participant import get_running_pid, has_changed_since_start
from tier_local.nvflare.runners.sandbox_profiles import has_dedicated_folder
from tier_local.site.offers import InboxState, read_offered_plugin
from tier_local.site.permit import Inventory, SitePolicy
from tier_local.site.policy import approval, consent, patient_budgets, privacy_budget
from tier_local.site.policy.egress import lock_egress_log
from tier_local.site.policy.schema import (
    ROOT_DATASET,
    DatasetName,
    Policy,
    find_plugin_refusal,
    parse_policy,
    read_policy,
    require_not_paused,
)
from tier_local.site.records import InventoryPermit
from tier_local.site.settings import SITE_LOG_FILE

_PROVENANCE_FOLDER = "dataset-checks"
_MAX_READ_BYTES = 1 << 20
_Model = TypeVar("_Model", bound=BaseModel)

HospitalProblem = Literal[
    "not_connected", "not_running", "no_certificate", "paused", "invalid_policy", "disk_full"
]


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
        if is_disk_full((settings.state_folder, settings.kit, self.file.parent)):
            problems.append("disk_full")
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
        view, specs = self.read_task_view(), {spec.digest: spec for spec in self.list_offers()}
        return [
            view.summarize(digest, specs.get(digest))
            for digest in dict.fromkeys([*specs, *view.policy.grants])
        ]

    def read_offered_plugin(self, digest: str) -> bytes:
        """Return the wheel with this digest, which the network has sent with an offer."""
        if (wheel := read_offered_plugin(self.settings.state_folder, digest)) is None:
            raise UnknownItemError(f"no plugin with the digest {digest} has arrived with an open task")
        return wheel

    def get_protection(self, name: str) -> DatasetProtection:
        """Return the protection of a data set. In an external data folder, it must have records already."""
        try:
            TypeAdapter(DatasetName).validate_python(name)
        except ValidationError:
            raise bad_input(
                'the name of a data set has only lowercase letters, digits, "-" and "_"'
            ) from None
        protection = DatasetProtection(self.settings.site_file(), name)
        if not self.has_own_data_folder() and hash_record_files(protection.folder) is None:
            raise UnknownItemError(
                f"{protection.folder} has no records; write them there with `collegium check --out`. "
                f"Those in {self.settings.data_folder} itself are the data set `{ROOT_DATASET}`"
            )
        return protection

    def require_approved(self, spec: TaskSpec) -> None:
        """Raise unless an offered task is approved. The server chose its spec, and so its base model."""
        if not self.read_policy().approves(spec.digest):
            raise MachineStateError(f"approve the task {spec.name} ({spec.digest}) first", "not_approved")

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

    def fetch_model(self, spec: TaskSpec, copy: Path | None, progress: Callable[[str], None]) -> Path | None:
        """Download a task's base model, or take it from `copy`; verify it, and return its folder."""
        apply_proxy_settings(self.settings.proxy_url, self.settings.no_proxy)
        progress(f"fetching {spec.base_model.source} …")
        return provisioning.fetch_base_model(self.settings, spec.base_model, copy)

    def require_own_data_folder(self) -> None:
        """Raise unless the records are in the site's folder. Any other folder belongs to the hospital."""
        if not self.has_own_data_folder():
            raise MachineStateError(
                f"the site does not change {self.settings.data_folder}, which is outside its folder; "
                "write the records there with `collegium check --out`",
                "external_data_folder",
            )

    def get_provenance_file(self, name: str) -> Path:
        """Return where the origin of a data set's records is stored."""
        return self.file.with_name(_PROVENANCE_FOLDER) / f"{name}.json"

    def read_provenance(self, name: str, folder: Path) -> Provenance | None:
        """Return the origin of a data set's records; None if the hospital wrote or changed them itself."""
        if not (file := self.get_provenance_file(name)).exists():
            return None
        try:
            provenance = Provenance.model_validate_json(file.read_bytes())
        except ValidationError:
            raise InvalidInputError(f"{file} is damaged; register the records again") from None
        return provenance if provenance.records_digest == hash_record_files(folder) else None

    def write_provenance(self, name: str, provenance: Provenance) -> None:
        """Store the origin of a data set's records. Needs `lock_records`."""
        data = provenance.model_dump_json(by_alias=True).encode()
        atomic_write(self.get_provenance_file(name), data, is_private=True)

    @contextmanager
    def lock_records(self) -> Iterator[None]:
        """Keep registrations and withdrawals apart, so that none stores a record that another has erased."""
        (folder := self.file.with_name(_PROVENANCE_FOLDER)).mkdir(mode=0o700, exist_ok=True)
        with locked_folder(folder):
            yield

    def read_task_view(self) -> InboxView:
        """Read the policy and the inbox."""
        inbox = InboxState.read(self.settings.state_folder)
        is_running = self.settings.has_kit and get_running_pid(Kit.load(self.settings.kit)) is not None
        return InboxView(self.settings.site_file(), self.read_policy(), inbox, int(time.time()), is_running)

    def has_own_data_folder(self) -> bool:
        """Return whether the records are in the site's folder, where it may change them."""
        return self.settings.data_folder.resolve().is_relative_to(self.file.resolve().parent)

    def find_dataset(self, name: str) -> Path:
        """Return the folder of a data set that has records."""
        if (folder := self.settings.find_datasets().get(name)) is None:
            raise UnknownItemError(f"the site has no data set {name!r}")
        return folder

    def require_plugin(self, spec: TaskSpec) -> None:
        """Raise if a task has a plugin that is not approved."""
        if refusal := find_plugin_refusal(self.read_policy(), spec.plugin):
            raise MachineStateError(refusal.detail, "plugin_not_approved")

    def open_records(self, folder: Path) -> InventoryPermit:
        """Return a permit to count and look up the records in a data set's folder."""
        return SitePolicy(self.settings.site_file()).admit(Inventory(folder))


def hash_policy(policy: Policy) -> str:
    """Return a hash of the whole policy. Unlike its digest, this covers the approved tasks."""
    return sha256_digest(policy.model_dump_json().encode())


def _read_site_file(path: Path) -> bytes:
    with suppress(FileNotFoundError):
        return read_untrusted_file(path, _MAX_READ_BYTES)
    return b""


def _read_site_model(model: type[_Model], path: Path) -> _Model | None:
    with suppress(ValueError):  # The site has not written it yet.
        return model.model_validate_json(_read_site_file(path))
    return None
