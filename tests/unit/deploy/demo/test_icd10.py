"""The demo's ICD-10 data: disjoint partitions, skewed by specialty, reproducible from the seed."""

import json
from collections import Counter
from pathlib import Path

import pytest

from deploy.demo.icd10 import LETTERS, SPECIALTIES, build

NAMES = ("one", "two", "three", "four")


def records(file: Path) -> list[tuple[str, str]]:
    return [(line["text"], line["label"]) for line in map(json.loads, file.read_text().splitlines())]


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("icd10")
    build(1, folder, NAMES, 2)
    return folder


def test_splits_have_the_requested_sizes_and_are_disjoint(folder: Path) -> None:
    files = sorted(folder.glob("*/*/*.jsonl"))
    sizes = Counter(len(records(file)) for file in files)
    assert sizes == {400: 8, 48: 8, 38: 4, 37: 4}
    texts = [text for file in files for text, _ in records(file)]
    assert len(set(texts)) == len(texts)
    shares = [record for file in folder.glob("*/*/test.jsonl") for record in records(file)]
    assert sorted(shares) == sorted(records(folder / "test.jsonl"))


def test_the_test_codes_are_stratified(folder: Path) -> None:
    counts = Counter(label for _, label in records(folder / "test.jsonl"))
    assert {counts[letter] for letter in LETTERS} == {16, 17}


def test_seven_tenths_of_a_network_are_its_specialty(folder: Path) -> None:
    assert sorted("".join(SPECIALTIES)) == list(LETTERS)
    for name, specialty in zip(NAMES, SPECIALTIES, strict=True):
        files = [file for file in folder.glob(f"{name}/*/*.jsonl") if file.stem != "test"]
        labels = [label for file in files for _, label in records(file)]
        assert sum(label in specialty for label in labels) == round(0.7 * len(labels))
        assert set(labels) == set(LETTERS)


def test_held_out_records_are_spread_like_the_training_records(folder: Path) -> None:
    for name, specialty in zip(NAMES, SPECIALTIES, strict=True):
        heldout = [label for file in folder.glob(f"{name}/*/heldout.jsonl") for _, label in records(file)]
        assert abs(sum(label in specialty for label in heldout) - 0.7 * len(heldout)) <= 0.05 * len(heldout)


def test_output_depends_only_on_the_seed(folder: Path, tmp_path: Path) -> None:
    build(1, tmp_path / "same", NAMES, 2)
    build(2, tmp_path / "other", NAMES, 2)
    for file in folder.rglob("*.jsonl"):
        path = file.relative_to(folder)
        assert (
            (tmp_path / "same" / path).read_bytes()
            == file.read_bytes()
            != (tmp_path / "other" / path).read_bytes()
        )


def test_a_network_without_a_specialty_and_too_many_records_are_refused(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match=r"4 specialties\D*3"):
        build(1, tmp_path, NAMES[:3], 2)
    with pytest.raises(ValueError, match="not enough"):
        build(1, tmp_path, NAMES, 2, train_records=4000)
