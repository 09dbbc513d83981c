"""A deployment and terms for tests of the protocol's types; no two fields have the same value."""

from contracts.protocol.abi import CONTRACT_VERSION
from contracts.protocol.deployment import Deployment
from contracts.protocol.messages import ZERO_ADDRESS
from contracts.protocol.terms import Terms


def address(number: int) -> str:
    return f"0x{number:040}"


def digest(byte: int) -> str:
    return "0x" + f"{byte:02x}" * 32


DEPLOYMENT = Deployment(
    contract_version=CONTRACT_VERSION,
    chain_id=31337,
    council=address(101),
    registry=address(102),
    tasks=address(103),
    rounds=address(104),
    lens=address(105),
    anchors=address(106),
    treasury=address(107),
    settlement=address(108),
    randomness=address(109),
    block=0,
)
TERMS = Terms(
    spec_digest=digest(1),
    initial_adapter_digest=digest(2),
    rounds=12,
    proposers=4,
    voters=7,
    min_seats=3,
    tolerance_micronats=50_000,
    early_stopping_rounds=2,
    min_improvement_micronats=5_000,
    training_s=5_400,
    committing_s=1_800,
    revealing_s=601,
    attesting_s=900,
    appeal_s=86_400,
    notice_s=172_800,
    enrolment_s=0,
    not_before_unix_s=1_800_000_000,
    gate=ZERO_ADDRESS,
)


def terms_with(**changes: object) -> Terms:
    return Terms.parse(TERMS.model_dump() | changes)


def another(value: object) -> object:
    """Return a minimally different value of the same type."""
    if isinstance(value, str):
        return value[:-1] + ("8" if value.endswith("9") else "9")
    return not value if isinstance(value, bool) else value + 1
