"""The example of `docs/reference/task-spec.md` is a valid draft."""

import re
import tomllib
from pathlib import Path

import pytest

from tests.support.paths import REPOSITORY
from tier_local.common.errors import InvalidInputError
from tier_local.learning.tasks.task import Task

PAGE = (REPOSITORY / "docs/reference/task-spec.md").read_text()
(EXAMPLE,) = re.findall(r"^```toml\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)


def test_example_draft_is_valid(tmp_path: Path) -> None:
    draft = tmp_path / "task.toml"
    draft.write_text(EXAMPLE)

    assert Task.load(draft).spec.data.kind == "chat"


def test_a_draft_with_a_key_of_noisy_votes_is_refused_by_name(tmp_path: Path) -> None:
    task = Task(tomllib.loads(EXAMPLE))
    privacy = {"epsilon": 8, "unit": "record", "vote_clip_nats": 2.0}
    task.update(privacy=privacy, training={"epochs": None}).save(tmp_path / "task.toml")
    with pytest.raises(InvalidInputError, match="vote_clip_nats"):
        Task.load(tmp_path / "task.toml")
