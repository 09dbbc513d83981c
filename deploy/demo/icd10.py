"""The demo's data: ICD-10-CM descriptions dealt to four hospital networks with different specialties.

ICD-10-CM is public-domain and comes with the package ``simple-icd-10-cm``. A record is the description of
one code (``text``) and the code's first letter (``label``): from what a diagnosis is called, say where it
belongs. Chapters 1 to 18 have 18 letters, A to R; the rest (injuries, causes, contacts) is left out.

Only leaf codes with short descriptions are taken: at most 50 characters, which SmolLM2's tokenizer makes
8 tokens on average and 20 at most, so that a CPU trains in minutes. Codes are drawn by ``seed``; no code
is given out twice, so hospitals differ, and the test codes are in no hospital. A network's specialty is
four or five letters; most of its records are from these, the rest from all the others.

Files: ``test.jsonl``, and ``NETWORK/hospital-N/{train,heldout}.jsonl``, with lines {"text", "label"}.
"""

import json
import random
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import cycle, islice
from pathlib import Path

LETTERS = "ABCDEFGHIJKLMNOPQR"

SPECIALTIES = (
    "ABCD",  # neoplasms and blood, with the infections that come with them
    "EIJKR",  # metabolism, circulation, lungs, digestion, unclear findings
    "FGHLM",  # mind, nerves, eye and ear, skin, muscles and bones
    "NOPQ",  # from the urogenital tract over pregnancy to the newborn
)
"""The letters of each network's specialty, in the networks' order; together all letters, each once."""

_MAX_DESCRIPTION_CHARS = 50
_CODES_PER_LETTER = 260


@dataclass(frozen=True)
class SplitSizes:
    """How many records go where."""

    train_records: int = 400
    """Per hospital."""
    heldout_records: int = 48
    """Per hospital."""
    test_records: int = 300
    specialty_share: float = 0.7
    """Share of a network's records that is from its specialty."""


DEMO_SIZES = SplitSizes()


@dataclass(frozen=True)
class _Code:
    text: str
    label: str


def build(
    seed: int,
    folder: Path,
    network_names: Sequence[str],
    hospitals_per_network: int,
    sizes: SplitSizes = DEMO_SIZES,
) -> None:
    """Deal the codes and write the files; the same arguments write the same bytes.

    Raises:
        ValueError: there are more or fewer networks than specialties, or not enough codes.
    """
    if len(network_names) != len(SPECIALTIES):
        raise ValueError(f"there are {len(SPECIALTIES)} specialties, not {len(network_names)}")
    rng = random.Random(seed)
    pools = {letter: _shuffled(codes, rng) for letter, codes in _codes_by_letter().items()}
    pools = {letter: pool[:_CODES_PER_LETTER] for letter, pool in pools.items()}
    test = _take(pools, _even_counts(sizes.test_records, LETTERS))
    folder.mkdir(parents=True, exist_ok=True)
    _write(folder / "test.jsonl", _shuffled(test, rng))
    for name, specialty in zip(network_names, SPECIALTIES, strict=True):
        records_taken = _draw_network_records(pools, specialty, hospitals_per_network, sizes, rng)
        for number in range(hospitals_per_network):
            hospital = folder / name / f"hospital-{number + 1}"
            hospital.mkdir(parents=True, exist_ok=True)
            # The records are ordered by letter, so every k-th, whatever the k, is a stratified sample.
            of_hospital = records_taken[number::hospitals_per_network]
            heldout, train = _split_evenly(of_hospital, sizes.heldout_records)
            _write(hospital / "train.jsonl", _shuffled(train, rng))
            _write(hospital / "heldout.jsonl", _shuffled(heldout, rng))


def _draw_network_records(
    pools: dict[str, list[_Code]], specialty: str, hospitals: int, sizes: SplitSizes, rng: random.Random
) -> list[_Code]:
    """A network's records, ordered by letter."""
    records = hospitals * (sizes.train_records + sizes.heldout_records)
    own = round(records * sizes.specialty_share)
    others = [letter for letter in LETTERS if letter not in specialty]
    # Which of the others get one record more than the rest is drawn, not always the first.
    rng.shuffle(others)
    return _take(pools, _even_counts(own, specialty) + _even_counts(records - own, others))


def _codes_by_letter() -> dict[str, list[_Code]]:
    # Late: this import reads the whole classification.
    import simple_icd_10_cm as icd

    codes = [
        _Code(text=str(icd.get_description(code)), label=code[0])
        for code in icd.get_all_codes()
        if code[0] in LETTERS and icd.is_category_or_subcategory(code) and icd.is_leaf(code)
    ]
    times = Counter(code.text for code in codes)
    by_letter: dict[str, list[_Code]] = {letter: [] for letter in LETTERS}
    for code in codes:
        # A description that two codes share has no one right answer, or would be in two places.
        if len(code.text) <= _MAX_DESCRIPTION_CHARS and times[code.text] == 1:
            by_letter[code.label].append(code)
    return by_letter


def _shuffled(codes: Sequence[_Code], rng: random.Random) -> list[_Code]:
    return rng.sample(codes, len(codes))


def _even_counts(records: int, letters: Sequence[str]) -> Counter[str]:
    """How many records each letter gives, so that no two letters differ by more than one."""
    return Counter(islice(cycle(letters), records))


def _take(pools: dict[str, list[_Code]], counts: Mapping[str, int]) -> list[_Code]:
    """Take so many codes off each letter's deck; ordered by letter."""
    records_taken: list[_Code] = []
    for letter in LETTERS:
        count = counts.get(letter, 0)
        if count > len(pools[letter]):
            raise ValueError(f"there are not enough short descriptions for the letter {letter}")
        records_taken += pools[letter][:count]
        pools[letter] = pools[letter][count:]
    return records_taken


def _split_evenly(codes: Sequence[_Code], count: int) -> tuple[list[_Code], list[_Code]]:
    """``count`` codes spread over all of them, and the rest."""
    indices = {(2 * index + 1) * len(codes) // (2 * count) for index in range(count)}
    return (
        [code for position, code in enumerate(codes) if position in indices],
        [code for position, code in enumerate(codes) if position not in indices],
    )


def _write(file: Path, codes: Sequence[_Code]) -> None:
    lines = [json.dumps({"text": code.text, "label": code.label}, ensure_ascii=False) for code in codes]
    file.write_text("\n".join(lines) + "\n", encoding="utf-8")
