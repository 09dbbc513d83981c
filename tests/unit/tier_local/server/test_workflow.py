"""Tests for the inner rounds on the network's server: weights, chaining, and sites that drop out."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import numpy as np
import pytest

from contracts.digests import ZERO_DIGEST, sha256_digest
from contracts.job import PARENT, Job
from contracts.task.data import get_strata
from tests.support.local_policies import MANIFEST, make_spec, make_tensors
from tier_local.common.errors import (
    InnerRoundError,
    InvalidInputError,
    JobFailedError,
    PolicyRefusalError,
    SiteRefusalError,
)
from tier_local.common.network import Roster
from tier_local.common.rules import Rule
from tier_local.learning.training.scoring import StratumSums
from tier_local.messages import Failure, LossSums, TrainingMetrics, VoteReply
from tier_local.server.outcome import Outcome
from tier_local.server.participants import OutgoingRequest
from tier_local.server.replies import ReplyReader
from tier_local.server.workflow import run_workflow

REFUSAL = PolicyRefusalError(Rule.HOURS, "it is 17:03")
SHIFTS = {"a": 0, "b": 3, "c": 9}


@dataclass
class Sites:
    """Three sites, each of which "trains" by adding its shift to every value."""

    folder: Path
    records: tuple[int, int, int] = (10, 10, 10)
    failures: Mapping[tuple[str, int], InnerRoundError | None] = field(default_factory=dict)
    """By site and inner round. None means no reply."""
    requests: list[OutgoingRequest] = field(default_factory=list)

    def send(self, delivery: OutgoingRequest) -> dict[str, Any]:
        self.requests.append(delivery)
        start, number = dict(delivery.adapters)[PARENT], delivery.request.inner_round.number
        replies = {}
        for site in delivery.sites:
            if (site, number) not in self.failures:
                records = self.records[list(SHIFTS).index(site)]
                reply = TrainingMetrics(
                    records=records, trained_tokens=7, first_loss_nats=number, last_loss_nats=number
                )
                adapter: Any = {name: tensor + SHIFTS[site] for name, tensor in start.items()}
                replies[site] = reply, adapter
            elif (error := self.failures[site, number]) is not None:
                replies[site] = Failure.from_error(error)
        return replies

    def train(
        self, min_sites: int = 3, deadline_unix_s: float = 1e11, **training: object
    ) -> tuple[Outcome, float]:
        """Run a job from an adapter of zeros; return the outcome and the value of the result."""
        job = Job(kind="train", spec=make_spec(**training), parent_digest=ZERO_DIGEST)
        roster = Roster(sites=tuple(SHIFTS), min_sites=min_sites, reply_deadline_unix_s=deadline_unix_s)
        result = self.folder / "result"
        outcome = run_workflow(
            job, roster, {ZERO_DIGEST: MANIFEST.encode(make_tensors(1, 0))}, self.send, result
        )
        (value,) = np.unique(MANIFEST.decode(result.read_bytes())["layer.a"])
        return outcome, float(value)


@pytest.mark.parametrize(
    ("records", "training", "expected"),
    [
        ((20, 20, 10), {}, 3),
        ((70, 20, 10), {"site_weights": "equal"}, 4),
        ((2**53, 20, 10), {}, 150 / 59),
        ((80, 10, 0), {}, 120 / 39),
        ((0, 0, 0), {}, 4),
    ],
    ids=["by examples", "equal", "capped", "one count withheld", "all counts withheld"],
)
def test_site_weights(
    tmp_path: Path, records: tuple[int, int, int], training: dict[str, Any], expected: float
) -> None:
    assert Sites(tmp_path, records).train(**training)[1] == pytest.approx(expected)


def test_each_inner_round_starts_from_the_previous_average(tmp_path: Path) -> None:
    sites = Sites(tmp_path)
    outcome, value = sites.train(inner_rounds=3)
    assert value == 12
    assert (outcome.records, outcome.trained_tokens) == (30, 63)
    assert outcome.losses_nats == {"first": 1, "last": 3}
    for delivery in sites.requests[1:]:
        sent = MANIFEST.encode(dict(delivery.adapters)[PARENT])
        assert delivery.request.inner_round.start_digest == sha256_digest(sent)


def test_site_that_drops_out_gets_no_further_work(tmp_path: Path) -> None:
    sites = Sites(tmp_path, failures={("c", 2): None})
    outcome, value = sites.train(min_sites=2, inner_rounds=3)
    assert value == 4 + 1.5 + 1.5
    assert list(sites.requests[-1].sites) == ["a", "b"]
    assert (outcome.sites, outcome.sites_left_out, outcome.records) == (("a", "b"), {"c": "no reply"}, 20)


def test_other_sites_dropping_out_does_not_expose_the_metrics_of_the_last(tmp_path: Path) -> None:
    outcome, _ = Sites(tmp_path, failures={("b", 1): REFUSAL, ("c", 2): None}).train(1, inner_rounds=2)
    assert outcome.sites_left_out == {"b": "failed", "c": "no reply"}
    assert (outcome.sites, outcome.records, outcome.trained_tokens) == (("a",), 0, 0)
    assert outcome.losses_nats == {"first": None, "last": None}


@pytest.mark.parametrize("inner_round", [1, 2])
def test_refusal_is_the_failure_reason_if_too_few_reply(tmp_path: Path, inner_round: int) -> None:
    with pytest.raises(SiteRefusalError) as caught:
        Sites(tmp_path, failures={("b", inner_round): REFUSAL}).train(inner_rounds=2)
    assert (caught.value.site, caught.value.rule) == ("b", Rule.HOURS)
    assert "17:03" not in str(caught.value)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("error", [InvalidInputError("line 3"), JobFailedError("no memory")])
def test_first_site_by_name_gives_the_failure_reason(tmp_path: Path, error: InnerRoundError) -> None:
    with pytest.raises(type(error), match=f"site a: {error}"):
        Sites(tmp_path, failures={("a", 1): error, ("b", 1): REFUSAL}).train()


@pytest.mark.parametrize(("deadline_unix_s", "is_reported"), [(1e11, True), (1.0, False)])
def test_site_that_disappears_early_is_reported_as_probably_out_of_memory(
    tmp_path: Path, deadline_unix_s: float, is_reported: bool
) -> None:
    with pytest.raises(JobFailedError, match=r"from b\b") as caught:
        Sites(tmp_path, failures={("b", 1): None}).train(deadline_unix_s=deadline_unix_s)
    assert ("out of memory" in str(caught.value)) == is_reported


def test_gradient_averaging_finishes_the_planned_steps_after_a_dropout(tmp_path: Path) -> None:
    sites = Sites(tmp_path, records=(8, 8, 80), failures={("c", 3): None})
    outcome, value = sites.train(2, gradient_averaging=True, steps=50, epochs=1, min_inner_steps=1)
    assert [delivery.request.inner_round.total for delivery in sites.requests] == [50] + [8] * 7
    # The clipped gradient is constant, so each step of Adam has the length of the learning rate.
    assert value == pytest.approx(-8 * 0.1, rel=1e-3)
    assert (outcome.sites, outcome.losses_nats) == (("a", "b"), {"first": 1.5, "last": 7.5})


def vote(folder: Path, records: tuple[int, ...], losses_nats: tuple[float, ...]) -> Outcome:
    """Run a vote in which each site claims a number of records and their mean loss."""
    job = Job(kind="evaluate", spec=make_spec(), parent_digest=ZERO_DIGEST)
    empty, reader, replies = (
        StratumSums.zeros(len(get_strata(job.spec.data))),
        ReplyReader(job, Mock(), folder),
        {},
    )
    for site, count, loss in zip(SHIFTS, records, losses_nats, strict=True):
        sums = replace(empty, pooled_loss_sum=count * loss, pooled_records=count)
        replies[site] = reader.read_vote(VoteReply(sums={PARENT: LossSums.from_stratum_sums(sums)}))
    roster = Roster(sites=tuple(SHIFTS), min_sites=3, reply_deadline_unix_s=1e11)
    inputs = {ZERO_DIGEST: MANIFEST.encode(make_tensors(1, 0))}
    return run_workflow(job, roster, inputs, Mock(return_value=replies), folder / "result")


@pytest.mark.parametrize(
    ("records", "expected"),
    [((20, 30, 40), 370 / 90), ((20, 20, 10**9), 352 / 79), ((0, 30, 10**9), 4.5), ((0, 500, 5), 65 / 30)],
)
def test_a_false_count_gets_at_most_half_of_a_vote(
    tmp_path: Path, records: tuple[int, ...], expected: float
) -> None:
    outcome = vote(tmp_path, records, (1, 1, 8))
    assert (outcome.losses_nats[PARENT], outcome.records) == (pytest.approx(expected), sum(records))


@pytest.mark.parametrize("loss_nats", [-1, 9, float("nan")])
def test_an_impossible_loss_is_rejected(tmp_path: Path, loss_nats: float) -> None:
    with pytest.raises(JobFailedError):
        vote(tmp_path, (20, 20, 20), (1, 1, loss_nats))
