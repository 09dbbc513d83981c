"""The simulated hospitals' data: a tree of `NETWORK/HOSPITAL` folders, given or partitioned here."""

import random
import re
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

from contracts.task.data import Data
from tier_local.data.records import HELDOUT_FILE, TRAINING_FILE, group_by_unit, read_lines, read_records
from tier_local.errors import InvalidInputError
from tier_local.network import SITE_NAME_PATTERN


def find_hospitals(folder: Path) -> dict[str, dict[str, Path]]:
    """Return the data folders `folder/NETWORK/HOSPITAL`, by network name and then by hospital name.

    Raises:
        InvalidInputError: There are fewer than two networks, a file is missing, or a name is invalid.
    """
    networks: dict[str, dict[str, Path]] = {}
    for hospital in sorted(folder.glob("[!.]*/[!.]*/")):
        if not re.fullmatch(SITE_NAME_PATTERN, hospital.name):
            raise InvalidInputError(f"{hospital}: a hospital's name must match {SITE_NAME_PATTERN}")
        for file in (hospital / TRAINING_FILE, hospital / HELDOUT_FILE):
            if not file.is_file():
                raise InvalidInputError(f"{file} is missing; `collegium check --out` writes it")
        networks.setdefault(hospital.parent.name, {})[hospital.name] = hospital
    if len(networks) < 2:
        raise InvalidInputError(
            f"{folder} must contain {TRAINING_FILE} and {HELDOUT_FILE}, either directly or in "
            "NETWORK/HOSPITAL folders of at least two networks"
        )
    return networks


def check_records(networks: Mapping[str, Mapping[str, Path]], data: Data) -> None:
    """Check that all records fit the task, and that each network has enough held-out records to vote.

    Args:
        networks: The hospitals' data folders, by network name and then by hospital name.
        data: The `data` section of the task spec.

    Raises:
        InvalidInputError: A record does not fit the task, or a network has too few held-out records.
    """
    for network, hospitals in networks.items():
        strata = Counter[int]()
        for folder in hospitals.values():
            read_records(folder / TRAINING_FILE, data)
            strata.update(record.stratum for record in read_records(folder / HELDOUT_FILE, data))
        if max(strata.values()) < data.min_stratum_records:
            raise InvalidInputError(
                f"{network} cannot vote: none of its strata has {data.min_stratum_records} held-out records "
                "(data.min_stratum_records); use more records or fewer networks"
            )


def partition_records(
    source: Path, target: Path, data: Data, *, networks: int, hospitals: int, skew: float, seed: int
) -> None:
    """Divide one pair of training and held-out files evenly among simulated hospitals.

    Writes both files to each `target/network-N/hospital-M`. A stratum is a named subset of the records, such
    as a specialty.

    Args:
        source: The folder with the two files.
        target: Receives the tree for `find_hospitals`.
        data: The `data` section of the task spec, which defines the strata.
        networks: The number of networks.
        hospitals: The number of hospitals in each.
        skew: The fraction of records that is assigned to networks by stratum instead of at random.
        seed: Seeds the shuffle.

    Raises:
        InvalidInputError: A record is invalid, or there are fewer records than hospitals.
    """
    for name in (TRAINING_FILE, HELDOUT_FILE):
        records, lines = read_records(source / name, data), read_lines(source / name)
        if all(record.patient for record in records):
            # A patient belongs to one hospital, and is placed by their first record.
            patients = group_by_unit(records, "patient")
            lines = [b"".join(lines[index] for index in each) for each in patients]
            records = tuple(records[each[0]] for each in patients)
        if len(records) < networks * hospitals:
            raise InvalidInputError(
                f"{source / name} has {len(records)} records, too few for {networks * hospitals} hospitals"
            )
        order = random.Random(seed).sample(range(len(records)), len(records))
        share = int(skew * len(order)) // networks
        by_stratum = sorted(order[: share * networks], key=lambda index: records[index].stratum)
        at_random = order[share * networks :]
        for network in range(networks):
            own = by_stratum[network * share : (network + 1) * share] + at_random[network::networks]
            for hospital in range(hospitals):
                folder = target / f"network-{network + 1}" / f"hospital-{hospital + 1}"
                folder.mkdir(parents=True, exist_ok=True)
                (folder / name).write_bytes(b"".join(lines[index] for index in own[hospital::hospitals]))
