"""Tests for the description of a job."""

import pytest
from pydantic import ValidationError
from pydantic_core import to_jsonable_python

from contracts.digests import sha256_digest
from contracts.job import Job
from contracts.task.recipe import Recipe
from tests.support.local_policies import make_spec

PARENT, ADAPTER, PROPOSAL = (sha256_digest(bytes([number])) for number in range(3))
VOTE = Job(
    kind="evaluate",
    spec=make_spec(),
    parent_digest=PARENT,
    candidates={"accepted": ADAPTER, "all": Recipe(proposals=(PROPOSAL,))},
)


def test_the_server_gets_the_same_job_and_knows_its_files() -> None:
    received = Job.model_validate(to_jsonable_python(VOTE))
    assert received == VOTE
    assert received.input_digests == {PARENT, ADAPTER, PROPOSAL}
    assert received.evaluated_adapters == {"parent", "accepted", "all"}


@pytest.mark.parametrize(
    "wrong",
    [
        {"kind": "train"},
        {"candidates": {"parent": ADAPTER}},
        {"candidates": {"all": "../key"}},
        {"spec": "{}"},
        {"round_number": 0},
        {"purpose": "two words"},
    ],
)
def test_an_invalid_job_is_rejected(wrong: dict[str, object]) -> None:
    with pytest.raises(ValidationError):
        Job.model_validate(VOTE.model_dump() | wrong)
