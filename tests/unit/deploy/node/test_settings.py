"""The reference page for node and hospital settings is current."""

from deploy.node.reference import render_page
from tests.support.paths import REPOSITORY


def test_reference_page_is_current() -> None:
    assert (REPOSITORY / "docs/reference/network-settings.md").read_text() == render_page()
