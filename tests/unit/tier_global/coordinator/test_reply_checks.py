"""Tests for the coordinator's reply checks. Each reply is valid except for one thing."""

import pytest

from contracts.api.rounds import RoundResponse
from contracts.digests import sha256_digest
from contracts.errors import InvalidMessageError, ProtocolError
from contracts.protocol.messages import Attestation, Commit, Opening, Reveal
from contracts.protocol.phase import Phase
from contracts.protocol.signatures import recover_signer
from tests.support.api_examples import A_PROPOSAL, round_with
from tests.support.global_sim import INITIAL_ADAPTER, make_adapter
from tests.support.memory_consortium import DOMAIN
from tier_global.coordinator.reply_checks import check_reply
from tier_global.keys import SigningKey
from tier_global.rounds.exchange import (
    AttestReply,
    CommitReply,
    OpenReply,
    RefusalReply,
    RevealReply,
    RoundReply,
    TrainReply,
)

KEY = SigningKey("0x" + "11" * 32)
OTHER_KEY = SigningKey("0x" + "12" * 32)
NODE, OTHER = KEY.address, OTHER_KEY.address
ADAPTER = make_adapter(1)
REPORT = b'{"kind": "train"}'
PARENT = sha256_digest(INITIAL_ADAPTER)
CONTEXT, OTHER_CONTEXT = "0x" + "c0" * 16, "0x" + "c1" * 16
SALT = "0x" + "5a" * 32
OPENING = Opening(
    node=NODE,
    task=1,
    round=2,
    context=CONTEXT,
    adapter_digest=sha256_digest(ADAPTER),
    report_digest=sha256_digest(REPORT),
)
VIEW = round_with(
    task=1,
    round=2,
    phase=Phase.TRAINING,
    parent_digest=PARENT,
    context=CONTEXT,
    deadline_unix_s=9,
    proposers=(NODE,),
    voters=(NODE,),
    proposals=tuple(
        dict(A_PROPOSAL, node=node, adapter_digest=sha256_digest(ADAPTER)) for node in (NODE, OTHER)
    ),
)
Message = Opening | Commit | Reveal | Attestation

MESSAGES: dict[str, Message] = {
    "train": OPENING,
    "open": OPENING,
    "commit": Commit(node=NODE, task=1, round=2, context=CONTEXT, commitment=SALT),
    "reveal": Reveal(node=NODE, task=1, round=2, context=CONTEXT, scores_micronats=(1, -1), salt=SALT),
    "attest": Attestation(
        node=NODE, task=1, round=2, context=CONTEXT, aggregate_digest=PARENT, score_micronats=1
    ),
}
STAGES = tuple(MESSAGES)
SIGNED = ("train", "commit", "attest")


def reply(stage: str, parent_digest: str = PARENT, **changes: object) -> RoundReply:
    """Return a validly signed reply with the given message fields changed."""
    message = MESSAGES[stage].model_copy(update=changes)
    if isinstance(message, Reveal):
        return RevealReply(task=1, round=2, reveal=message)
    if isinstance(message, Opening):
        opened = OpenReply(task=1, round=2, opening=message)
        if stage == "open":
            return opened
        proposal = message.proposal(parent_digest)
        signature = proposal.sign(DOMAIN, KEY.reveal())
        return TrainReply(
            **opened.model_dump(exclude={"stage"}), proposal=proposal, signature=signature, seconds={}
        )
    signature = message.sign(DOMAIN, KEY.reveal())
    match message:
        case Commit():
            return CommitReply(task=1, round=2, commit=message, signature=signature, seconds={})
        case _:
            return AttestReply(task=1, round=2, attestation=message, signature=signature, seconds={})


def check(node_reply: RoundReply, view: RoundResponse = VIEW) -> tuple[bytes, str] | None:
    return check_reply(node_reply, NODE, view, DOMAIN)


@pytest.mark.parametrize("stage", SIGNED)
def test_valid_reply_returns_the_signed_digest(stage: str) -> None:
    signed = check(reply(stage))
    assert signed is not None
    assert recover_signer(*signed) == NODE


def test_openings_and_reveals_need_no_signature() -> None:
    assert check(reply("open")) is None
    assert check(reply("reveal")) is None


@pytest.mark.parametrize("stage", STAGES)
@pytest.mark.parametrize(
    ("change", "what"),
    [
        ({"node": OTHER}, OTHER),
        ({"task": 2}, "is for round 2 of task 2"),
        ({"round": 3}, "is for round 3 of task 1"),
        ({"context": OTHER_CONTEXT}, "context"),
    ],
)
def test_a_message_of_another_round_or_node_is_refused(
    stage: str, change: dict[str, object], what: str
) -> None:
    with pytest.raises(InvalidMessageError, match=what):
        check(reply(stage, **change))


@pytest.mark.parametrize("stage", STAGES)
def test_only_drawn_nodes_are_accepted(stage: str) -> None:
    drawn = {"proposers": (OTHER,)} if stage in ("train", "open") else {"voters": (OTHER,)}
    with pytest.raises(InvalidMessageError, match="not drawn"):
        check(reply(stage), VIEW.model_copy(update=drawn))


@pytest.mark.parametrize("scores_micronats", [(), (1,), (1, -1, 0)])
def test_a_reveal_has_one_score_for_each_proposal(scores_micronats: tuple[int, ...]) -> None:
    with pytest.raises(InvalidMessageError, match="2 proposals"):
        check(reply("reveal", scores_micronats=scores_micronats))


def test_seal_must_match_the_opening_and_the_parent() -> None:
    with pytest.raises(InvalidMessageError, match="seal"):
        check(reply("train", parent_digest=SALT))


@pytest.mark.parametrize("stage", ["train", "open"])
def test_unchanged_parent_is_rejected_as_a_proposal(stage: str) -> None:
    with pytest.raises(ProtocolError, check=lambda error: error.code == "wrong_parent"):
        check(reply(stage, adapter_digest=PARENT))


def test_a_reply_without_a_message_is_refused() -> None:
    with pytest.raises(InvalidMessageError, match="refusal"):
        check(RefusalReply(task=1, round=2, code="busy", reason="busy"))
