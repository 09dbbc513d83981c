"""Long records are not lost to a short sample, and no hospital loses much of its data unnoticed."""

from pathlib import Path

import pytest

import collegium
from deploy.demo import random_llama
from tests.support.kind_data import Rows, make_table, write_rows
from tests.support.kind_tasks import Site, run_for_error
from tier_local.common.errors import DataLeftOutError
from tier_local.hospital.registration import list_datasets
from tier_local.learning.models.model_cache import add_by_name

pytestmark = pytest.mark.usefixtures("forks", "no_memory_limit")


def write_letters(long_share: float, site: str = "a") -> Rows:
    """Return 100 letters, of which the short ones have about 60 tokens and the long ones about 330."""
    texts = ("Seen on the ward. " * (16 if number < 100 * long_share else 1) for number in range(100))
    return [
        {"patient_id": f"{site}{n}", "prompt": text, "completion": f"Home on day {n}.", "hospital": site}
        for n, text in enumerate(texts)
    ]


@pytest.fixture(scope="module")
def task(tmp_path_factory: pytest.TempPathFactory) -> collegium.Task:
    folder = tmp_path_factory.mktemp("letters")
    random_llama.write(folder / "base")
    return collegium.draft(write_letters(0), folder / "base", model_cache=folder, private=False)


def test_a_short_sample_keeps_long_letters_and_plans_for_short_ones(task: collegium.Task) -> None:
    assert len(task.check(write_letters(0.9)).lines) == 100
    short = task.update(data={"max_tokens": task.spec.data.expected_tokens, "expected_tokens": None})
    assert task.load_kind().estimate_cost(task.spec) == short.load_kind().estimate_cost(short.spec)
    assert task.load_kind().build_synthetic_example(0).length == short.spec.data.max_tokens


def test_more_than_a_quarter_is_refused_unless_the_hospital_accepts_it(task: collegium.Task) -> None:
    short = task.update(data={"max_tokens": 128})
    assert len(short.check(write_letters(0.25)).lines) == 75
    with pytest.raises(DataLeftOutError, match=r"max_left_out = 0\.27`"):
        short.check(write_letters(0.26))
    assert len(short.check(write_letters(0.5), mapping={"max_left_out": 0.5}).lines) == 50
    with pytest.raises(collegium.InvalidInputError, match="max_left_out"):
        short.check(write_letters(0), mapping={"max_left_out": 50})


def test_truncation_counts_by_the_share_that_is_cut_off(task: collegium.Task) -> None:
    rows = [row | {"prompt": "Why?", "completion": row["prompt"]} for row in write_letters(1)]
    assert task.update(data={"max_tokens": 280, "too_long": "cut"}).check(rows).truncated == 100
    with pytest.raises(DataLeftOutError):
        task.update(data={"max_tokens": 128, "too_long": "cut"}).check(rows)
    assert task.update(data={"max_tokens": 128}).check(rows).windowed == 100


def test_a_simulation_judges_each_hospital_alone(task: collegium.Task, tmp_path: Path) -> None:
    rows = [*write_letters(0), *write_letters(0.3, "b")]
    with pytest.raises(DataLeftOutError, match=r"^b: "):
        collegium.simulate(task.update(data={"max_tokens": 128}), rows, out=tmp_path / "run")


def test_the_rule_holds_for_tables_and_missing_outcomes() -> None:
    rows = make_table(100)
    table = collegium.draft(rows, kind="tabular-classification", private=False)
    with pytest.raises(DataLeftOutError):
        table.check([row | {"label": None} if number % 3 == 0 else row for number, row in enumerate(rows)])


def test_a_hospital_neither_registers_nor_reuses_records_that_are_too_long(
    task: collegium.Task, tmp_path: Path
) -> None:
    site, file = Site(tmp_path / "site"), write_rows(tmp_path / "letters.jsonl", write_letters(0.9))
    add_by_name(str(task.model_cache / "base"), site.hospital.settings.model_cache)
    task.build(tmp_path / "long")
    task.update(data={"max_tokens": 128, "too_long": "skip"}).build(tmp_path / "short")

    def run(name: str, *arguments: object, exit_code: int) -> str | None:
        options = "--spec", tmp_path / name / "task.json", "--dataset=letters", "--config", site.home
        return run_for_error("hospital", *arguments, *options, exit_code=exit_code)

    assert run("short", "dataset", file, "--register", exit_code=2) == "data_left_out"
    assert list_datasets(site.hospital) == []
    run("long", "dataset", file, "--register", exit_code=0)
    site.run("waive", "letters", "--yes")
    assert run("short", "approve", "--yes", "--accept-weights=base-model", exit_code=3) == "dataset_unfit"
