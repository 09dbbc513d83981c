"""The earlier task's data settings that a draft with `start_from` keeps, whatever its kind."""

from collections.abc import Callable, Mapping
from typing import Any

from contracts.task import TaskSpec
from contracts.task.defaults import DraftSettings
from tier_local.learning.data.layout import Header
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.run_file import RunFile
from tier_local.learning.training.saved_adapter import SavedAdapter, find_task_folder

_OWN_ROLES = ("patient", "site")
_SAMPLE_KEYS = {"expected_shares", "expected_tokens", "max_vote_examples", "trainer_roles", "trainer_types"}
"""The keys of `data` that follow from the new sample, or from the new trainer."""
_WEIGHT_KEYS = {"stratum_weights", "min_stratum_records"}


def recall_columns(start: SavedAdapter, file: RowFile, named: Mapping[str, object]) -> dict[str, str]:
    """Return the columns by role with which a run was trained, as far as a file has them.

    The inputs and targets come only together, and only if the user has `named` none of them.
    """
    if (folder := find_task_folder(start.file)) is None:
        return {}
    columns, header = RunFile.read(folder).columns, Header(file)
    found = {
        role: names
        for role, names in columns.items()
        if not names or header.find([names]) or all(header.find([each.strip()]) for each in names.split(","))
    }
    if (columns.keys() - found.keys() | named.keys()).difference(_OWN_ROLES):
        return {role: found[role] for role in _OWN_ROLES if role in found}
    return found


def recall_weights(earlier: TaskSpec, data: DraftSettings, *, is_private: bool) -> dict[str, Any]:
    """Return how an earlier task weighed its labels or strata, if that suits the new `data` section."""
    labels = earlier.data.labels or ()
    if set(labels) != set(data.get("labels") or ()):
        return {}
    # Drafts of earlier formats copied their sample's mix of labels. Noise rules out equal strata.
    is_kept = not earlier.has_earlier_format if labels else is_private == earlier.has_noisy_updates
    return earlier.data.model_dump(include=_WEIGHT_KEYS) if is_kept else {}


def report_changes(earlier: TaskSpec, spec: TaskSpec, warn: Callable[[str], None]) -> None:
    """Name the data settings in which a task differs from the one that it continues."""
    ignored = _SAMPLE_KEYS | (set() if earlier.data.list_subgroups() or earlier.data.labels else _WEIGHT_KEYS)
    old, new = (each.data.model_dump(mode="json", exclude=ignored) for each in (earlier, spec))
    if changed := [f"data.{key}" for key in old | new if (old.get(key) or None) != (new.get(key) or None)]:
        warn(f"warning: the earlier model was trained with another {', '.join(changed)}")
