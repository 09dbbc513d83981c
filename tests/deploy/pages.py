"""Extracts a guide's commands: each code block that follows ``<!-- step: NAME -->``."""

import re

from tests.support.paths import REPOSITORY

DOCS = REPOSITORY / "docs/how-to"
_STEP = re.compile(r"^<!-- step: ([^\n]+) -->\n```bash\n(.*?)^```$", re.MULTILINE | re.DOTALL)


class Page:
    """A guide's steps by name. Tracks which steps were never run, and how many commands were.

    Args:
        name: The guide's file.
        sections: The second-level headings below which the steps are. Default: the whole guide.
    """

    def __init__(self, name: str, *sections: str) -> None:
        text = (DOCS / name).read_text()
        if sections:
            parts = dict(part.split("\n", 1) for part in text.split("\n## ")[1:])
            text = "\n".join(parts[each] for each in sections)
        found = _STEP.findall(text)
        self._steps = dict(found)
        assert len(self._steps) == len(found), f"two steps of {name} have one name"
        self.not_run = set(self._steps)
        self.commands_run = 0

    def __getitem__(self, step: str) -> str:
        self.not_run.discard(step)
        self.commands_run += len(commands_in(self._steps[step]))
        return self._steps[step]


def commands_in(step: str) -> list[str]:
    """Split a step into single commands."""
    return [line for line in step.replace("\\\n", "").splitlines() if line.strip()]
