"""Simulated hospitals: the default policy of `hospital init`, with a grant for one task.

Their keys are derived from their names. That makes a simulation reproducible, and protects nothing.
"""

import hashlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import get_args

from collegium.system.files import atomic_write, locked_folder
from contracts.job import JobKind
from contracts.protocol.terms import MAX_ROUNDS
from contracts.task import TaskSpec
from contracts.task.compatibility import Feature, find_conflict
from contracts.task.training import MIN_MASKING_SITES
from tier_local.errors import InvalidInputError, PolicyRefusalError
from tier_local.network import Site
from tier_local.privacy.keys import Identity
from tier_local.site.policy import consent
from tier_local.site.policy.approval import (
    approve_task,
    build_grant,
    replace_policy,
    set_plugin_approval,
    with_dataset,
)
from tier_local.site.policy.defaults import build_default_policy, write_policy
from tier_local.site.policy.schema import (
    ROOT_DATASET,
    Dataset,
    OutsideWeights,
    Policy,
    find_privacy_gap,
    read_policy,
)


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
    if training.gradient_averaging:
        fields["share_gradients"] = True
    if training.workflow != "fedavg":
        fields["workflows"] = [training.workflow]
    if training.workflow == "swarm" or training.secure_aggregation:
        fields["peers"] = {name: Identity.for_simulation(name).fingerprint for name in sites}
    if training.secure_aggregation:
        fields["secure_aggregation"] = {"min_sites": MIN_MASKING_SITES}
    if destination != "consortium":
        fields["destinations"] = [destination]
    return fields


def approve_simulated_task(policy_file: Path, digest: str, spec: TaskSpec | None) -> None:
    """Grant a task all uses of a simulated hospital's records, and declare or waive whatever it needs.

    The rounds are the protocol's maximum, because the caller runs the server and decides how many to play.
    The caller also chooses the weights, so they are accepted. If the spec is unknown, differential privacy is
    waived.
    """
    grant = build_grant(ROOT_DATASET, MAX_ROUNDS, get_args(JobKind), outside_weights=get_args(OutsideWeights))
    approve_task(policy_file, digest, grant)
    with locked_folder(policy_file.parent):
        policy = read_policy(policy_file)
        dataset = policy.get_dataset(ROOT_DATASET)
        if spec is not None and spec.privacy is not None and spec.privacy.unit == "record":
            dataset = dataset.model_copy(update={"one_row_per_person": True})
        if spec is None or find_privacy_gap(policy.privacy, dataset, spec):
            dataset = dataset.model_copy(update={"privacy_waived": True})
        replace_policy(policy_file, with_dataset(policy, ROOT_DATASET, dataset))


def describe_simulated_consent(policy: Policy, spec: TaskSpec) -> str:
    """Say what a simulated hospital has agreed to for a task, which a real one must decide for itself."""
    approved = "The simulated hospitals approved the task and its weights for their records"
    if gap := find_privacy_gap(policy.privacy, policy.get_dataset(ROOT_DATASET), spec):
        return (
            f"{approved}, and waived differential privacy, because {gap}. "
            "A real hospital refuses it until it has run `collegium hospital waive`."
        )
    if find_privacy_gap(policy.privacy, Dataset(), spec):
        return f"{approved}, and declared that these have one row per person."
    return f"{approved}, with differential privacy."


def create_simulated_hospital(
    folder: Path, name: str, data_folder: Path, spec: TaskSpec, changes: Mapping[str, object] | None = None
) -> Site:
    """Write a hospital's default policy, approve a task and its plugin, and return the site's settings.

    Args:
        folder: Receives `policy/policy.json` and `state`. An existing state is kept.
        name: The hospital's name in its network.
        data_folder: The folder with `train.jsonl` and `heldout.jsonl`.
        spec: The task.
        changes: Fields that replace the default policy's, such as those of `find_opt_ins`.

    Raises:
        InvalidInputError: The changes make the policy invalid.
    """
    policy_file, state_folder = folder / "policy" / "policy.json", folder / "state"
    write_policy(policy_file, build_default_policy(name) | dict(changes or {}))
    try:
        approve_simulated_task(policy_file, spec.digest, spec)
    except PolicyRefusalError as error:
        raise InvalidInputError(error.detail) from error
    if spec.plugin is not None:
        set_plugin_approval(policy_file, spec.plugin, is_approved=True)
    state_folder.mkdir(mode=0o700, exist_ok=True)
    if not (key_file := state_folder / consent.KEY_FILE).exists():
        atomic_write(key_file, hashlib.sha256(name.encode()).digest(), is_private=True)
    return Site(
        name=name,
        data_folder=data_folder,
        policy_file=policy_file,
        state_folder=state_folder,
        log_trainer_output=True,
    )
