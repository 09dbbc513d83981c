"""The protection of a hospital's data sets: waivers, and what ends when their records are replaced.

A grant or a waiver is a decision about particular patients, so none passes unnoticed to other records that
are registered under the same name.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from pydantic import BaseModel

from collegium.common.cli.output import bad_input
from collegium.common.machine.errors import MachineStateError
from collegium.common.system.files import locked_folder
from contracts.digests import ZERO_DIGEST, sha256_digest
from contracts.task import TaskSpec
from tier_local.hospital.dataset_fit import IncomingRecords
from tier_local.learning.data.records import hash_record_files, hash_record_lines, hash_record_mixtures
from tier_local.site.checkpoints import delete_checkpoints
from tier_local.site.policy.approval import (
    find_offered_task,
    list_offered_tasks,
    replace_policy,
    with_dataset,
    without_grants,
)
from tier_local.site.policy.budgets import find_delta_refusal
from tier_local.site.policy.schema import Dataset, Policy, find_privacy_gap, find_privacy_refusal, read_policy
from tier_local.site.settings import SiteFile

_MIN_RETAINED_SHARE = 0.5
"""Of a waived data set's patients, in a refresh. With fewer, the file is taken for another cohort."""
_DISCLOSURE = (
    "Without differential privacy, nothing limits what a task reveals about a single patient:",
    "- Your network's server chooses the weights that your site trains and scores. A dishonest one can "
    "recover whole records exactly, and test whether a person is among them, even under secure aggregation.",
    "- The task's author and other networks shape those weights too. They, the hub and the validators get "
    "your network's updates, and may recover records from them.",
    "- Whoever gets the final model may learn who was trained on, or make it repeat text from the records.",
    "What has been sent cannot be taken back. Waive only if you may share these records with all of them.",
)


@dataclass(frozen=True)
class Registration:
    """A hospital's choices when it registers records.

    Attributes:
        dataset: The data set whose records they replace. None is the one in the task's grant.
        one_row_per_person: Declares that no person has several of them.
        revoke_others: Agrees that the data set's waiver and its other tasks' grants end.
        refresh: Extends the waiver and those grants to the new records, which must fit all the tasks.
        may_replace: Whether the caller may approve tasks. Anyone else can register only a data set's first
            records, or the same ones again.
    """

    dataset: str | None = None
    one_row_per_person: bool = False
    revoke_others: bool = False
    refresh: bool = False
    may_replace: bool = True

    def __post_init__(self) -> None:
        if self.revoke_others and self.refresh:
            raise bad_input("a refresh keeps the approvals and the waiver, so it cannot also revoke them")


@dataclass(frozen=True)
class RegistrationEffects:
    """The approvals and the waiver that a registration ends, and those that it extends to other records."""

    revoked: list[str]
    extended: list[str]


@dataclass(frozen=True)
class _Plan:
    """A registration's entry in the policy, and the tasks whose grants it revokes and extends."""

    dataset: Dataset
    is_same: bool
    extends_waiver: bool
    revoked: list[str]
    extended: list[str]
    effects: RegistrationEffects


class Waiver(BaseModel):
    """The disclosure for a waiver of differential privacy for a data set, and whether it is in force.

    To waive, send back `disclosure_digest`. It changes with the records and with the approved tasks.
    """

    dataset: str
    is_waived: bool
    disclosure: list[str]
    disclosure_digest: str


@dataclass(frozen=True)
class DatasetProtection:
    """The entries of a hospital's policy about one data set, which need not have records yet."""

    _site: SiteFile
    name: str

    @property
    def folder(self) -> Path:
        """The folder of its records."""
        return self._site.with_dataset(self.name).data_folder

    def list_tasks(self, policy: Policy) -> list[str]:
        """Return the digests of the tasks that have a grant for it."""
        return [digest for digest, grant in policy.grants.items() if grant.dataset == self.name]

    def require_fit(self, policy: Policy, spec: TaskSpec) -> None:
        """Raise `MachineStateError` if a task needs a waiver that the data set does not have."""
        dataset = policy.get_dataset(self.name)
        if (records_digest := hash_record_files(self.folder)) is None:
            # That can only be declared with the records, whose registration checks it.
            dataset = dataset.model_copy(update={"one_row_per_person": True})
        else:
            dataset = dataset.restrict_to(records_digest)
        self._require_fit(policy, dataset, spec)

    def require_small_delta(self, policy: Policy, spec: TaskSpec, units: int) -> None:
        """Raise `MachineStateError` if a task's δ is too large for this many patients or records."""
        refusal = find_delta_refusal(spec.privacy, units)
        if refusal and not policy.get_dataset(self.name).privacy_waived:
            raise MachineStateError(refusal.detail, "delta_too_large")

    def describe_waiver(self) -> Waiver:
        """Return what the hospital must read before it waives differential privacy."""
        return self._describe_waiver(read_policy(self._site.policy_file), hash_record_files(self.folder))

    def waive(self, disclosure_digest: str) -> None:
        """Store a waiver for the current records, which takes effect with an approval. See `with_waiver`.

        Raises:
            MachineStateError: It would lift the limits of approved tasks, of which none needs it.
        """
        with self._lock_policy() as policy:
            current = policy.get_dataset(self.name).restrict_to(hash_record_files(self.folder))
            digests = [] if current.privacy_waived else self._list_unexpired_tasks(policy)
            specs = [spec for each in digests if (spec := find_offered_task(self._site.state_folder, each))]
            if specs and not any(find_privacy_gap(policy.privacy, current, spec) for spec in specs):
                raise MachineStateError(
                    f"no approval for {self.name} needs a waiver, but one would at once lift your limits on "
                    f"ε for the task {specs[0].name}. Give it with the approval that needs it: "
                    "`collegium hospital approve DIGEST --waive`",
                    "needs_approval",
                )
            replace_policy(self._site.policy_file, self.with_waiver(policy, disclosure_digest))

    def with_waiver(self, policy: Policy, disclosure_digest: str | None) -> Policy:
        """Return the policy with a waiver for the current records; without a digest, as it is.

        Raises:
            MachineStateError: The digest is not that of `describe_waiver`'s current result.
        """
        if disclosure_digest is None:
            return policy
        records_digest = hash_record_files(self.folder)
        if disclosure_digest != self._describe_waiver(policy, records_digest).disclosure_digest:
            message = f"that is not the current disclosure for {self.name}; read it again"
            raise MachineStateError(message, "wrong_disclosure")
        changes = {"privacy_waived": True, "records_digest": records_digest or ZERO_DIGEST}
        # The new digest must not extend a declaration about earlier records to these.
        dataset = policy.get_dataset(self.name).restrict_to(records_digest)
        return with_dataset(policy, self.name, dataset.model_copy(update=changes))

    def revoke_waiver(self) -> None:
        """Require differential privacy again. Work without it stops, even within a round."""
        with self._lock_policy() as policy:
            if not (dataset := policy.get_dataset(self.name)).privacy_waived:
                waived = ", ".join(name for name, each in policy.datasets.items() if each.privacy_waived)
                message = f"{self.name} has no waiver; data sets that have one: {waived or 'none'}"
                raise MachineStateError(message, "not_waived")
            self._save(policy, dataset.model_copy(update={"privacy_waived": False}))

    def require_unbroken(
        self, policy: Policy, spec: TaskSpec, find_reasons: Callable[[TaskSpec], Iterable[str]]
    ) -> None:
        """Raise `MachineStateError` if records for `spec` would break another of its tasks."""
        if not (others := [each for each in self._list_unexpired_tasks(policy) if each != spec.digest]):
            return
        specs, broken = {each.digest: each for each in list_offered_tasks(self._site.state_folder)}, []
        for digest in others:
            if digest not in specs:
                broken.append(f"the task {digest}, whose spec the site needs to check them: approve it again")
            elif reasons := "; ".join(find_reasons(specs[digest])):
                broken.append(f"the task {specs[digest].name} ({digest}): {reasons}")
        if broken:
            raise MachineStateError(
                f"registering these records as {self.name} would break {', and '.join(broken)}. Approve "
                f"{spec.name} for another data set, or pass --revoke-others to end the other approvals",
                "breaks_task",
            )

    def clear(self, *, revoke_tasks: bool) -> None:
        """End its grants and its waiver, so that a later data set of this name inherits nothing.

        Raises:
            MachineStateError: A grant is still valid, and `revoke_tasks` is false.
        """
        with self._lock_policy() as policy:
            if not revoke_tasks and (tasks := self._list_unexpired_tasks(policy)):
                raise MachineStateError(
                    f"deleting {self.name} would break the task(s) {', '.join(tasks)}; "
                    "pass --revoke-tasks to end their approvals",
                    "breaks_task",
                )
            self._save(policy, Dataset(), self.list_tasks(policy))

    @contextmanager
    def erasing(self, files: Mapping[str, Sequence[bytes]]) -> Iterator[None]:
        """Guard a block that reduces the files to these lines. The declarations hold for them too."""
        with self._lock_policy() as policy:
            current = policy.get_dataset(self.name).restrict_to(hash_record_files(self.folder))
            if current.records_digest is None:
                yield
                return
            policy = self._cover_mixtures(policy, files)
            yield
            changes = {"records_digest": hash_record_lines(files), "refresh_digests": ()}
            self._save(policy, current.model_copy(update=changes))

    def preview(self, policy: Policy, records: IncomingRecords, choices: Registration) -> RegistrationEffects:
        """Return what `registering` would yield under a policy, or raise as it would. Changes nothing."""
        return self._plan(policy, records, choices).effects

    @contextmanager
    def registering(self, records: IncomingRecords, choices: Registration) -> Iterator[RegistrationEffects]:
        """Guard a block that writes the records for a task, and yield what that does to earlier decisions.

        Other records than the registered ones end the waiver and the other tasks' grants, unless they are a
        refresh. A waiver that was given in advance stays, for the first records of a task that needs it.

        Args:
            records: What the block writes. The task that they are for keeps its grant.
            choices: The hospital's declaration about them, and its decision about the other tasks.

        Raises:
            MachineStateError: They would break a task, the hospital has not agreed to what ends or is
                extended, or the task needs a declaration that is missing.
        """
        with self._lock_policy() as policy:
            plan = self._plan(policy, records, choices)
            if plan.extends_waiver:
                policy = self._cover_mixtures(policy, records.files)
            elif not plan.is_same:
                # A kill may leave old and new records mixed, so nothing is declared about them yet.
                undeclared = plan.dataset.model_copy(update={"one_row_per_person": False})
                policy = self._save(policy, undeclared, plan.revoked)
            yield plan.effects
            self._save(policy, plan.dataset)
            # A task's optimizer holds traces of the replaced records.
            for digest in plan.extended:
                delete_checkpoints(self._site.state_folder, digest)

    def _plan(self, policy: Policy, records: IncomingRecords, choices: Registration) -> _Plan:
        spec, old = records.spec, policy.get_dataset(self.name)
        records_digest = records.provenance.records_digest
        new = Dataset(one_row_per_person=choices.one_row_per_person, records_digest=records_digest)
        # The policy also knows the records that a restored site no longer has.
        known_digest = None if old.records_digest == ZERO_DIGEST else old.records_digest
        old_digest = known_digest or hash_record_files(self.folder)
        is_same = old_digest in (records_digest, records.export_digest)
        is_replacement = old_digest is not None and not is_same
        if is_replacement and not choices.may_replace:
            raise MachineStateError(
                f"these are new records for {self.name}, and extending an approval to them needs a token "
                "with the scope policy",
                "dataset_in_use",
            )
        is_awaited = old_digest is None and find_privacy_gap(policy.privacy, new, spec) is not None
        extends_waiver = is_replacement and choices.refresh and old.privacy_waived
        if extends_waiver:
            self._require_same_cohort(old, records.measure_retained_share)
        is_waived = old.privacy_waived and (is_same or is_awaited or extends_waiver)
        new = new.model_copy(update={"privacy_waived": is_waived})

        def find_reasons(other: TaskSpec) -> Iterator[str]:
            yield from records.find_misfits(other)
            # The end of a waiver is reported below, and a task that is refused already loses nothing.
            was_protected = find_privacy_gap(policy.privacy, old, other) is None
            if was_protected and (refusal := find_privacy_refusal(policy.privacy, self.name, new, other)):
                yield refusal.detail

        if not choices.revoke_others:
            self.require_unbroken(policy, spec, find_reasons)
        tasks = self.list_tasks(policy)
        others = [] if is_same or choices.refresh else [each for each in tasks if each != spec.digest]
        revoked = _describe_decisions(others, old.privacy_waived and not is_waived)
        if revoked and not choices.revoke_others:
            keep = ", or --refresh if they are a later export of the same cohort" * (not choices.refresh)
            raise MachineStateError(
                f"these are new records for {self.name}, not covered by {' or '.join(revoked)}. Approve "
                "the task for another data set, or pass --revoke-others to end what does not cover them"
                + keep,
                "dataset_in_use",
            )
        if policy.approves(spec.digest) and spec.privacy is not None and not old.privacy_waived:
            self._require_fit(policy, new, spec)
        if is_replacement:
            self._require_enough_records(without_grants(policy, others), records.find_shortfalls)
        uses = policy.grants[spec.digest].uses if policy.approves(spec.digest) else ()
        # A hospital that is too small to vote can still train.
        needed = [use for use in uses if use == "train"] or uses
        if needed and len(reasons := records.size.list_shortfalls(policy, spec, needed)) == len(needed):
            raise MachineStateError(
                f"these records are too few for the task {spec.name}: {'; '.join(reasons)}. Check that the "
                "export is complete, or approve the task without that use",
                "too_few_records",
            )
        kept = [each for each in tasks if is_replacement and each not in others]
        effects = RegistrationEffects(revoked, _describe_decisions(kept, extends_waiver))
        return _Plan(new, is_same, extends_waiver, others, kept, effects)

    def _cover_mixtures(self, policy: Policy, files: Mapping[str, Sequence[bytes]]) -> Policy:
        """Keep tasks running while old and new files are mixed, also if a kill leaves them so."""
        current = policy.get_dataset(self.name).restrict_to(hash_record_files(self.folder))
        mixtures = hash_record_mixtures(self.folder, files)
        return self._save(policy, current.model_copy(update={"refresh_digests": mixtures}))

    def _require_enough_records(
        self, policy: Policy, find_shortfalls: Callable[[Policy, TaskSpec], list[str]]
    ) -> None:
        tasks = self._list_unexpired_tasks(policy)
        for spec in list_offered_tasks(self._site.state_folder):
            if spec.digest in tasks and (reasons := "; ".join(find_shortfalls(policy, spec))):
                raise MachineStateError(
                    f"registering these records as {self.name} would break the task {spec.name} "
                    f"({spec.digest}): {reasons}. Check that the export is complete; to use it anyway, "
                    "revoke the task first",
                    "breaks_task",
                )

    def _require_same_cohort(self, dataset: Dataset, measure_retained_share: Callable[[], float]) -> None:
        if not dataset.restrict_to(hash_record_files(self.folder)).privacy_waived:
            problem = "its files are missing, or are not those that were waived"
        elif measure_retained_share() < _MIN_RETAINED_SHARE:
            problem = "most of its patients are not among these records"
        else:
            return
        raise MachineStateError(
            f"a refresh cannot extend the waiver of {self.name}, because {problem}. Check that this is the "
            "right file; to use it anyway, pass --revoke-others instead, and waive again",
            "other_cohort",
        )

    def _list_unexpired_tasks(self, policy: Policy) -> list[str]:
        return [each for each in self.list_tasks(policy) if time.time() < policy.grants[each].expires_unix_s]

    def _describe_waiver(self, policy: Policy, records_digest: str | None) -> Waiver:
        records = "the records that it has now" if records_digest else "the first records that you register"
        lines = [
            *_DISCLOSURE,
            f"A waiver for the data set {self.name} covers {records}, and later ones only if you "
            "register them as a refresh.",
            "It applies to every task that you approve for this data set. "
            f"Approved now: {', '.join(self.list_tasks(policy)) or 'none'}.",
        ]
        return Waiver(
            dataset=self.name,
            is_waived=policy.get_dataset(self.name).privacy_waived,
            disclosure=lines,
            disclosure_digest=sha256_digest("\n".join([*lines, records_digest or ""]).encode()),
        )

    def _require_fit(self, policy: Policy, dataset: Dataset, spec: TaskSpec) -> None:
        if refusal := find_privacy_refusal(policy.privacy, self.name, dataset, spec):
            raise MachineStateError(refusal.detail, "privacy_required")

    @contextmanager
    def _lock_policy(self) -> Iterator[Policy]:
        with locked_folder(self._site.policy_file.parent):
            yield read_policy(self._site.policy_file)

    def _save(self, policy: Policy, dataset: Dataset, revoked: Sequence[str] = ()) -> Policy:
        policy = with_dataset(without_grants(policy, revoked), self.name, dataset)
        replace_policy(self._site.policy_file, policy)
        for digest in revoked:
            delete_checkpoints(self._site.state_folder, digest)
        return policy


def _describe_decisions(tasks: Iterable[str], has_waiver: bool) -> list[str]:
    approvals = [f"the approval of the task {each}" for each in tasks]
    return [*approvals, "the waiver of differential privacy"] if has_waiver else approvals
