"""The reference of the settings of a node and of a hospital is the code's."""

from deploy.network.reference import render_page
from tests.support.paths import REPOSITORY


def test_the_page_is_as_make_tables_writes_it() -> None:
    assert (REPOSITORY / "docs/reference/network-settings.md").read_text() == render_page()
