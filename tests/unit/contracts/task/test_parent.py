"""Tests for the adapter that a round starts from."""

from contracts.aggregation import Contribution
from contracts.digests import sha256_digest
from contracts.task.parent import next_parent, read_parent
from tests.support.errors import raises_invalid_adapter
from tests.support.global_sim import INITIAL_ADAPTER, MANIFEST, SPEC, make_adapter

INITIAL_ADAPTER_DIGEST = sha256_digest(INITIAL_ADAPTER)


def contributions(seeds: range) -> list[Contribution]:
    adapters = [(seed, make_adapter(seed)) for seed in seeds]
    return [
        Contribution(f"0x{seed:040x}", sha256_digest(data), MANIFEST.decode(data)) for seed, data in adapters
    ]


def test_a_single_proposal_becomes_the_next_parent() -> None:
    result = next_parent(
        SPEC, read_parent(SPEC, INITIAL_ADAPTER_DIGEST, INITIAL_ADAPTER), contributions(range(1, 2))
    )
    assert result.data == make_adapter(1)
    assert read_parent(SPEC, result.digest, result.data).digest == result.digest


def test_a_parent_must_have_its_digest() -> None:
    with raises_invalid_adapter("digest_mismatch"):
        read_parent(SPEC, INITIAL_ADAPTER_DIGEST, make_adapter(1))
