"""Tests for tamper detection in the audit log, with and without on-chain anchors."""

import pytest

from contracts.audit.integrity import AnchoredEpoch, Gap, check_log, recorded_gaps
from contracts.audit.log import AuditRow, epoch_root
from contracts.digests import ZERO_DIGEST
from tests.unit.contracts.audit.test_log import ENTRY, rows

SENDER = "0x" + "c0" * 20


def make_epochs(log: list[AuditRow], *ends: int) -> tuple[AnchoredEpoch, ...]:
    """Return the anchored epochs of the log, ending at the given rows."""
    found: list[AnchoredEpoch] = []
    for end in ends:
        first = found[-1].last + 1 if found else 1
        found.append(AnchoredEpoch(SENDER, len(found) + 1, epoch_root(log[first - 1 : end]), first, end))
    return tuple(found)


def summarize_findings(
    log: list[AuditRow], epochs: tuple[AnchoredEpoch, ...] = ()
) -> list[tuple[str, int, int]]:
    """Return the findings without their messages."""
    return [(each.kind, each.first, each.last) for each in check_log(log, epochs)]


def rewrite_log(log: list[AuditRow], start: int) -> list[AuditRow]:
    """Return the log with one row replaced and all later hashes recomputed."""
    forged = log[: start - 1]
    for old in log[start - 1 :]:
        change = {"principal": "nobody"} if old.number == start else {}
        entry = ENTRY.model_copy(update={"time_unix_s": old.time_unix_s, **change})
        forged.append(AuditRow.after(forged[-1] if forged else None, **dict(entry)))
    return forged


LOG = rows(9)
EPOCHS = make_epochs(LOG, 3, 7)


def test_untouched_log_has_no_findings() -> None:
    assert (
        summarize_findings(LOG)
        == summarize_findings(LOG, EPOCHS)
        == summarize_findings([])
        == summarize_findings(LOG[:1])
        == []
    )


@pytest.mark.parametrize("name", sorted(set(AuditRow.model_fields) - {"hash", "previous_hash", "number"}))
def test_edited_field_is_detected_in_its_row(name: str) -> None:
    value: object = {"time_unix_s": 1, "task": 2, "round": 1, "outcome": "refused"}.get(
        name, "0x" + "ab" * 32
    )
    log = [*LOG[:4], LOG[4].model_copy(update={name: value}), *LOG[5:]]
    assert summarize_findings(log) == [("edited", 5, 5)]


def test_edited_row_with_a_recomputed_hash_is_detected_by_the_next_row() -> None:
    edited = LOG[4].model_copy(update={"principal": "nobody"})
    edited = edited.model_copy(update={"hash": edited.computed_hash()})
    log = [*LOG[:4], edited, *LOG[5:]]
    assert summarize_findings(log) == [("replaced", 5, 5)]
    assert summarize_findings(log, EPOCHS) == [("rewritten", 4, 7), ("replaced", 5, 5)]


@pytest.mark.parametrize("dropped", [1, 2, 5, 8])
def test_dropped_row_is_reported(dropped: int) -> None:
    log = [row for row in LOG if row.number != dropped]
    assert ("dropped", dropped, dropped) in summarize_findings(log)


def test_consecutive_dropped_rows_are_one_finding() -> None:
    assert summarize_findings([*LOG[:2], *LOG[5:]], EPOCHS) == [("dropped", 3, 5)]


def test_gap_hidden_by_renumbering_is_detected() -> None:
    log = [*LOG[:4], *(row.model_copy(update={"number": row.number - 1}) for row in LOG[5:])]
    assert [each for each in summarize_findings(log) if each[1] == 5] == [("edited", 5, 5)]


def test_truncation_is_detected_only_if_the_rows_were_anchored() -> None:
    assert summarize_findings(LOG[:7], EPOCHS) == []
    assert summarize_findings(LOG[:6], EPOCHS) == [("dropped", 7, 7)]
    assert summarize_findings([], EPOCHS) == [("dropped", 1, 7)]
    assert summarize_findings(LOG[:6]) == []  # only the anchors reveal it


def test_inserted_row_is_reported() -> None:
    again = LOG[4].model_copy(update={"principal": "nobody"})
    again = again.model_copy(update={"hash": again.computed_hash()})
    assert ("inserted", 5, 5) in summarize_findings([*LOG[:5], again, *LOG[5:]])
    assert ("inserted", 5, 5) in summarize_findings([*LOG[:5], LOG[4], *LOG[5:]])


def test_reordered_rows_are_reported() -> None:
    log = [*LOG[:3], LOG[4], LOG[3], *LOG[5:]]
    assert summarize_findings(log) == [("reordered", 4, 5)]
    swapped = [
        *LOG[:3],
        LOG[4].model_copy(update={"number": 4}),
        LOG[3].model_copy(update={"number": 5}),
        *LOG[5:],
    ]
    assert {("edited", 4, 4), ("edited", 5, 5)} <= set(summarize_findings(swapped))


@pytest.mark.parametrize("start", range(1, 10))
def test_rewritten_log_does_not_match_the_anchors(start: int) -> None:
    log = rewrite_log(LOG, start)
    assert summarize_findings(log) == []
    expected = [epoch for epoch in EPOCHS if start <= epoch.last]
    assert summarize_findings(log, EPOCHS) == [("rewritten", epoch.first, epoch.last) for epoch in expected]


def test_first_row_with_a_previous_hash_is_reported() -> None:
    forged = AuditRow.after(LOG[0], **dict(ENTRY)).model_copy(update={"number": 1})
    forged = forged.model_copy(update={"hash": forged.computed_hash()})
    assert forged.previous_hash != ZERO_DIGEST
    assert summarize_findings([forged]) == [("replaced", 1, 1)]


def test_rows_outside_any_epoch_are_reported() -> None:
    assert summarize_findings(LOG, EPOCHS[1:]) == [("unanchored", 1, 3)]


def make_restored_log(kept: int, goes_on_at: int, **changes: object) -> list[AuditRow]:
    """Return the first rows of the log, followed by a restore row."""
    facts = {"operation": "restore", "role": "host", "reason": Gap(kept + 1, goes_on_at - 1).reason}
    before = LOG[kept - 1].model_copy(update={"number": goes_on_at - 1})
    return [*LOG[:kept], AuditRow.after(before, **dict(ENTRY.model_copy(update=facts | changes)))]


def test_gap_is_accepted_only_if_a_restore_records_it_and_an_epoch_ends_there() -> None:
    assert summarize_findings(make_restored_log(4, 8), EPOCHS) == []
    assert recorded_gaps(make_restored_log(4, 8), EPOCHS) == (Gap(5, 7),)
    for changes in ({"role": "admin"}, {"operation": "other"}, {"reason": "row 7 is lost"}):
        assert summarize_findings(make_restored_log(4, 8, **changes), EPOCHS) == [("dropped", 5, 7)]
    assert ("dropped", 5, 6) in summarize_findings(make_restored_log(4, 7), EPOCHS)
    log = make_restored_log(4, 8)
    assert summarize_findings([*log[:3], log[-1]], EPOCHS) == [("dropped", 4, 7)]
    assert summarize_findings([*rewrite_log(LOG, 4)[:4], log[-1]], EPOCHS) == [("dropped", 5, 7)]
