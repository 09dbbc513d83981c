"""The generated CLI reference."""

from collegium.cli.reference import render_page
from tests.support.paths import REPOSITORY


def test_the_committed_page_matches_the_commands() -> None:
    assert (REPOSITORY / "docs/reference/cli.md").read_text() == render_page(), "run `make generate`"
