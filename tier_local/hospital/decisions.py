"""A hospital's decisions about tasks: planning, checking and storing an approval, and refusing."""

import time
from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain, count

from collegium.common.cli.output import CommandError, bad_input
from collegium.common.machine.errors import MachineStateError
from contracts.names import slugify
from contracts.task import TaskSpec
from tier_local.hospital.dataset_fit import find_misfits
from tier_local.hospital.hospital import Hospital
from tier_local.learning.data.records import hash_record_files
from tier_local.site import weights
from tier_local.site.checkpoints import delete_checkpoints
from tier_local.site.offers import InboxState
from tier_local.site.policy import approval
from tier_local.site.policy.schema import ROOT_DATASET, Grant, find_base_model_refusal
from tier_local.site.policy.task_review import describe_changes
from tier_local.site.settings import SiteFile

StartCheck = Callable[[SiteFile, TaskSpec], bool]
"""A form of `weights.is_own_start`."""


def name_dataset(hospital: Hospital, spec: TaskSpec) -> str:
    """Return the data set of a task's approval, or else a new one that is named after the task.

    The task's author chooses that name, so it must not select existing records.
    """
    grants = hospital.read_policy().grants
    if spec.digest in grants:
        return grants[spec.digest].dataset
    taken = {ROOT_DATASET, *hospital.settings.find_datasets(), *(each.dataset for each in grants.values())}
    stem = slugify(spec.name)[:64] or "task"
    names = chain([stem], (f"{stem[:56]}-{number}" for number in count(2)))
    return next(name for name in names if name not in taken)


def plan_grant(
    hospital: Hospital,
    spec: TaskSpec,
    dataset: str | None,
    rounds: int | None = None,
    uses: Sequence[str] | None = None,
    days: int | None = None,
    outside_weights: Sequence[str] | None = None,
    relies_on: Sequence[str] | None = None,
) -> Grant:
    """Return what an approval would grant.

    An option that is None stays as it is in the task's current approval, or else has its default. A request
    for counts gets only `statistics` by default. An expired approval is renewed if no option changes it.
    """
    old = (policy := hospital.read_policy()).grants.get(spec.digest)
    if relies_on and not spec.shares_noise:
        raise bad_input(
            "in this task, each hospital adds its own noise or none: rely on nobody", "no_shared_noise"
        )
    if (
        unknown := set(relies_on or ())
        - (policy.peers.keys() - {hospital.settings.name})
        - set(old.relies_on if old else ())
    ):
        message = (
            f"{', '.join(sorted(unknown))}: you can rely only on other hospitals that `peers` in your "
            "policy lists. Ask each for its entry, which `collegium hospital status` prints"
        )
        raise bad_input(message, "unknown_peer")
    if not uses and old is not None and old.uses != ("statistics",):
        uses = old.uses
    inbox = InboxState.read(hospital.settings.state_folder)
    if not uses and inbox.may_be_template(digest := spec.digest):
        if (offer := inbox.offers.get(digest)) is None or offer.task is not None:
            # The server may have changed its offer since the reviewer read it.
            message = "this task may have been a request for counts before, so name each use"
            raise bad_input(message, "no_use")
        uses = ["statistics"]
    dataset = dataset or name_dataset(hospital, spec)
    if old is None:
        return approval.plan_grant(spec, dataset, rounds, uses, days, outside_weights, relies_on)
    new = approval.build_grant(
        dataset,
        old.rounds if rounds is None else rounds,
        uses or old.uses,
        days,
        old.outside_weights if outside_weights is None else outside_weights,
        old.relies_on if relies_on is None else relies_on,
    )
    if days is not None:
        return new
    kept = new.model_copy(update={"expires_unix_s": old.expires_unix_s})
    if time.time() < old.expires_unix_s:
        return kept
    if describe_changes(old, kept):
        raise bad_input("the approval has expired, so say for how many days the changed one holds", "no_days")
    return new


def find_conflict(
    hospital: Hospital, spec: TaskSpec, dataset: str, waiver: str | None = None
) -> CommandError | None:
    """Return why a data set's protection or stored columns rule out a task's approval, if they do.

    No value decides this: any token can ask, about a spec that the server chose, and is not audited.
    `waiver` is as in `approve_task`.
    """
    try:
        _require_usable(hospital, spec, dataset, waiver, with_values=False)
    except CommandError as error:
        return error
    return None


def require_approvable(
    hospital: Hospital,
    spec: TaskSpec,
    grant: Grant,
    is_own_start: StartCheck = weights.is_own_start,
    waiver: str | None = None,
) -> None:
    """Raise unless the task fits its data set's protection and records, and has no weights to accept.

    An initial adapter that cannot be recomputed yet is left to the site, which checks before every job.
    """
    _require_usable(hospital, spec, grant.dataset, waiver, with_values=True)
    if set(grant.uses) == {"statistics"}:
        # Counting runs no model.
        return
    if refusal := find_base_model_refusal(grant, spec):
        raise MachineStateError(refusal.detail, "outside_base_model")
    if "initial-adapter" in grant.outside_weights:
        return
    site = hospital.settings.site_file()
    if weights.can_recompute_at_approval(site, spec, hospital.read_policy()) and not is_own_start(site, spec):
        raise MachineStateError(weights.OUTSIDE_START, "outside_initial_adapter")


def approve_task(
    hospital: Hospital,
    spec: TaskSpec,
    grant: Grant,
    is_own_start: StartCheck = weights.is_own_start,
    *,
    seen: str | None = None,
    waiver: str | None = None,
) -> None:
    """Give a task this grant in place of any earlier one, even if it was refused, and keep its spec.

    Args:
        hospital: The hospital.
        spec: The task.
        grant: Its approval.
        is_own_start: Recomputes the initial adapter, which can take minutes.
        seen: The digest of the decision that this one replaces. It fails if there has been another since.
        waiver: The digest of the disclosure, to waive differential privacy for the data set in the same step.
    """
    require_approvable(hospital, spec, grant, is_own_start, waiver)
    waive = partial(hospital.get_protection(grant.dataset).with_waiver, disclosure_digest=waiver)
    approval.approve_task(hospital.settings.policy_file, spec.digest, grant, seen, waive)
    approval.store_offered_task(hospital.settings.state_folder, spec, approved=None)


def refuse_task(hospital: Hospital, digest: str, seen: str | None = None) -> None:
    """Refuse a task, which the network learns. If it is approved, its work stops, even within a round."""
    if not hospital.read_policy().approves(digest):
        hospital.find_offer(digest)
    approval.refuse_task(hospital.settings.policy_file, digest, seen)
    delete_checkpoints(hospital.settings.state_folder, digest)


def _require_usable(
    hospital: Hospital, spec: TaskSpec, name: str, waiver: str | None, *, with_values: bool
) -> None:
    dataset = hospital.get_protection(name)
    dataset.require_fit(policy := dataset.with_waiver(hospital.read_policy(), waiver), spec)
    if hash_record_files(folder := dataset.folder) is None:
        return
    if with_values and spec.privacy is not None:
        dataset.require_small_delta(
            policy, spec, hospital.open_records(folder).count_units(spec.privacy.unit)
        )
    lines = hospital.open_records(folder).read_unparsed() if with_values else ()
    if reasons := find_misfits(spec, lines, hospital.read_provenance(name, folder)):
        raise MachineStateError(
            f"the data set {name} does not fit the task: {'; '.join(reasons)}. "
            "Approve the task for a new data set, and register its records there",
            "dataset_unfit",
        )
