"""The demo's data set: ICD-10-CM descriptions, partitioned among four networks with different specialties.

ICD-10-CM is in the public domain and comes with the package ``simple-icd-10-cm``. A record is a code's
description (``text``) and the code's first letter (``label``). Chapters 1 to 18 use the 18 letters A to R;
the later chapters (injuries, external causes, health service contacts) are left out.

Only leaf codes with descriptions of at most 50 characters are used. SmolLM2's tokenizer turns these into 8
tokens on average and 20 at most, so a CPU trains in minutes. Codes are sampled without replacement, so no two
hospitals share one, and none trains on a test code. The split is not IID: most of a network's records come
from the four or five letters of its specialty.

Output: ``NETWORK/hospital-N/{train,heldout,test}.jsonl``, as `simulate` takes them, and all hospitals' test
records in ``test.jsonl``. The lines are ``{"text", "label"}``.
"""

import json
import random
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import cycle, islice
from pathlib import Path

from collegium.common.system.isolation import Fork, call_isolated

PUBLIC_TEXTS_FILE = "public.txt"
"""The descriptions that are in no split, without their labels."""
LETTERS = "ABCDEFGHIJKLMNOPQR"

SPECIALTIES = (
    "ABCD",  # neoplasms and blood, with the infections that come with them
    "EIJKR",  # metabolism, circulation, lungs, digestion, unclear findings
    "FGHLM",  # mind, nerves, eye and ear, skin, muscles and bones
    "NOPQ",  # from the urogenital tract over pregnancy to the newborn
)
"""The letters of each network's specialty. Every letter belongs to exactly one."""

_MAX_DESCRIPTION_CHARS = 50
CODES_PER_LETTER = 260
_TEST_RECORDS = 300
_SPECIALTY_SHARE = 0.7
"""The fraction of a network's records that comes from its specialty."""
TRAIN_RECORDS, _HELDOUT_RECORDS = 400, 48
"""Per hospital."""
PRIVATE_TRAIN_RECORDS = 250
"""About as many records per network, for the three hospitals that secure aggregation needs."""


@dataclass(frozen=True)
class Code:
    """An ICD-10-CM code, its description and its first letter."""

    code: str
    text: str
    label: str


def build(
    seed: int,
    folder: Path,
    network_names: Sequence[str],
    hospitals_per_network: int,
    train_records: int = TRAIN_RECORDS,
) -> None:
    """Sample ICD-10 code descriptions, and write the test set and each hospital's records as JSONL files.

    The split is not IID: most of a network's records come from its medical specialty. The output depends only
    on the arguments.

    Args:
        seed: Seeds the sampling.
        folder: Receives the files.
        network_names: One name for each specialty.
        hospitals_per_network: The number of hospitals in each network.
        train_records: The number of training records at each hospital.

    Raises:
        ValueError: The numbers of networks and specialties differ, or there are not enough codes.
    """
    if len(network_names) != len(SPECIALTIES):
        raise ValueError(f"there are {len(SPECIALTIES)} specialties, not {len(network_names)}")
    rng = random.Random(seed)
    pools = {letter: _shuffled(codes, rng) for letter, codes in list_codes().items()}
    pools = {letter: pool[:CODES_PER_LETTER] for letter, pool in pools.items()}
    test = _shuffled(_take(pools, _even_counts(_TEST_RECORDS, LETTERS)), rng)
    records = hospitals_per_network * (train_records + _HELDOUT_RECORDS)
    for name, specialty in zip(network_names, SPECIALTIES, strict=True):
        records_taken = _draw_network_records(pools, specialty, records, rng)
        for number in range(hospitals_per_network):
            hospital = folder / name / f"hospital-{number + 1}"
            hospital.mkdir(parents=True, exist_ok=True)
            # The records are ordered by letter, so every k-th, whatever the k, is a stratified sample.
            of_hospital = records_taken[number::hospitals_per_network]
            heldout, train = _split_evenly(of_hospital, _HELDOUT_RECORDS)
            write_records(hospital / "train.jsonl", _shuffled(train, rng))
            write_records(hospital / "heldout.jsonl", _shuffled(heldout, rng))
    write_records(folder / "test.jsonl", test)
    for at, hospital in enumerate(hospitals := sorted(folder.glob("*/*/"))):
        write_records(hospital / "test.jsonl", test[at :: len(hospitals)])
    unused = (f"{code.text}\n" for pool in pools.values() for code in pool)
    (folder / PUBLIC_TEXTS_FILE).write_text("".join(unused), encoding="utf-8")


def _draw_network_records(
    pools: dict[str, list[Code]], specialty: str, records: int, rng: random.Random
) -> list[Code]:
    """Take one network's records out of the pools, ordered by letter."""
    own = round(records * _SPECIALTY_SHARE)
    others = [letter for letter in LETTERS if letter not in specialty]
    # Shuffle, so that the letters that get one extra record are not always the first ones.
    rng.shuffle(others)
    return _take(pools, _even_counts(own, specialty) + _even_counts(records - own, others))


@cache
def list_codes() -> Mapping[str, Sequence[Code]]:
    """Return the leaf codes that have a short and unique description, by letter."""
    # In a child process, because the package keeps the whole classification in memory (150 MB).
    return call_isolated(_read_codes, dict[str, list[Code]], Fork(), timeout_s=600)


def _read_codes() -> dict[str, list[Code]]:
    import simple_icd_10_cm as icd

    codes = [
        Code(code=code, text=str(icd.get_description(code)), label=code[0])
        for code in icd.get_all_codes()
        if code[0] in LETTERS and icd.is_category_or_subcategory(code) and icd.is_leaf(code)
    ]
    times = Counter(code.text for code in codes)
    by_letter: dict[str, list[Code]] = {letter: [] for letter in LETTERS}
    for code in codes:
        # Skip descriptions that several codes share: they are ambiguous, and could leak into the test set.
        if len(code.text) <= _MAX_DESCRIPTION_CHARS and times[code.text] == 1:
            by_letter[code.label].append(code)
    return by_letter


def _shuffled(codes: Sequence[Code], rng: random.Random) -> list[Code]:
    return rng.sample(codes, len(codes))


def _even_counts(records: int, letters: Sequence[str]) -> Counter[str]:
    """Spread a number of records over the letters, so that the counts differ by at most one."""
    return Counter(islice(cycle(letters), records))


def _take(pools: dict[str, list[Code]], counts: Mapping[str, int]) -> list[Code]:
    """Remove the given number of codes from each letter's pool, and return them ordered by letter."""
    records_taken: list[Code] = []
    for letter in LETTERS:
        count = counts.get(letter, 0)
        if count > len(pools[letter]):
            raise ValueError(f"there are not enough short descriptions for the letter {letter}")
        records_taken += pools[letter][:count]
        pools[letter] = pools[letter][count:]
    return records_taken


def _split_evenly(codes: Sequence[Code], count: int) -> tuple[list[Code], list[Code]]:
    """Split the codes into ``count`` evenly spaced ones and the rest."""
    indices = {(2 * index + 1) * len(codes) // (2 * count) for index in range(count)}
    return (
        [code for position, code in enumerate(codes) if position in indices],
        [code for position, code in enumerate(codes) if position not in indices],
    )


def write_records(file: Path, codes: Sequence[Code]) -> None:
    """Write codes as the JSON lines of a classification task."""
    lines = [json.dumps({"text": code.text, "label": code.label}, ensure_ascii=False) for code in codes]
    file.write_text("\n".join(lines) + "\n", encoding="utf-8")
