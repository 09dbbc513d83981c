"""The decisions of a node's operator about tasks, one file each.

They are next to the node's settings, where no process that handles the hub's messages can write.
"""

import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

from pydantic import BaseModel, ValidationError

from collegium.common.machine.commands import DECISIONS_FOLDER
from collegium.common.system.files import atomic_write

Status = Literal["approved", "refused", "done"]
"""`done`: nothing is left to sign or count: the node has done that, or has adopted a refusal from the hub."""

log = logging.getLogger("collegium.node")


class OperatorDecision(BaseModel):
    """A decision about a task. An approval holds only for the terms with this digest.

    One that `is_delegated` follows the only hospital's decision, and ends when that no longer wants the task.
    """

    status: Status
    terms_digest: str | None
    since_unix_s: int
    is_delegated: bool = False


class Decisions:
    """The decisions of the node with this settings file, by a task's number or a template's digest."""

    def __init__(self, settings_file: Path) -> None:
        self._folder = settings_file.with_name(DECISIONS_FOLDER)

    def read(self, key: int | str) -> OperatorDecision | None:
        """Return a decision, if there is one. A damaged one is logged, and must be made again."""
        try:
            return OperatorDecision.model_validate_json(self._get_file(key).read_bytes())
        except FileNotFoundError:
            return None
        except ValidationError:
            log.warning("%s is damaged, so the task counts as undecided", self._get_file(key))
            return None

    def is_approved(self, task: int, terms_digest: str) -> bool:
        """Return whether the node is to sign a task's approval once its hospitals are ready."""
        found = self.read(task)
        return found is not None and (found.status, found.terms_digest) == ("approved", terms_digest)

    def write(
        self, key: int | str, status: Status, terms_digest: str | None = None, *, is_delegated: bool = False
    ) -> None:
        """Store a decision in place of any earlier one."""
        decision = OperatorDecision(
            status=status, terms_digest=terms_digest, since_unix_s=int(time.time()), is_delegated=is_delegated
        )
        self._store(key, decision)

    def adopt_refusal(self, task: int, refused_unix_s: int) -> None:
        """Store a refusal that was entered elsewhere, once, unless the operator has decided here since."""
        found, adopted = self.read(task), self.read(key := f"{task}-adopted")
        if not any(each and each.since_unix_s >= refused_unix_s for each in (found, adopted)):
            if found is None or found.status == "approved":
                # This shows as refused too, but a hub that lies cannot make the node revoke an approval.
                self.write(task, "done")
            self.write(key, "done")

    def is_refused(self, task: int) -> bool:
        """Return whether the operator's latest decision about a task is a refusal."""
        return (found := self.read(task)) is not None and found.status == "refused"

    def mark_signed(self, task: int) -> None:
        """Note that a task's approval is on chain. A refusal stays, because it came after the signature."""
        if (found := self.read(task)) is None or found.status == "approved":
            self.write(task, "done")

    def expire(self) -> None:
        """Keep a backup's decisions from causing a signature, because later ones may have replaced them."""
        for file in list(self._folder.glob("*.json")):
            if (found := self.read(file.stem)) is None or found.status == "approved":
                file.unlink()
            elif found.status == "refused":
                # The task still shows as refused, unless an approval is on chain.
                self.write(file.stem, "done")

    def delete(self, task: int) -> None:
        """Forget the decision about a task, if there is one."""
        self._get_file(task).unlink(missing_ok=True)

    def delete_after(self, task: int) -> None:
        """Forget the decisions about all tasks with a higher number."""
        for file in list(self._folder.glob("*.json")):
            if (number := file.stem.partition("-")[0]).isdecimal() and int(number) > task:
                file.unlink()

    @contextmanager
    def suspend(self, task: int) -> Iterator[None]:
        """Forget the decision about a task that the block signs, and restore it if the block fails."""
        earlier = self.read(task)
        self.delete(task)
        try:
            yield
        except BaseException:
            if earlier is not None and self.read(task) is None:
                self._store(task, earlier)
            raise

    def read_version(self) -> int:
        """Return a number that changes with every decision."""
        return self._folder.stat().st_mtime_ns if self._folder.exists() else 0

    def _store(self, key: int | str, decision: OperatorDecision) -> None:
        self._folder.mkdir(mode=0o700, exist_ok=True)
        atomic_write(self._get_file(key), decision.model_dump_json().encode(), is_private=True)

    def _get_file(self, key: int | str) -> Path:
        return self._folder / f"{key}.json"
