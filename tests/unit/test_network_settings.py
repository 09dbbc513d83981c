"""The reference of the settings of a node and of a hospital is the code's."""

from pathlib import Path

from deploy.network.reference import page


def test_the_page_is_as_make_tables_writes_it() -> None:
    assert (Path(__file__).parents[2] / "docs" / "settings-network.md").read_text() == page()
