"""The example of `docs/reference/task-spec.md` is a valid draft."""

import re
from pathlib import Path

from tests.support.paths import REPOSITORY
from tier_local.learning.tasks.task import Task

PAGE = (REPOSITORY / "docs/reference/task-spec.md").read_text()
(EXAMPLE,) = re.findall(r"^```toml\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)


def test_example_draft_is_valid(tmp_path: Path) -> None:
    draft = tmp_path / "task.toml"
    draft.write_text(EXAMPLE)

    assert Task.load(draft).spec.data.kind == "chat"
