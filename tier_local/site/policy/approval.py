"""Task approval at a hospital: the specs that its network offered, and changes to its grants and data sets.

Grants and waivers live in the policy file, which the site's sandbox cannot write. Offered specs live in the
state folder, so that approving one needs no file transfer. They are untrusted and permit nothing.
"""

import json
import os
import stat
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import get_args

from pydantic import ValidationError

from collegium.common.machine.errors import MachineStateError
from collegium.common.system.files import atomic_write, atomic_writer, locked_folder, sync_folder
from contracts.api.lifecycle import MAX_TASKS
from contracts.digests import is_digest, sha256_digest
from contracts.errors import InvalidTaskSpecError
from contracts.job import GrantedUse
from contracts.protocol.terms import DAY_S, DEFAULT_ROUNDS, MAX_ROUNDS
from contracts.sanitize import describe_validation_error
from contracts.task import MAX_SPEC_BYTES, TaskSpec
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import list_newest_first, read_user_text
from tier_local.site.final_models import find_arrival_unix_s
from tier_local.site.policy.schema import MAX_POLICY_BYTES, Dataset, Grant, Policy, read_policy

OFFERED_TASKS_FOLDER = "offered-tasks"
MAX_OFFERED_TASKS = MAX_TASKS
_MAX_REFUSALS = 4 * MAX_TASKS
DEFAULT_USES: tuple[GrantedUse, ...] = get_args(GrantedUse)
DEFAULT_DAYS, MAX_DAYS = 90, 730


def store_offered_task(state_folder: Path, spec: TaskSpec, approved: Collection[str] | None = ()) -> None:
    """Save a task spec that the network's server sent, for the hospital's staff to review.

    This does not approve the task.

    Args:
        state_folder: The site's state folder.
        spec: The task.
        approved: The digests of the specs to keep, besides those with a delivered model. Of the others, all
            but the newest `MAX_OFFERED_TASKS` are deleted. None deletes nothing.

    Raises:
        InvalidTaskSpecError: The spec's canonical form is too large.
        OSError: The state folder cannot be written.
    """
    folder = state_folder / OFFERED_TASKS_FOLDER
    file = folder / f"{spec.digest}.json"
    state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    folder.mkdir(mode=0o700, exist_ok=True)
    with locked_folder(folder):
        if file.exists():
            file.touch()
        else:
            # Parsed again: the canonical form can be longer than what was sent, and must stay readable.
            atomic_write(file, TaskSpec.parse(spec.canonical_bytes()).canonical_bytes(), is_private=True)
        if approved is None:
            return
        kept = {file, *(folder / f"{digest}.json" for digest in approved)}
        kept |= {
            each for each in folder.iterdir() if find_arrival_unix_s(state_folder, each.stem) is not None
        }
        others = [other for other in list_newest_first(folder) if other not in kept]
        # This includes what a killed writer has left.
        for old in set(folder.iterdir()) - {*kept, *others[: MAX_OFFERED_TASKS - 1]}:
            old.unlink()


def find_offered_task(state_folder: Path, digest: str) -> TaskSpec | None:
    """Return the stored spec with this digest, or None if it is missing or damaged."""
    with suppress(InvalidInputError):
        spec = _read_offered_task(state_folder / OFFERED_TASKS_FOLDER / f"{digest}.json")
        return spec if spec.digest == digest else None
    return None


def list_offered_tasks(state_folder: Path) -> list[TaskSpec]:
    """Return the task specs that the network's server has sent to this hospital, newest first.

    They are untrusted and not necessarily approved. Identify one by its own `digest`, never by its file name.

    Raises:
        InvalidInputError: A stored spec is damaged.
        OSError: The state folder cannot be read.
    """
    folder = state_folder / OFFERED_TASKS_FOLDER
    if not folder.exists():
        return []
    with locked_folder(folder):
        return [_read_offered_task(file) for file in list_newest_first(folder)]


def count_planned_rounds(spec: TaskSpec) -> int:
    """Return the rounds of a task's privacy budget, of its schedule, or else of the default terms."""
    return min(spec.max_rounds or spec.training.schedule.rounds or DEFAULT_ROUNDS, MAX_ROUNDS)


def plan_grant(
    spec: TaskSpec,
    dataset: str,
    rounds: int | None = None,
    uses: Sequence[str] | None = None,
    days: int | None = None,
    outside_weights: Sequence[str] | None = None,
    relies_on: Sequence[str] | None = None,
) -> Grant:
    """Return the grant that `hospital approve` gives a task. An option that is None has its default."""
    rounds = count_planned_rounds(spec) if rounds is None else rounds
    return build_grant(dataset, rounds, uses, days, outside_weights, relies_on)


def build_grant(
    dataset: str,
    rounds: int,
    uses: Sequence[str] | None = None,
    days: int | None = None,
    outside_weights: Sequence[str] | None = None,
    relies_on: Sequence[str] | None = None,
) -> Grant:
    """Return a grant that expires this many days from now. Raises `InvalidInputError` for a bad value."""
    uses, days = uses or DEFAULT_USES, DEFAULT_DAYS if days is None else days
    if not 1 <= days <= MAX_DAYS:
        raise InvalidInputError(f"an approval lasts 1 to {MAX_DAYS} days, not {days}")
    fields = {"dataset": dataset, "uses": tuple(dict.fromkeys(uses)), "rounds": rounds}
    fields["outside_weights"] = tuple(sorted(set(outside_weights or ())))
    fields["relies_on"] = tuple(sorted(set(relies_on or ())))
    try:
        return Grant.model_validate(fields | {"expires_unix_s": int(time.time()) + days * DAY_S})
    except ValidationError as error:
        raise InvalidInputError(describe_validation_error(error)) from None


def hash_decision(policy: Policy, digest: str) -> str:
    """Return a digest of the hospital's current decision about a task: its grant, its refusal, or neither."""
    grant = policy.grants.get(digest)
    return sha256_digest(json.dumps([grant and grant.model_dump(), digest in policy.refusals]).encode())


def require_decision(policy: Policy, digest: str, seen: str | None) -> None:
    """Raise `MachineStateError` if `seen` is given, and is no longer the task's `hash_decision`."""
    if seen not in (None, hash_decision(policy, digest)):
        decision = "refused" if digest in policy.refusals else "changed the approval of"
        message = f"somebody has {decision} the task meanwhile, and that stands; review it again"
        raise MachineStateError(message, "decided_meanwhile")


def approve_task(
    policy_file: Path,
    digest: str,
    grant: Grant,
    seen: str | None = None,
    amend: Callable[[Policy], Policy] = lambda policy: policy,
) -> None:
    """Store the grant of the task with this spec digest in the policy file, in place of any earlier one.

    Args:
        policy_file: The policy.
        digest: The digest of the task's spec.
        grant: Its approval.
        seen: The `hash_decision` that the approval replaces. None replaces any.
        amend: Makes further changes, such as a waiver, which are stored with the grant or not at all.

    Raises:
        PolicyRefusalError: The policy is missing, unsafe or invalid.
        InvalidInputError: The digest is malformed, or the policy cannot be written or is full.
        MachineStateError: The task was approved or refused since `seen`.
    """
    if not is_digest(digest):
        raise InvalidInputError(f"{digest!r} is not a spec digest: 0x and 64 lowercase hex digits are needed")
    with locked_folder(policy_file.parent):
        require_decision(policy := read_policy(policy_file), digest, seen)
        replace_policy(policy_file, with_grant(amend(policy), digest, grant))


def refuse_task(policy_file: Path, digest: str, seen: str | None = None) -> None:
    """Store a task's refusal in the policy file, in place of any grant. Raises as `approve_task` does."""
    with locked_folder(policy_file.parent):
        require_decision(policy := read_policy(policy_file), digest, seen)
        policy = without_grants(policy, [digest])
        refusals = tuple(dict.fromkeys((*policy.refusals, digest)))[-_MAX_REFUSALS:]
        replace_policy(policy_file, policy.model_copy(update={"refusals": refusals}))


def with_grant(policy: Policy, digest: str, grant: Grant) -> Policy:
    """Return the policy with this grant in place of the task's earlier grant or refusal."""
    refusals = tuple(each for each in policy.refusals if each != digest)
    return policy.model_copy(update={"grants": policy.grants | {digest: grant}, "refusals": refusals})


def without_grants(policy: Policy, digests: Collection[str]) -> Policy:
    """Return a policy in which these tasks have no grant."""
    grants = {digest: grant for digest, grant in policy.grants.items() if digest not in digests}
    return policy.model_copy(update={"grants": grants})


def with_dataset(policy: Policy, name: str, dataset: Dataset) -> Policy:
    """Return a policy with this entry for a data set. An entry that declares nothing is left out."""
    entries = {key: each for key, each in (policy.datasets | {name: dataset}).items() if each != Dataset()}
    return policy.model_copy(update={"datasets": entries})


def set_plugin_approval(policy_file: Path, digest: str, *, is_approved: bool) -> None:
    """Add a plugin's digest to `plugins` in the policy file, or remove it. Raises as `approve_task` does."""
    with locked_folder(policy_file.parent):
        policy = read_policy(policy_file)
        if (digest in policy.plugins) != is_approved:
            plugins = tuple(sorted({*policy.plugins} ^ {digest}))
            replace_policy(policy_file, policy.model_copy(update={"plugins": plugins}))


def _read_offered_task(file: Path) -> TaskSpec:
    try:
        return TaskSpec.parse(read_user_text(file, "the offered task", MAX_SPEC_BYTES).encode())
    except InvalidTaskSpecError as error:
        raise InvalidInputError(f"the offered task {file} is damaged ({error}); delete that file") from error


def replace_policy(policy_file: Path, policy: Policy) -> None:
    """Replace the policy file atomically, and keep its mode. The caller must lock its folder.

    Raises:
        InvalidInputError: The policy is too large, or the file belongs to another user or cannot be written.
    """
    fields = policy.model_dump(mode="json", by_alias=True)
    data = (json.dumps(fields, indent=2, ensure_ascii=False) + "\n").encode()
    if len(data) > MAX_POLICY_BYTES:
        raise InvalidInputError(
            f"{policy_file} is full; end finished tasks' approvals with `collegium hospital refuse`"
        )
    remedy = "edit it as the user who owns it"
    status = policy_file.stat()
    # Replacing the file would hand a policy that root protects over to the site's user.
    if status.st_uid != os.geteuid():
        raise InvalidInputError(f"{policy_file} belongs to another user; {remedy}")
    try:
        with atomic_writer(policy_file, is_private=True) as file:
            os.fchmod(file.fileno(), stat.S_IMODE(status.st_mode))
            file.write(data)
        sync_folder(policy_file.parent)
    except OSError as error:
        raise InvalidInputError(f"cannot write {policy_file}: {error.strerror}; {remedy}") from error
