"""Tests for the messages of an inner job."""

from contextlib import nullcontext

import numpy as np
import pytest
from nvflare.fuel.utils import fobs

from collegium.common.cli.exit_codes import ExitCode
from contracts.digests import ZERO_DIGEST
from contracts.protocol.messages import MAX_PROPOSERS
from tests.support.replies import decode_failure
from tier_local.common.errors import InvalidInputError, JobFailedError, PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.learning.training.scoring import StratumSums
from tier_local.messages import (
    Failure,
    FileReference,
    LossSums,
    UpdateReply,
    VoteReply,
    decode_reply,
    decode_request,
    encode_failure,
    encode_reply,
)

UPDATE = {"type": "update", "adapter": {"owner_cell": "site-1.job", "reference": "R1"}}
SUMS = StratumSums(np.array([1.5, np.inf, np.nan]), np.array([2, 0, 1]), 7.5, 5)


def test_reply_round_trips() -> None:
    file = FileReference(owner_cell="site-1.job", reference="R1")
    update = UpdateReply(adapter=file, records=3, first_loss_nats=0.1)
    refusal = Failure.from_error(PolicyRefusalError(Rule.HOURS, ""))
    vote = VoteReply(sums={"all": LossSums.from_stratum_sums(SUMS)})
    *others, back = (
        decode_reply(fobs.loads(fobs.dumps(encode_reply(each)))) for each in (update, refusal, vote)
    )
    assert others == [update, refusal]
    sums = back.sums["all"].to_stratum_sums(strata=3)
    np.testing.assert_array_equal(sums.loss_sums, SUMS.loss_sums)
    np.testing.assert_array_equal(sums.record_counts, SUMS.record_counts)
    assert (sums.pooled_loss_sum, sums.pooled_records) == (7.5, 5)


def test_sums_of_other_strata_are_refused() -> None:
    with pytest.raises(JobFailedError, match="2 strata"):
        LossSums.from_stratum_sums(SUMS).to_stratum_sums(strata=2)


@pytest.mark.parametrize(
    "wrong",
    [
        {},
        {"reply": None},
        {"failure": 1},
        {"failure": {}},
        {"failure": {"exit_code": 99, "message": "x"}},
        {"failure": {"exit_code": 1, "message": "x", "rule": "none that is known"}},
        {"reply": UPDATE | {"records": -1}},
        {"reply": UPDATE | {"records": 2**80}},
        {"reply": UPDATE | {"records": 1.5}},
        {"reply": UPDATE | {"adapter": "R1"}},
        {
            "reply": {
                "type": "vote",
                "sums": {"all": {"loss_sums_nats": ["x"], "records": [1], "correct": [1]}},
            }
        },
        {"reply": UPDATE | {"more": 1}},
    ],
)
def test_malformed_reply_is_rejected(wrong: dict[str, object]) -> None:
    assert isinstance(decode_reply({"reply": UPDATE}), UpdateReply)
    assert "malformed" in decode_reply(wrong).message


def test_adapters_per_evaluation_are_limited_to_what_a_round_needs() -> None:
    """Each adapter costs the hospital disk space and time."""
    file = FileReference(owner_cell="server.job", reference="R1")
    task = {"kind": "evaluate", "spec": "{}", "parent_digest": ZERO_DIGEST, "round_number": 1}
    for adapters, is_accepted in ((MAX_PROPOSERS + 1, True), (MAX_PROPOSERS + 2, False)):
        offered = {str(number): file.model_dump() for number in range(adapters)}
        with nullcontext() if is_accepted else pytest.raises(InvalidInputError):
            decode_request({"request": {"type": "evaluate", "job": task, "adapters": offered}})


def test_error_round_trips() -> None:
    assert decode_failure(encode_failure(InvalidInputError("line 3"))) == (ExitCode.BAD_INPUT, "line 3")
