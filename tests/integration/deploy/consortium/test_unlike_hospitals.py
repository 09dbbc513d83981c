"""Unedited drafts learn from a hospital that is unlike the others."""

from pathlib import Path
from statistics import fmean

import numpy as np
import pytest

import collegium
from tests.support.kind_data import Rows

pytestmark = pytest.mark.usefixtures("no_memory_limit")


def train_and_test(kind: str, sites: list[Rows], test: Rows, folder: Path) -> float:
    rows = [row | {"site": f"site-{number}"} for number, own in enumerate(sites) for row in own]
    task = collegium.draft(
        rows,
        kind=kind,
        site_column="site",
        one_row_per_person=True,
        private=False,
        model_cache=folder / "models",
    )
    predictions = collegium.simulate(task, rows, threads=1, out=folder / "run").predict(test)
    return fmean(each["prediction"] == row["label"] for each, row in zip(predictions, test, strict=True))


def test_the_shared_model_knows_a_diagnosis_that_only_one_network_sees(tmp_path: Path) -> None:
    generator = np.random.default_rng(1)

    def admit(diagnoses: list[int]) -> Rows:
        labs = generator.normal(3 * np.eye(4)[diagnoses]).round(3).tolist()
        return [{"labs": each, "label": "abcd"[label]} for each, label in zip(labs, diagnoses, strict=True)]

    sites = [*(admit([0, 1, 2] * 100) for _ in range(3)), admit([0, 1, 2] * 20 + [3] * 240)]
    assert train_and_test("tabular-classification", sites, admit([3] * 200), tmp_path) > 0.6


def test_a_network_twenty_times_larger_does_not_stop_the_task(tmp_path: Path) -> None:
    generator = np.random.default_rng(1)
    centres = generator.normal(0, 0.8, (18, 16))
    *sites, test = (
        [
            {"labs": generator.normal(centres[at % 18]).round(3).tolist(), "label": f"d{at % 18}"}
            for at in range(size)
        ]
        for size in (100, 100, 100, 2000, 360)
    )
    assert train_and_test("tabular-classification", sites, test, tmp_path) > 0.7


def scan(count: int, background: int, contrast: int, label: str) -> Rows:
    pixels = np.random.default_rng([count, background]).uniform(size=(count, 8, 8))
    pixels[:, :4] += label == "shadow"
    return [{"pixels": (background + contrast * each).round().tolist(), "label": label} for each in pixels]


def test_the_small_cnn_reads_the_images_of_a_dim_scanner(tmp_path: Path) -> None:
    sites = [scan(count, 100, 60, "clear") + scan(count, 70, 60, "shadow") for count in (60, 61)]
    dim = scan(20, 40, 8, "clear") + scan(20, 36, 8, "shadow")
    assert train_and_test("image-classification", sites, dim, tmp_path) > 0.9


def test_the_small_cnn_can_learn_brightness_itself(tmp_path: Path) -> None:
    *sites, test = (scan(count, 20, 60, "dark") + scan(count, 170, 60, "bright") for count in (100, 101, 20))
    assert train_and_test("image-classification", sites, test, tmp_path) > 0.9
