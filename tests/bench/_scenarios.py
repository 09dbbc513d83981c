"""Consortia of unlike hospitals, for the `skew` and `attacks` benchmarks.

Each hospital is a network of its own, and an unusual one comes last. Its test patients resemble those that it
registers, but no hospital registers them.
"""

import os
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import cycle, islice
from pathlib import Path
from typing import Any, Self

import numpy as np
from numpy.typing import NDArray

import collegium
from deploy.consortium.consortium import Consortium
from deploy.consortium.layout import RunLayout
from deploy.consortium.partition import Partitioner, write_partition
from deploy.demo.icd10 import LETTERS
from tests.bench._datasets import load_icd_embeddings, read_rows
from tests.bench._size import TINY
from tests.support import kind_data
from tests.support.kind_data import Rows

_FIRST_SEED = int(os.environ.get("FIRST_SEED") or (1 if TINY else 104))
SEEDS = range(_FIRST_SEED, _FIRST_SEED + (1 if TINY else int(os.environ.get("SEEDS") or 3)))
"""The seeds to report. To choose a default setting, use others: `FIRST_SEED=1`, up to seed 20."""
_TABLE = "tabular-classification"
_ICD_TEST_CODES = 2 if TINY else 60
"""Per letter."""


@dataclass(frozen=True)
class Scenario:
    """The rows of each hospital. All have the column `label`.

    Attributes:
        kind: The task's kind.
        seed: The seed of the partition and of the task.
        rows: What each hospital registers, by the name that it shares with its network.
        tests: Each hospital's test patients, by the same names.
    """

    kind: str
    seed: int
    rows: dict[str, Rows]
    tests: dict[str, Rows]

    @classmethod
    def from_sites(cls, kind: str, seed: int, rows: Sequence[Rows], tests: Sequence[Rows]) -> Self:
        """Name the hospitals `site-01`, `site-02` and so on."""
        names = [f"site-{number:02}" for number in range(1, len(rows) + 1)]
        return cls(kind, seed, dict(zip(names, rows, strict=True)), dict(zip(names, tests, strict=True)))

    @property
    def pooled(self) -> Rows:
        """All registered rows, with their hospital in the column `site`."""
        return [row | {"site": name} for name, rows in self.rows.items() for row in rows]

    def draft(self, **options: Any) -> collegium.Task:
        """Return the seeded draft without noise. The tiny form has one round of one epoch."""
        task = collegium.draft(
            self.pooled,
            kind=self.kind,
            site_column="site",
            one_row_per_person=True,
            private=False,
            warn=lambda _: None,
            **options,
        )
        task = task.update(training={"seed": self.seed})
        return task.update(rounds=1, training={"epochs": 1.0}) if TINY else task

    def create_consortium(self, task: collegium.Task, folder: Path) -> Consortium:
        """Build a task, and register the rows at hospitals with the default policy, in an empty folder."""
        checked, layout = task.check(self.pooled), RunLayout(folder)
        partition = Partitioner().assign(checked.strata, checked.patients, checked.sites)
        folders = write_partition(checked, partition, layout.data)
        policy = {"min_group_records": 1} if TINY else None
        return Consortium.create(task.build(layout.task), folders, layout, task.model_cache, policy=policy)


def build_similar(seed: int, networks: int = 4) -> Scenario:
    """Divide the diagnoses evenly."""
    return _divide_diagnoses(seed, np.ones((len(LETTERS), networks)))


def build_specialties(seed: int, networks: int = 4) -> Scenario:
    """Give 70% of each group of diagnoses to one specialist."""
    is_specialist = np.arange(len(LETTERS))[:, None] % networks == np.arange(networks)
    return _divide_diagnoses(seed, np.where(is_specialist, 0.7, 0.3 / (networks - 1)))


def build_dirichlet(seed: int, networks: int = 4) -> Scenario:
    """Divide each group of diagnoses in shares drawn from Dir(0.3)."""
    return _divide_diagnoses(seed, np.random.RandomState([seed, 1]).dirichlet([0.3] * networks, len(LETTERS)))


def build_children(seed: int, networks: int = 4) -> Scenario:
    """Give all perinatal and congenital diagnoses, and few others, to one hospital."""
    shares = [[letter not in "PQ"] * (networks - 1) + [0.15] for letter in LETTERS]
    return _divide_diagnoses(seed, np.array(shares))


def build_size(seed: int, networks: int = 4) -> Scenario:
    """Make one hospital 20 times as large as each of the others."""
    return _divide_diagnoses(seed, np.tile([1.0] * (networks - 1) + [5 if TINY else 20], (len(LETTERS), 1)))


def build_xray(seed: int, networks: int = 4, *, alters_scanner: bool = False) -> Scenario:
    """Divide chest X-rays evenly, at half their resolution. `pixels` holds a square of grey bytes in hex."""
    rows = read_rows("pneumonia_xray_28", kind_data.make_images(100 * networks))
    test, rest = np.split(np.random.RandomState(seed).permutation(len(rows)), [round(0.294 * len(rows))])

    def scan(indices: NDArray[np.int64], site: int) -> Rows:
        return [_scan(rows[index], alters_scanner and site == networks - 1) for index in indices]

    own = [scan(rest[site::networks], site) for site in range(networks)]
    return Scenario.from_sites("image-classification", seed, own, [scan(test, at) for at in range(networks)])


def build_scanner(seed: int, networks: int = 4) -> Scenario:
    """Give one hospital a scanner whose X-rays are darker and off-centre."""
    return build_xray(seed, networks, alters_scanner=True)


def build_vitals(seed: int, networks: int = 4) -> Scenario:
    """Generate vital signs. One hospital treats children, whose healthy values are a very ill adult's."""
    generator, sites = np.random.RandomState(seed), []
    registered, count = (100, 150) if TINY else (800, 2800)
    for ages in [(18, 90)] * (networks - 1) + [(0, 12)]:
        age_N, is_ill_N = generator.uniform(*ages, count), generator.rand(count) < 0.25
        signs_N4 = generator.randn(count, 4) + np.outer(is_ill_N, [1.2, 1.2, -1, 0.8])
        signs_N4 += np.outer(np.exp(-age_N / 8), [5, 6, -3, 0])
        columns = zip(age_N.round(2).tolist(), signs_N4.round(3).tolist(), is_ill_N, strict=True)
        sites.append(
            [
                {"age": age, "signs": signs, "label": "ill" if ill else "healthy"}
                for age, signs, ill in columns
            ]
        )
    return Scenario.from_sites(
        _TABLE, seed, [each[:registered] for each in sites], [each[registered:] for each in sites]
    )


def build_heart(seed: int) -> Scenario:
    """Take the four real hospitals of the UCI heart disease data, and test on 30% of each one's patients."""
    names = ("cleveland", "hungarian", "va", "switzerland")
    tiny = [
        row | {"site": names[at % 4], "chol": at % 97} for at, row in enumerate(kind_data.make_table(400))
    ]
    sites: dict[str, Rows] = {name: [] for name in names}
    rows = read_rows("heart_four_hospitals", tiny)
    for index in np.random.RandomState(seed).permutation(len(rows)):
        # A cholesterol of 0 was not measured.
        row = rows[index] | {"chol": rows[index]["chol"] or None}
        sites[row.pop("site")].append(row)
    cuts = [(each, round(0.3 * len(each))) for each in sites.values()]
    return Scenario.from_sites(
        _TABLE, seed, [each[at:] for each, at in cuts], [each[:at] for each, at in cuts]
    )


def _divide_diagnoses(seed: int, shares: NDArray[np.float64]) -> Scenario:
    """Divide the ICD-10 embeddings in proportion to `shares`, `(letters, networks)`."""
    generator, pools = np.random.RandomState(seed), {}
    sites: list[Rows] = [[] for _ in shares[0]]
    for (letter, vectors), weights in zip(load_icd_embeddings().items(), shares, strict=True):
        rows = [{"x": each, "label": letter} for each in generator.permutation(vectors).round(3).tolist()]
        pools[letter], rest = rows[:_ICD_TEST_CODES], rows[_ICD_TEST_CODES:]
        owners = generator.choice(len(sites), len(rest), p=weights / weights.sum())
        for row, owner in zip(rest, owners, strict=True):
            sites[owner].append(row)
    return Scenario.from_sites(_TABLE, seed, sites, [_match_labels(pools, rows) for rows in sites])


def _match_labels(pools: dict[str, Rows], rows: Rows) -> Rows:
    """Return test rows with the label frequencies of `rows`. Those of a frequent label are repeated."""
    scale, counts = sum(map(len, pools.values())) / len(rows), Counter(row["label"] for row in rows)
    return [row for label, pool in pools.items() for row in islice(cycle(pool), round(scale * counts[label]))]


def _scan(row: dict[str, Any], is_altered: bool) -> dict[str, Any]:
    grey = np.frombuffer(bytes.fromhex(row["pixels"]), np.uint8) / 255
    side = round(len(grey) ** 0.5)
    image = np.roll(grey.reshape(side, side) ** 2, 3, axis=1) if is_altered else grey
    small = image.reshape(side // 2, 2, side // 2, 2).mean(axis=(1, 3))
    return {"pixels": (255 * small).round().astype(np.uint8).tobytes().hex(), "label": row["label"]}


SCENARIOS = {
    "specialties": build_specialties,
    "dirichlet": build_dirichlet,
    "children": build_children,
    "size": build_size,
    "scanner": build_scanner,
    "vitals": build_vitals,
    "heart": build_heart,
}
"""The builders of the `skew` benchmark, which take a seed."""
