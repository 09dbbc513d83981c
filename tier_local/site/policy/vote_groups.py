"""Secret, permanent groups of held-out records: the smallest unit that a vote describes (ADR 0069).

A minimum size for each reported sum is not enough: two votes on sets that differ by one record reveal that
record's losses. So each record joins one group once, and a vote uses complete groups only. Every sum, and
every difference of sums from any two votes on the same adapter, is then made of whole groups.

* A record that is withdrawn, deleted, edited or unusable for the task takes its group out of the vote.
* The other members are never regrouped: old group minus new group would be the missing record.
* New records wait until there are enough of them for a group.
* If records name their patient, a group has at most one of each, so that it is never a single person.
* Labels play no part. Only a task that weighs its strata equally groups and reports records by stratum.

The groups are stored in the hospital's consent ledger (`consent`), as keyed hashes.
"""

import json
import random
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence

from contracts.task.data import Data, get_strata
from tier_local.learning.data.records import Record
from tier_local.site.policy.consent import ConsentLedger


def select_records(
    ledger: ConsentLedger, records: Sequence[Record], data: Data, min_records: int
) -> dict[int, bool]:
    """Choose the held-out records to evaluate, so that no reported loss can single out a patient.

    Each record joins one permanent, secret group of at least `min_records`, and only groups whose members are
    all present are used. Comparing two votes therefore never reveals one record. New groups are written to
    `ledger`.

    Args:
        ledger: The hospital's consent database, within a transaction.
        records: The held-out records that fit the task and were not withdrawn.
        data: The `data` section of the task spec, which may limit the number of records.
        min_records: Minimum group size. With 1 there is nothing to hide, and no groups are stored.

    Returns:
        For each chosen index in `records`, whether its loss goes into the pool instead of its stratum's sum.
            Of identical records only the first is used.
    """
    if min_records == 1:
        # Shuffled, because files are often sorted. The seed is fixed so that all votes use the same records.
        order = random.Random(0).sample(range(len(records)), len(records))
        return _select_groups([[index] for index in order], records, data)
    indices: dict[bytes, int] = {}
    for index, record in enumerate(records):
        indices.setdefault(ledger.keyed_hash(_content(record, data)), index)
    is_stratified = data.loss_weights == "equal"
    strata = {member: records[index].stratum if is_stratified else 0 for member, index in indices.items()}
    groups = ledger.vote_groups(min_records)
    grouped = {member for group in groups for member in group}
    patients = {member: records[index].patient or member for member, index in indices.items()}
    represented = {patients[member] for member in grouped & patients.keys()}
    waiting: defaultdict[bytes, list[bytes]] = defaultdict(list)
    for member in sorted(patients):
        if patients[member] not in represented:
            waiting[patients[member]].append(member)
    new_groups = _form_groups(_pick_one_each(waiting.values(), strata), min_records)
    ledger.add_vote_groups(min_records, new_groups)
    complete = [group for group in (*groups, *new_groups) if all(member in indices for member in group)]
    # A secret order, in which a limited vote favors neither old records nor new ones.
    complete.sort(key=lambda group: ledger.keyed_hash(b"".join(group)))
    return _select_groups([[indices[member] for member in group] for group in complete], records, data)


def _select_groups(groups: Sequence[Sequence[int]], records: Sequence[Record], data: Data) -> dict[int, bool]:
    """Take whole groups until `max_vote_examples` is reached: in order, or evenly from equal strata."""
    limit, selected = data.max_vote_examples or len(records), dict[int, bool]()
    if data.loss_weights == "examples":
        for group in groups:
            if len(selected) < limit:
                selected |= dict.fromkeys(group, len(get_strata(data)) > 1)
        return dict(sorted(selected.items()))
    taken = Counter[frozenset[int]]()
    ranked = []
    for group in groups:
        strata = frozenset(records[index].stratum for index in group)
        # Strata take turns. A turn gives a stratum enough records to count in the loss.
        turn = taken[strata] // data.min_stratum_records
        taken[strata] += len(group)
        ranked.append((turn, sorted(strata), group))
    for turn, group_strata, group in sorted(ranked, key=lambda each: each[:2]):
        # Every stratum gets its first turn, or a proposal could harm the last ones unnoticed.
        if turn > 0 and len(selected) >= limit:
            break
        selected |= dict.fromkeys(group, len(group_strata) > 1)
    return dict(sorted(selected.items()))


def _content(record: Record, data: Data) -> bytes:
    """Serialize all that the record's loss depends on, so that any correction makes it another record."""
    if record.fields is not None:
        return record.identity.encode()
    label = data.labels[record.stratum] if data.labels else None
    return json.dumps([label, record.parts]).encode()


def _pick_one_each(patients: Iterable[Sequence[bytes]], strata: Mapping[bytes, int]) -> dict[bytes, int]:
    """Pick one of each patient's records, which are in a secret order, and return them with their strata."""
    picked, taken = {}, Counter[int]()
    for members in sorted(patients, key=lambda members: len({strata[each] for each in members})):
        member = min(members, key=lambda each: taken[strata[each]])
        picked[member] = strata[member]
        taken[strata[member]] += 1
    return picked


def _form_groups(strata: Mapping[bytes, int], min_records: int) -> list[list[bytes]]:
    """Group records within their strata, and pool the strata that are too small."""
    by_stratum: defaultdict[int, list[bytes]] = defaultdict(list)
    # The order of keyed hashes is secret, unlike the order of the file.
    for member in sorted(strata):
        by_stratum[strata[member]].append(member)
    groups = [group for members in by_stratum.values() for group in _split(members, min_records)]
    pool = sorted(each for members in by_stratum.values() if len(members) < min_records for each in members)
    # A pool that is too small waits. Filling it from a large stratum would reveal a rare one.
    return groups + _split(pool, min_records)


def _split(members: list[bytes], min_records: int) -> list[list[bytes]]:
    """Split into as many groups of at least ``min_records`` as possible; none if there are too few."""
    count = len(members) // min_records
    return [members[start::count] for start in range(count)]
