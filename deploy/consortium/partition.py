"""Partitioning of one data set among networks and their hospitals. Equal inputs give equal results."""

import random
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from pathlib import Path

import numpy as np

from contracts.validation.precision import DEFAULT_NETWORKS
from tier_local.common.errors import InvalidInputError
from tier_local.common.network import RESERVED_SITE_NAMES, SITE_NAME_PATTERN
from tier_local.learning.data.records import HELDOUT_FILE, TRAINING_FILE
from tier_local.learning.tasks.check import CheckResult, write_split

DataFolders = Mapping[str, Mapping[str, Path]]
"""The folders with `train.jsonl` and `heldout.jsonl`, by network name and then by hospital name."""
Partition = Mapping[str, Mapping[str, Sequence[int]]]
"""The indices of the records, by network name and then by hospital name."""

_MAX_NETWORKS, _MAX_HOSPITALS = 256, 100
_MIN_SHARE = 0.25
"""The smallest network of a Dirichlet partition, relative to an even one."""
_Patient = list[int]
"""The indices of one patient's records. A record without a patient stands alone."""


@dataclass(frozen=True)
class Partitioner:
    """Assigns records to hospitals: as the data's columns say, and otherwise at random by patient.

    Attributes:
        networks: The number of networks, unless a column determines them. Default: 3.
        hospitals: The number of hospitals in each network, unless a column names them. Default: 1.
        skew: The fraction of the patients that goes to the networks in order of label or stratum.
        alpha: Instead of `skew`, divide each label in shares drawn from Dir(alpha) (arXiv:2002.06440).
        seed: Seeds the random choices.
        limit: Assign only a random sample of the patients, who together have at most this many records.

    Raises:
        InvalidInputError: A value is out of range.
    """

    networks: int | None = None
    hospitals: int | None = None
    skew: float = 0.0
    alpha: float | None = None
    seed: int = 1
    limit: int | None = None

    def __post_init__(self) -> None:
        for name, low, high in (
            ("networks", 2, _MAX_NETWORKS),
            ("hospitals", 1, _MAX_HOSPITALS),
            ("skew", 0, 1),
        ):
            if (value := getattr(self, name)) is not None and not low <= value <= high:
                raise InvalidInputError(f"{name} must be from {low} to {high}, not {value}")
        if self.limit is not None and self.limit < 1:
            raise InvalidInputError(f"limit must be positive, not {self.limit}")
        if self.alpha is not None and (self.skew or not 0 < self.alpha < np.inf):
            raise InvalidInputError("alpha must be positive, and cannot be combined with skew")

    def assign(
        self,
        strata: Sequence[int],
        patients: Sequence[str] = (),
        sites: Sequence[str] = (),
        networks: Sequence[str] = (),
    ) -> Partition:
        """Assign every record, up to the limit, to one hospital.

        Args:
            strata: Each record's label or stratum. A patient is placed by their first record.
            patients: Each record's patient, if known.
            sites: Each record's hospital, if known. Without `networks`, each is a network of its own.
            networks: Each record's network, if known.

        Raises:
            InvalidInputError: A setting contradicts the sites or networks, or a hospital gets no record.
        """
        if sites and self.hospitals:
            raise InvalidInputError("a column already names the hospitals: omit hospitals")
        indices = self._sample(len(strata), patients)
        if not (names := networks or sites):
            by_network = self._divide(self._shuffle(indices, patients), strata)
        elif self.networks or self.skew or self.alpha:
            raise InvalidInputError("a column already determines the networks: omit networks, skew and alpha")
        else:
            named = _group_by_name(indices, names, _MAX_NETWORKS)
            if sites:
                return {name: _group_by_name(own, sites, _MAX_HOSPITALS) for name, own in named.items()}
            by_network = {name: self._shuffle(own, patients) for name, own in named.items()}
        count = self.hospitals or 1
        if min(map(len, by_network.values())) < count:
            raise InvalidInputError(f"there are too few patients for {len(by_network) * count} hospitals")
        return {
            name: {f"hospital-{at + 1}": sorted(chain(*own[at::count])) for at in range(count)}
            for name, own in by_network.items()
        }

    def _sample(self, records: int, patients: Sequence[str]) -> Sequence[int]:
        if self.limit is None:
            return range(records)
        kept: list[int] = []
        for patient in self._shuffle(range(records), patients):
            if len(kept) + len(patient) <= self.limit:
                kept += patient
        if not kept:
            raise InvalidInputError(f"every patient has more records than the limit of {self.limit}")
        return sorted(kept)

    def _shuffle(self, indices: Iterable[int], patients: Sequence[str]) -> list[_Patient]:
        groups = defaultdict(list)
        for index in indices:
            groups[patients[index] if patients else index].append(index)
        return random.Random(self.seed).sample(list(groups.values()), len(groups))

    def _divide(self, patients: list[_Patient], strata: Sequence[int]) -> dict[str, list[_Patient]]:
        count = self.networks or DEFAULT_NETWORKS
        if self.alpha is not None:
            parts = self._draw_dirichlet(patients, strata, [self.alpha] * count)
        else:
            size = int(self.skew * len(patients)) // count
            ordered = sorted(patients[: size * count], key=lambda each: strata[each[0]])
            rest = patients[size * count :]
            parts = [ordered[at * size : (at + 1) * size] + rest[at::count] for at in range(count)]
        return dict(zip(name_networks(count), parts, strict=True))

    def _draw_dirichlet(
        self, patients: list[_Patient], strata: Sequence[int], alphas: list[float]
    ) -> list[list[_Patient]]:
        """Repeat the draw until no network is nearly empty."""
        generator = np.random.RandomState(self.seed)
        for _ in range(100):
            shares = generator.dirichlet(alphas, max(strata) + 1)
            parts: list[list[_Patient]] = [[] for _ in alphas]
            for patient in patients:
                parts[generator.choice(len(parts), p=shares[strata[patient[0]]])].append(patient)
            if min(map(len, parts)) >= _MIN_SHARE * len(patients) / len(parts):
                return parts
        raise InvalidInputError(
            f"alpha = {self.alpha} leaves one of {len(alphas)} networks nearly empty; raise it"
        )


def name_networks(count: int) -> tuple[str, ...]:
    """Return the names of the networks of a random partition."""
    return tuple(f"network-{number}" for number in range(1, count + 1))


def write_partition(
    checked: CheckResult,
    partition: Partition,
    folder: Path,
    *,
    isolates_patients: bool = False,
    allow_empty: bool = False,
) -> DataFolders:
    """Write each hospital's records to `folder/NETWORK/HOSPITAL`, holding out those that a real one would.

    Args:
        checked: The usable records.
        partition: Indices into them.
        folder: Receives the tree.
        isolates_patients: The task spec's property of this name.
        allow_empty: Accept any number of records, as for hospitals that only validate.

    Raises:
        InvalidInputError: A hospital has too few records to hold any out.
    """
    excluded = dict(checked.excluded)
    for network, sites in partition.items():
        for site, indices in sites.items():
            own = checked.select(indices)
            # Among hospitals that were drawn at random, the first gets the rejected rows.
            own.excluded = {name: excluded.pop(name) for name in excluded.keys() & {*own.sites, ""}}
            # Numbers stand in for the identifiers, so that the files are reproducible but name nobody.
            numbers = {patient: number for number, patient in enumerate(own.patients)}
            pseudonyms = [numbers[each].to_bytes(16) for each in own.patients]
            try:
                write_split(
                    own,
                    folder / network / site,
                    pseudonyms,
                    isolates_patients=isolates_patients,
                    allow_empty=allow_empty,
                )
            except InvalidInputError as error:
                raise InvalidInputError(f"{network}/{site} has {len(indices)} records: {error}") from error
    return find_hospitals(folder)


def find_hospitals(folder: Path) -> DataFolders:
    """Return the data folders `folder/NETWORK/HOSPITAL`.

    Raises:
        InvalidInputError: There are none, a file is missing, or a name is invalid.
    """
    networks: dict[str, dict[str, Path]] = {}
    for hospital in sorted(folder.resolve().glob("[!.]*/[!.]*/")):
        if not _is_valid_name(hospital.name):
            raise InvalidInputError(f"{hospital}: a hospital's name must match {SITE_NAME_PATTERN}")
        for file in (hospital / TRAINING_FILE, hospital / HELDOUT_FILE):
            if not file.is_file():
                raise InvalidInputError(f"{file} is missing; `collegium check --out` writes it")
        networks.setdefault(hospital.parent.name, {})[hospital.name] = hospital
    if not networks:
        raise InvalidInputError(
            f"{folder} has no NETWORK/HOSPITAL folders; to partition a data set, name its files"
        )
    return networks


def _group_by_name(indices: Iterable[int], values: Sequence[str], limit: int) -> dict[str, list[int]]:
    """Group records by a column's values, each turned into a valid name: "St. Mary" becomes "st-mary"."""
    groups = defaultdict(list)
    for index in indices:
        groups[values[index]].append(index)
    if len(groups) > limit:
        raise InvalidInputError(f"the column names {len(groups)} sites, but the limit is {limit}")
    named: dict[str, list[int]] = {}
    for value, own in sorted(groups.items()):
        stem = "-".join(re.findall("[a-z0-9]+", value.lower()))[:30]
        name = stem if _is_valid_name(stem) else f"site-{stem or len(named) + 1}"
        if name in named:
            raise InvalidInputError(
                f"two values of the column both give the name {name}: rename or merge them"
            )
        named[name] = own
    return named


def _is_valid_name(name: str) -> bool:
    return re.fullmatch(SITE_NAME_PATTERN, name) is not None and name not in RESERVED_SITE_NAMES
