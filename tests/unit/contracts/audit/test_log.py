"""Tests for the audit log format: row hashes and OpenZeppelin-compatible Merkle trees."""

import hashlib
import json

import pytest
from eth_utils.crypto import keccak

from contracts.audit.log import AuditEntry, AuditRow, InvalidAuditRowError, epoch_root, merkle_root
from contracts.digests import ZERO_DIGEST

ENTRY = AuditEntry(
    time_unix_s=1_700_000_000,
    principal="Ana Müller",
    role="admin",
    operation="pause_task",
    task=1,
    outcome="done",
    correlation_id="5e1f",
)


def rows(count: int) -> list[AuditRow]:
    """Return a log with the given number of rows."""
    log: list[AuditRow] = []
    for number in range(count):
        entry = ENTRY.model_copy(update={"time_unix_s": ENTRY.time_unix_s + number})
        log.append(AuditRow.after(log[-1] if log else None, **dict(entry)))
    return log


def test_row_hash_is_the_hash_of_its_canonical_json() -> None:
    first, second = rows(2)
    fields = {name: value for name, value in second.model_dump().items() if name != "hash"}
    # For strings, integers and null, RFC 8785 is JSON without spaces, keys sorted, in UTF-8.
    canonical = json.dumps(fields, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()
    assert second.hash == "0x" + hashlib.sha256(canonical).hexdigest()
    assert (first.number, first.previous_hash, second.previous_hash) == (1, ZERO_DIGEST, first.hash)
    assert AuditRow.parse(second.line()) == second


@pytest.mark.parametrize(
    "line",
    ["", "null", "[]", "{}", "{", "[" * 100_000, '{"number": 1}', b"\xff"],
)
def test_malformed_line_is_rejected(line: str | bytes) -> None:
    with pytest.raises(InvalidAuditRowError):
        AuditRow.parse(line)


@pytest.mark.parametrize(
    "change",
    [{"number": 0}, {"number": True}, {"number": 1 << 53}, {"task": "1"}, {"hash": "0x"}, {"more": 1}],
)
def test_fields_out_of_range_are_refused(change: dict[str, object]) -> None:
    fields = json.loads(rows(1)[0].line())
    with pytest.raises(InvalidAuditRowError):
        AuditRow.parse(json.dumps(fields | change))


def hash_recursively(leaves: list[bytes]) -> bytes:
    """The documented tree, built from the top: its left subtree is the largest perfect one."""
    if len(leaves) == 1:
        return leaves[0]
    left = 1 << ((len(leaves) - 1).bit_length() - 1)
    return keccak(b"".join(sorted([hash_recursively(leaves[:left]), hash_recursively(leaves[left:])])))


@pytest.mark.parametrize("count", [1, 2, 3, 4, 5, 7, 8, 13])
def test_merkle_root_hashes_sorted_pairs_and_depends_on_every_leaf(count: int) -> None:
    leaves = [keccak(keccak(bytes([number]))) for number in range(count)]
    root = merkle_root(leaves)
    assert root == hash_recursively(leaves)
    for index in range(count):
        assert merkle_root([*leaves[:index], keccak(b""), *leaves[index + 1 :]]) != root


def test_inner_node_cannot_pass_as_a_leaf() -> None:
    log = rows(4)
    inner = keccak(min(log[0].leaf(), log[1].leaf()) + max(log[0].leaf(), log[1].leaf()))
    sibling = merkle_root([row.leaf() for row in log[2:]])
    assert merkle_root([inner, sibling]) == bytes.fromhex(epoch_root(log)[2:])
    assert all(inner != row.leaf() for row in log)
    # A leaf's preimage has 32 bytes and an inner node's has 64, so they cannot be confused.
    assert log[0].leaf() == keccak(keccak((1).to_bytes(32, "big") + bytes.fromhex(log[0].hash[2:])))


def test_root_matches_the_solidity_test_vector() -> None:
    """As in ``contracts/evm/test/Anchor.t.sol``, where OpenZeppelin checks the proofs."""
    log = [AuditRow.model_construct(number=n, hash=f"0x{n:02x}" + "00" * 31) for n in (1, 2, 3)]
    assert epoch_root(log) == "0x9544b10ea0a481893975a1ebea3bc89ba48dfed4cd8dd5bd11bb4602f5aeda2f"


def test_root_depends_on_row_order_and_numbers() -> None:
    log = rows(3)
    assert epoch_root(log[:2]) != epoch_root(log[1:])
    renumbered = [row.model_copy(update={"number": row.number + 1}) for row in log]
    assert epoch_root(renumbered) != epoch_root(log)
