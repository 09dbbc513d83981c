"""A task and the hospitals that take part in it. `in_process` and `deployed` play its rounds."""

import math
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Self

from collegium.task_folder import BuiltTask
from contracts.api.alerts import QualityAlert
from contracts.api.rounds import VoterMetric
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Standing
from contracts.quality import PlayedRound, review_rounds
from contracts.task import TaskSpec
from contracts.task.label_correction import StatedMixes
from contracts.task.parent import Parent, read_parent
from contracts.validation.precision import (
    MAX_WIDTH,
    PLANNED_WIDTH,
    describe_precision,
    estimate_precision,
    plan_test_patients,
)
from deploy.consortium.layout import RunLayout
from deploy.consortium.partition import DataFolders
from deploy.consortium.relaxed_rules import list_relaxed_policy, list_relaxed_terms
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import mmap_copy
from tier_local.common.network import Network
from tier_local.learning.data.records import (
    HELDOUT_FILE,
    RECORD_FILES,
    TEST_FILE,
    TRAINING_FILE,
    count_lines,
    read_records,
    read_records_by_line,
)
from tier_local.site.policy.schema import VALIDATION_USES, Policy, read_policy
from tier_local.site.simulated import (
    DEFAULT_APPROVAL,
    ApprovalOptions,
    create_simulated_hospital,
    describe_simulated_consent,
    find_opt_ins,
    find_simulated_delta_refusal,
)

MIN_NETWORKS = 2


@dataclass(frozen=True)
class RoundResult:
    """The result of one round. Networks are identified by name.

    Attributes:
        number: The round, from 1.
        phase: The phase in which it closed.
        model: The next round's parent; the same as before unless the round is final.
        standings: The result of the vote on each proposal.
        votes_micronats: The scores, by voter and then by proposer.
        improvement_micronats: The median attested improvement; 0 unless the round is final.
        is_stagnant: Whether the round counts towards early stopping.
        losses_before_nats: Each honest voter's validation loss of the parent. Deployed nodes publish none.
        losses_after_nats: The same for `model`.
        voter_metric: A new model's metric on probe or held-out records.
        alert: Why a private task should not go on after this round.
        stated_mixes: In a simulation, what the proposals behind `model` have stated about labels.
    """

    number: int
    phase: Phase
    model: Parent
    standings: Mapping[str, Standing]
    votes_micronats: Mapping[str, Mapping[str, int]]
    improvement_micronats: int
    is_stagnant: bool
    losses_before_nats: Mapping[str, float]
    losses_after_nats: Mapping[str, float]
    voter_metric: VoterMetric | None = None
    alert: QualityAlert | None = None
    stated_mixes: StatedMixes = field(default_factory=dict)


@dataclass(frozen=True)
class Consortium:
    """Networks of hospitals on this machine, whose policies approve one task.

    Attributes:
        task: The spec, the terms and the initial adapter.
        data_folders: The hospitals' records.
        networks: By name, the networks' settings for running their hospitals in one process.
        layout: The paths of the hospitals' policies and state.
        model_cache: Holds the base model and the task's plugin.
        threads: CPU threads for each hospital. Results can depend on it by rounding.
    """

    task: BuiltTask
    data_folders: DataFolders
    networks: Mapping[str, Network]
    layout: RunLayout
    model_cache: Path
    threads: int

    @classmethod
    def create(
        cls,
        task: BuiltTask,
        data_folders: DataFolders,
        layout: RunLayout,
        model_cache: Path,
        *,
        threads: int = 1,
        policy: Mapping[str, object] | None = None,
        hospital_policies: Mapping[str, Mapping[str, object]] | None = None,
        approval: ApprovalOptions = DEFAULT_APPROVAL,
        external: Collection[Path] = (),
    ) -> Self:
        """Give every hospital the default policy with the changes in `policy`, and approve the task there.

        The grant is the default of `hospital approve`, but for `approval`, and covers the terms' rounds.
        Hospitals also opt in to what the task needs, such as sharing gradients, and `min_seats` falls to the
        number of networks. `list_relaxed_rules` reports those two. A hospital whose folder is in `external`
        only validates. `hospital_policies` has further changes, by `NETWORK/HOSPITAL`.

        Raises:
            InnerRoundError: The changed policy is invalid.
        """
        networks, approval = {}, replace(approval, min_rounds=max(approval.min_rounds, task.terms.rounds))
        validating = replace(approval, uses=VALIDATION_USES)
        for name, folders in data_folders.items():
            trainers = [site for site, folder in folders.items() if folder not in external]
            sites = tuple(
                create_simulated_hospital(
                    layout.network(name) / site,
                    site,
                    folder,
                    task.spec,
                    {
                        **(find_opt_ins(task.spec, trainers) if site in trainers else {}),
                        **(policy or {}),
                        **(hospital_policies or {}).get(f"{name}/{site}", {}),
                    },
                    approval if site in trainers else validating,
                )
                for site, folder in folders.items()
            )
            networks[name] = Network(
                name=name, sites=sites, model_cache=model_cache, threads_per_site=threads
            )
        count = sum(bool(each.training_sites) for each in networks.values())
        seats = min(task.terms.min_seats, max(MIN_NETWORKS, count))
        task = replace(task, terms=task.terms.model_copy(update={"min_seats": seats}))
        return cls(task, data_folders, networks, layout, model_cache, threads)

    @property
    def training_folders(self) -> DataFolders:
        """The records of the networks and hospitals that take part in rounds."""
        return {
            name: {site.name: self.data_folders[name][site.name] for site in network.training_sites}
            for name, network in self.networks.items()
            if network.training_sites
        }

    def read_initial_adapter(self) -> Parent:
        """Read the parent of the first round."""
        spec = self.task.spec
        return read_parent(spec, spec.initial_adapter_digest, mmap_copy(self.task.adapter_file))

    def review(self, results: Iterable[RoundResult], *, pause: bool) -> Iterator[RoundResult]:
        """Yield a task's results with the alerts that a hub would raise; with `pause`, stop at the first."""
        played: list[PlayedRound] = []
        for done, result in enumerate(results, 1):
            alert = None
            if self.task.spec.has_noisy_updates and result.phase is not Phase.ABORTED:
                is_rejected, standings = result.phase is Phase.REJECTED, result.standings.values()
                played.append(PlayedRound(result.number, is_rejected, standings, result.voter_metric))
                alert = review_rounds(played, self.task.terms.rounds - done)
            yield replace(result, alert=alert)
            if alert and pause:
                return
            if alert:
                played.clear()

    def read_policies(self, network: str) -> dict[str, Policy]:
        """Read the current policies of a network's hospitals, by hospital name."""
        return {
            site: read_policy(self.layout.policy_file(network, site)) for site in self.data_folders[network]
        }

    def count_training_records(self, network: str, site: str) -> int:
        """Count the lines of a hospital's training file."""
        return count_lines(self.data_folders[network][site] / TRAINING_FILE)

    def count_shared_probes(self) -> int:
        """Count the task's probe records that are also among a hospital's training records."""
        if self.task.spec.probes is None:
            return 0

        def read(file: Path) -> set[str]:
            # A probe record has no patient.
            return {replace(each, patient=None).identity for each in read_records_by_line(file).values()}

        folders = (folder for each in self.training_folders.values() for folder in each.values())
        trained = {record for folder in folders for record in read(folder / TRAINING_FILE)}
        return len(read(self.task.probes_file) & trained)

    def list_test_files(self) -> list[Path]:
        """Return the hospitals' files of test records, except empty ones."""
        files = (folder / TEST_FILE for each in self.data_folders.values() for folder in each.values())
        return [file for file in files if file.exists() and file.stat().st_size]

    def describe_consent(self) -> str:
        """Say what the hospitals granted the task, and whether they had to waive differential privacy."""
        policy, *_ = self.read_policies(next(iter(self.networks))).values()
        return describe_simulated_consent(policy, self.task.spec)

    def describe_precision(self, *, is_continued: bool) -> str:
        """Say what the validation can be expected to report, as a warning if that may be nothing.

        A model that `is_continued` may have seen the training patients, so they are no remedy.
        """
        spec, tested, patients = self.task.spec, 0, 0
        for network, folders in self.data_folders.items():
            for site, folder in folders.items():
                everyone = _count_patients(folder / name for name in RECORD_FILES)
                if site in self.training_folders.get(network, ()):
                    tested, patients = tested + _count_patients([folder / TEST_FILE]), patients + everyone
                else:
                    tested += everyone
        hospitals = sum(map(len, self.data_folders.values()))
        planned_spec, spec = spec, self._plan_with_true_shares()
        level = "" if estimate_precision(spec, tested, hospitals).is_within(PLANNED_WIDTH) else "warning: "
        movable = 0 if is_continued else patients
        text = f"{level}the validation will have {describe_precision(spec, tested, hospitals, movable)}"
        trainers = sum(map(len, self.training_folders.values()))
        planned = plan_test_patients(spec, hospitals, hospitals - trainers)
        if math.isinf(planned):
            return text
        stated, found = (
            estimate_precision(planned_spec, planned, hospitals),
            estimate_precision(spec, tested, hospitals),
        )
        if stated.is_within(MAX_WIDTH) == found.is_within(MAX_WIDTH):
            return text
        return (
            f"{text}\nwarning: by the task's hospital_size, the result will "
            f"{'show' if stated.is_within(MAX_WIDTH) else 'withhold'} that metric all the same; "
            f"for these hospitals, set hospital_size = {patients // trainers}"
        )

    def list_relaxed_rules(self) -> list[str]:
        """Describe where the terms or any hospital's policy file are weaker than the defaults."""
        rules = list_relaxed_terms(self.task.spec, self.task.terms, len(self.training_folders))
        for name in self.networks:
            for policy in self.read_policies(name).values():
                rules += list_relaxed_policy(policy)
        return list(dict.fromkeys(rules))

    def find_small_hospitals(self) -> dict[Path, str]:
        """Return the folders of the hospitals that are too small for the rounds, each with an explanation."""
        found: dict[Path, str] = {}
        for network, folders in self.training_folders.items():
            reasons, policies = dict[str, str](), self.read_policies(network)
            for site, folder in folders.items():
                needed = max(policies[site].min_records, policies[site].min_group_records)
                files = (folder / TRAINING_FILE, folder / HELDOUT_FILE)
                has_empty_part = any(file.exists() and not file.stat().st_size for file in files)
                if has_empty_part or self.count_training_records(network, site) < needed:
                    reasons[site] = "it has too few records to train on and hold out"
            if reason := self._explain_no_vote(network, folders.keys() - reasons.keys()):
                reasons = dict.fromkeys(folders, reason) | reasons
            found |= {
                folders[site]: f"{network}/{site} only validates: {why}" for site, why in reasons.items()
            }
        return found

    def require_playable(self) -> None:
        """Check, without training, that all records fit the task and that enough networks can propose.

        Raises:
            InvalidInputError: A record is invalid, there are too few networks, or δ is too large.
        """
        rule = self.task.spec.aggregation
        needed = max(MIN_NETWORKS, rule.min_contributions)
        if (proposers := min(self.task.terms.proposers, len(self.training_folders))) < needed:
            raise InvalidInputError(
                f"the rule {rule.rule} needs {needed} proposing networks, not {proposers}"
            )
        for folders in self.training_folders.values():
            for folder in folders.values():
                read_records(folder / TRAINING_FILE, self.task.spec.data)
        for network in self.networks:
            self._require_small_delta(network)

    def require_test_records(self) -> None:
        """Raise `InvalidInputError` unless every hospital has test records on which to compare its models."""
        for network, folders in self.training_folders.items():
            for site, folder in folders.items():
                try:
                    read_records(folder / TEST_FILE, self.task.spec.data)
                except InvalidInputError as error:
                    raise InvalidInputError(
                        f"{network}/{site} needs test records to personalize: {error}"
                    ) from None

    def _require_small_delta(self, network: str) -> None:
        for site, policy in self.read_policies(network).items():
            if refusal := find_simulated_delta_refusal(
                policy, self.task.spec, self.data_folders[network][site]
            ):
                raise InvalidInputError(f"{network}/{site} would refuse the task: {refusal.detail}")

    def _plan_with_true_shares(self) -> TaskSpec:
        """Return the task as if its sample had had the hospitals' frequencies of the labels."""
        spec = self.task.spec
        if not (labels := spec.data.labels):
            return spec
        folders = (folder for each in self.training_folders.values() for folder in each.values())
        counts = Counter(
            each.stratum for folder in folders for each in read_records(folder / TRAINING_FILE, spec.data)
        )
        shares = {label: max(counts[index], 0.5) for index, label in enumerate(labels)}
        return spec.model_copy(update={"data": spec.data.model_copy(update={"expected_shares": shares})})

    def _explain_no_vote(self, network: str, sites: Collection[str]) -> str | None:
        spec, strata, policies = self.task.spec, Counter[int](), self.read_policies(network)
        if not spec.has_exact_votes:
            return None
        for site in sites:
            heldout = read_records(self.data_folders[network][site] / HELDOUT_FILE, spec.data)
            patients = {record.patient or record.identity for record in heldout}
            if len(patients) >= policies[site].min_group_records:
                strata.update(record.stratum for record in heldout)
        if not strata:
            return "no hospital of its network holds out enough patients for a vote"
        if spec.data.loss_weights == "equal" and max(strata.values()) < spec.data.min_stratum_records:
            return f"its network holds out no stratum with {spec.data.min_stratum_records} records for a vote"
        return None


def _count_patients(files: Iterable[Path]) -> int:
    """Count the patients in those files that have any. A record that names none counts as one."""
    usable = (file for file in files if file.exists() and file.stat().st_size)
    records = (each for file in usable for each in read_records_by_line(file, lambda _: None).values())
    return len({each.patient or each.identity for each in records})
