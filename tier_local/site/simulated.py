"""Simulated hospitals: the default policy of `hospital init`, and the grant of `hospital approve`.

Their keys are derived from their names. That makes a simulation reproducible, and protects nothing.
"""

import hashlib
import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from collegium.common.system.files import atomic_write, locked_folder
from contracts.job import GrantedUse, Job
from contracts.protocol.terms import MAX_ROUNDS
from contracts.task import TaskSpec
from contracts.task.base_model import NoSource
from contracts.task.compatibility import Feature, find_conflict
from contracts.task.training import MIN_MASKING_SITES
from tier_local.common.errors import InvalidInputError, PolicyRefusalError
from tier_local.common.network import Network, Site
from tier_local.learning.data.records import count_stored_units
from tier_local.privacy.keys import Identity
from tier_local.site.policy import consent
from tier_local.site.policy.approval import (
    DEFAULT_USES,
    approve_task,
    count_planned_rounds,
    plan_grant,
    replace_policy,
    set_plugin_approval,
    with_dataset,
)
from tier_local.site.policy.budgets import find_delta_refusal
from tier_local.site.policy.defaults import build_default_policy, write_policy
from tier_local.site.policy.description import summarize_grant
from tier_local.site.policy.schema import (
    ROOT_DATASET,
    VALIDATION_USES,
    Dataset,
    Policy,
    find_privacy_gap,
    read_policy,
)

_log = logging.getLogger(__name__)


@dataclass(frozen=True)
class ApprovalOptions:
    """The options of `hospital approve` with which simulated hospitals approve a task.

    Attributes:
        min_rounds: Raises the granted rounds, if the spec plans fewer.
        uses: What the task may do with the records.
        accepts_initial_adapter: Trust the author's weights, instead of recomputing the initial adapter.
    """

    min_rounds: int = 1
    uses: tuple[GrantedUse, ...] = DEFAULT_USES
    accepts_initial_adapter: bool = False


DEFAULT_APPROVAL = ApprovalOptions()


def find_opt_ins(spec: TaskSpec, sites: Sequence[str], destination: str = "consortium") -> dict[str, object]:
    """Return the policy fields with which hospitals consent to a task's features. No limit is relaxed.

    Args:
        spec: The task.
        sites: The names of the network's simulated hospitals.
        destination: Where the results go.

    Raises:
        InvalidInputError: The task uses secure aggregation, and there are too few hospitals for it.
    """
    if conflict := find_conflict(spec.features | {Feature.FEW_SITES: len(sites) < MIN_MASKING_SITES}):
        raise InvalidInputError(str(conflict))
    training, fields = spec.training, dict[str, object]()
    if training.gradient_averaging and not spec.shares_noise:
        fields["share_gradients"] = True
    if training.workflow != "fedavg":
        fields["workflows"] = [training.workflow]
    if training.workflow == "swarm" or spec.masks_updates:
        fields["peers"] = {name: Identity.for_simulation(name).fingerprint for name in sites}
    if training.secure_aggregation:
        fields["secure_aggregation"] = {"min_sites": MIN_MASKING_SITES}
    if destination != "consortium":
        fields["destinations"] = [destination]
    return fields


def approve_simulated_task(policy_file: Path, spec: TaskSpec, options: ApprovalOptions) -> None:
    """Approve a task with its plugin and base model, and declare or waive whatever its privacy needs.

    The site recomputes the initial adapter before its first job, unless `options` accept it. For
    shared noise, it relies on all of its policy's peers.
    """
    weights = [] if isinstance(spec.base_model.source, NoSource) else ["base-model"]
    if options.accepts_initial_adapter:
        weights.append("initial-adapter")
    rounds = max(count_planned_rounds(spec), options.min_rounds)
    policy = read_policy(policy_file)
    peers = sorted(policy.peers.keys() - {policy.site}) if spec.shares_noise else []
    grant = plan_grant(spec, ROOT_DATASET, rounds, options.uses, outside_weights=weights, relies_on=peers)
    approve_task(policy_file, spec.digest, grant)
    if spec.plugin is not None:
        set_plugin_approval(policy_file, spec.plugin, is_approved=True)
    with locked_folder(policy_file.parent):
        policy = read_policy(policy_file)
        dataset = policy.get_dataset(ROOT_DATASET)
        if spec.privacy is not None and spec.privacy.unit == "record":
            dataset = dataset.model_copy(update={"one_row_per_person": True})
        if find_privacy_gap(policy.privacy, dataset, spec):
            dataset = dataset.model_copy(update={"privacy_waived": True})
        replace_policy(policy_file, with_dataset(policy, ROOT_DATASET, dataset))


def find_simulated_delta_refusal(
    policy: Policy, spec: TaskSpec, data_folder: Path
) -> PolicyRefusalError | None:
    """Return the refusal of a simulated hospital whose data set is too large for a task's δ."""
    if spec.privacy is None or policy.get_dataset(ROOT_DATASET).privacy_waived:
        return None
    return find_delta_refusal(spec.privacy, count_stored_units(data_folder, spec.privacy.unit))


def describe_simulated_consent(policy: Policy, spec: TaskSpec) -> str:
    """Say what a simulated hospital has agreed to for a task, which a real one must decide for itself."""
    approved = f"The simulated hospitals approved the task ({summarize_grant(policy.grants[spec.digest])})"
    if gap := find_privacy_gap(policy.privacy, policy.get_dataset(ROOT_DATASET), spec):
        return (
            f"{approved}, and waived differential privacy, because {gap}. "
            "A real hospital refuses it until it has run `collegium hospital waive`."
        )
    if find_privacy_gap(policy.privacy, Dataset(), spec):
        return f"{approved}, and declared that these have one row per person."
    return f"{approved}, with differential privacy."


def create_simulated_hospital(
    folder: Path,
    name: str,
    data_folder: Path,
    spec: TaskSpec,
    changes: Mapping[str, object] | None = None,
    approval: ApprovalOptions = DEFAULT_APPROVAL,
) -> Site:
    """Write a hospital's default policy, approve a task and its plugin, and return the site's settings.

    Args:
        folder: Receives `policy/policy.json` and `state`. An existing state is kept.
        name: The hospital's name in its network.
        data_folder: The folder with `train.jsonl` and `heldout.jsonl`.
        spec: The task.
        changes: Fields that replace the default policy's, such as those of `find_opt_ins`.
        approval: Additions to the default grant.

    Raises:
        InvalidInputError: The changes make the policy invalid.
    """
    policy_file, state_folder = folder / "policy" / "policy.json", folder / "state"
    write_policy(policy_file, build_default_policy(name) | dict(changes or {}))
    try:
        approve_simulated_task(policy_file, spec, approval)
    except PolicyRefusalError as error:
        raise InvalidInputError(error.detail) from error
    state_folder.mkdir(mode=0o700, exist_ok=True)
    if not (key_file := state_folder / consent.KEY_FILE).exists():
        atomic_write(key_file, hashlib.sha256(name.encode()).digest(), is_private=True)
    return Site(
        name=name,
        data_folder=data_folder,
        policy_file=policy_file,
        state_folder=state_folder,
        validates_only=approval.uses == VALIDATION_USES,
        log_trainer_output=True,
    )


def add_default_policy(network: Network, site: Site, job: Job, folder: Path) -> Site:
    """Give a site that names no policy the default one in `folder/NAME`, with its consent to a job."""
    if site.policy_file is not None:
        return site
    assert site.data_folder is not None
    peers = [each.name for each in network.training_sites]
    opt_ins = {} if site.validates_only else find_opt_ins(job.spec, peers, job.destination)
    if opt_ins:
        _log.warning("%s has the default policy, except for: %s", site.name, ", ".join(opt_ins))
    # The hospital exists for this job only, whose caller hands it the records and the weights.
    uses = VALIDATION_USES if site.validates_only else DEFAULT_USES
    approval = ApprovalOptions(min(job.round_number, MAX_ROUNDS), uses, accepts_initial_adapter=True)
    return create_simulated_hospital(
        folder / site.name, site.name, site.data_folder, job.spec, opt_ins, approval
    )
