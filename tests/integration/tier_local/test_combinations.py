"""Every supported combination of model and features trains and votes under the hospitals' policies."""

from pathlib import Path

import pytest

from tests.combinations import COMBINATIONS, run_combination

pytestmark = pytest.mark.usefixtures("no_memory_limit")


@pytest.mark.parametrize(
    "name",
    [
        name if name.startswith(("table", "lora")) else pytest.param(name, marks=pytest.mark.slow)
        for name in COMBINATIONS
    ],
)
def test_a_round_changes_the_model_and_is_logged_at_every_site(name: str, tmp_path: Path) -> None:
    result = run_combination(name, tmp_path)
    is_private = "private" in name
    assert is_private or result["vote"]["trained"] != result["vote"]["parent"]
    update = "gradient" if "gradients" in name else "adapter"
    for rows in result["egress"].values():
        kinds = {row.split()[0] for row in rows}
        assert (update in kinds, "loss_sums" in kinds) == (True, not is_private)
        assert any('"kind":"privacy"' in row for row in rows) == is_private


def test_a_private_masked_row_is_reproducible(tmp_path: Path) -> None:
    first, second = (run_combination("table+private+masked", tmp_path / each) for each in "ab")
    assert first == second
