"""The tiny demo's synthetic data set."""

from pathlib import Path

import pytest

from deploy.demo import toy_data
from deploy.demo.profile import TINY


@pytest.mark.parametrize("seed", range(3))
def test_no_test_record_is_a_copy_of_another_record(seed: int, tmp_path: Path) -> None:
    toy_data.build(seed, tmp_path, TINY.networks, TINY.hospitals_per_network)
    files = list(tmp_path.glob("*/*/*.jsonl"))
    lines = [line for file in files for line in file.read_text().splitlines()]
    tested = [line for file in files if file.stem == "test" for line in file.read_text().splitlines()]
    assert {lines.count(line) for line in tested} == {1}
