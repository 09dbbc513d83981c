"""Sampling of a user's data file, and sizing the workload for a laptop."""

import json
from pathlib import Path

from deploy.demo.custom_data import DemoSize, sample_rows

PARAMETERS = 135_000_000


def test_workload_shrinks_for_large_models_and_long_records() -> None:
    small = DemoSize.for_laptop(PARAMETERS, record_tokens=30, passes_per_record=1)
    large = DemoSize.for_laptop(10 * PARAMETERS, record_tokens=300, passes_per_record=1)
    assert small.steps * small.batch_size > 20 * large.steps * large.batch_size
    assert min(large.steps, large.batch_size, large.heldout_records, large.test_records) >= 1
    assert (
        DemoSize.for_laptop(PARAMETERS, record_tokens=30, passes_per_record=10).test_records
        < small.test_records
    )


def test_sample_spans_the_file_and_is_reproducible(tmp_path: Path) -> None:
    file = tmp_path / "records.jsonl"
    file.write_text("\n".join(json.dumps({"text": str(number)}) for number in range(1000)))
    some = sample_rows(file, 100)
    numbers = [row.number for row in some.rows()]
    assert len(numbers) == 100
    assert numbers == sorted(set(numbers))
    assert numbers[0] < 100 < 900 < numbers[-1]
    assert list(sample_rows(file, 100).rows()) == list(some.rows())
    assert len(list(sample_rows(file, 5000).rows())) == 1000
