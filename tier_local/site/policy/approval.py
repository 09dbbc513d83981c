"""Task approval at a hospital: the specs that its network offered, and the digests that it approved.

Approvals live in the policy file, which the site's sandbox cannot write. Offered specs live in the state
folder, so that approving one needs no file transfer. They are untrusted and permit nothing.
"""

import json
import os
import re
import stat
from pathlib import Path

from collegium.system.files import atomic_write, atomic_writer, locked_folder, sync_folder
from contracts.digests import is_digest
from contracts.errors import InvalidTaskSpecError
from contracts.task import MAX_SPEC_BYTES, TaskSpec
from tier_local.errors import InvalidInputError
from tier_local.files import list_newest_first, read_user_text
from tier_local.site.policy.schema import DATASET_NAME_PATTERN, MAX_POLICY_BYTES, Policy, read_policy

OFFERED_TASKS_FOLDER = "offered-tasks"
MAX_OFFERED_TASKS = 16
DEFAULT_DATASET = "default"
"""Names the records in the data folder itself."""


def store_offered_task(state_folder: Path, spec: TaskSpec) -> None:
    """Save a task spec that the network's server sent, for the hospital's staff to review.

    This does not approve the task. All but the newest `MAX_OFFERED_TASKS` stored specs are deleted.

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
        others = [other for other in list_newest_first(folder) if other != file]
        # This includes what a killed writer has left.
        for old in set(folder.iterdir()) - {file, *others[: MAX_OFFERED_TASKS - 1]}:
            old.unlink()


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


def approve_task(policy_file: Path, digest: str, dataset: str | None = None) -> None:
    """Permit a task at this hospital, by adding its spec digest to `tasks` in the policy file.

    Args:
        policy_file: The hospital's policy.
        digest: The digest of the task's spec.
        dataset: The data set that the task uses from now on. None keeps the current one.

    Raises:
        PolicyRefusalError: The policy is missing, unsafe or invalid.
        InvalidInputError: The digest is malformed, or the policy cannot be written or is full.
    """
    if not is_digest(digest):
        raise InvalidInputError(f"{digest!r} is not a spec digest: 0x and 64 lowercase hex digits are needed")
    if dataset is not None and not re.fullmatch(DATASET_NAME_PATTERN, dataset):
        raise InvalidInputError('the name of a data set has only lowercase letters, digits, "-" and "_"')
    with locked_folder(policy_file.parent):
        old = read_policy(policy_file)
        names = old.task_datasets | ({digest: dataset} if dataset else {})
        new = old.model_copy(
            update={
                "tasks": old.tasks if old.approves(digest) else (*old.tasks, digest),
                "task_datasets": {task: name for task, name in names.items() if name != DEFAULT_DATASET},
            }
        )
        if new != old:
            replace_policy(policy_file, new)


def revoke_task(policy_file: Path, digest: str) -> None:
    """Withdraw a task's approval, by removing its spec digest from `tasks` in the policy file.

    Running work on the task stops at its next policy check.

    Raises:
        PolicyRefusalError: The policy is missing, unsafe or invalid.
        InvalidInputError: The task is not listed, `tasks` is `"any"`, or the policy cannot be written.
    """
    with locked_folder(policy_file.parent):
        policy = read_policy(policy_file)
        if policy.tasks == "any":
            raise InvalidInputError(
                f'{policy_file} says "tasks": "any", so no single task can be revoked; '
                'write "tasks": [] there, then approve the tasks that you want'
            )
        if digest not in policy.tasks:
            raise InvalidInputError(
                f"{digest} is not approved; `collegium hospital tasks` lists the approved tasks"
            )
        # Its data set stays, so that approving it again cannot expose other records.
        tasks = tuple(each for each in policy.tasks if each != digest)
        replace_policy(policy_file, policy.model_copy(update={"tasks": tasks}))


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
            f"{policy_file} is full; revoke finished tasks with `collegium hospital revoke`"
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
