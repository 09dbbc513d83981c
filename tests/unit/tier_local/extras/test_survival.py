"""The survival kind agrees with lifelines, and its drafts keep to the rule of ten patients."""

import math
from datetime import timedelta
from typing import Any

import numpy as np
import pandas as pd
import pytest
import torch
from lifelines import CoxPHFitter, PiecewiseExponentialFitter
from lifelines.utils import concordance_index

import collegium
from tests.support.kind_data import Rows, make_follow_up
from tier_local.common.errors import InvalidInputError
from tier_local.learning.kinds.metrics import compute_concordance_index
from tier_local.learning.tasks.check import check_data

ROWS = make_follow_up(600)


def draft(rows: Rows = ROWS, **options: Any) -> collegium.Task:
    return collegium.draft(rows, kind="tabular-survival", private=False, options=options, warn=len)


@pytest.mark.parametrize("distinct", [2, 7, 10_000])
def test_the_c_index_matches_lifelines_with_and_without_ties(distinct: int) -> None:
    random = np.random.default_rng(distinct)
    (risks, durations), events = random.integers(distinct, size=(2, 300)), random.random(300) < 0.4
    found = compute_concordance_index(*map(torch.tensor, (risks, durations, events)))
    assert found == pytest.approx(concordance_index(durations, -risks, events))


def test_the_c_index_is_undefined_without_an_event() -> None:
    values = torch.arange(3.0)
    assert math.isnan(compute_concordance_index(values, values, values < 0))


def test_the_likelihood_has_its_maximum_at_the_coefficient_of_a_cox_model() -> None:
    kind = draft().load_kind()
    inputs, targets = map(torch.tensor, zip(*map(kind.parse, ROWS), strict=True))
    model = kind.build_model()
    optimizer = torch.optim.LBFGS(model.parameters(), max_iter=100, line_search_fn="strong_wolfe")

    def compute_loss() -> torch.Tensor:
        optimizer.zero_grad()
        (loss := kind.nll(model(inputs), targets).mean()).backward()
        return loss.detach()

    optimizer.step(compute_loss)
    model.requires_grad_(False)
    table = pd.DataFrame(np.hstack([inputs, targets]), columns=["score", "sex", "duration", "event"])
    cox = CoxPHFitter().fit(table, "duration", "event")
    low, high = model(torch.tensor([[0.0, 0.0], [1.0, 0.0]]))
    assert (high - low).numpy() == pytest.approx(cox.params_["score"], abs=0.02)
    expected = {"c_index": cox.concordance_index_, "oe_ratio": 1}
    assert kind.metrics(model(inputs), targets) == pytest.approx(expected, abs=0.002)


def test_the_untrained_model_has_the_samples_curve() -> None:
    times = [100.25, 400.25, 1500.25]
    kind, table = draft(times=times).load_kind(), pd.DataFrame(ROWS)
    fitted = PiecewiseExponentialFitter(times[:-1]).fit(table.duration.clip(0.01), table.event)
    risk, *curve = kind.decode(kind.build_model()(torch.zeros(1, 2))[0], None).values()
    assert curve == pytest.approx(list(fitted.survival_function_at_times(times)), abs=0.01)
    assert risk == 1 - curve[-1]


@pytest.mark.parametrize(
    ("duration", "event", "probability"),
    [
        (0, 0, 1),
        (0, 1, 1 - math.exp(-3)),
        (0.1, "yes", 1 - math.exp(-3)),
        (0.2, True, math.exp(-3) - math.exp(-5)),
        (0.2, "0.0", math.exp(-4)),
        (0.4, 1, math.exp(-5)),
    ],
)
def test_a_vote_scores_the_probability_of_an_outcome(duration: float, event: Any, probability: float) -> None:
    kind = draft(times=[0.1, 0.3], initial_hazards=[30, 10]).load_kind()
    inputs, target = kind.parse(ROWS[0] | {"duration": duration, "event": event})
    loss = kind.vote_loss(kind.build_model()(torch.tensor([inputs])), torch.tensor([target]))
    assert loss.item() == pytest.approx(-math.log(probability), abs=1e-5)


def test_a_record_without_a_clear_outcome_is_rejected() -> None:
    changes = [{"duration": -1}, {"duration": None}, {"event": None}, {"duration": "long"}]
    rows = [row | change for row, change in zip(ROWS, changes, strict=False)] + ROWS[4:]
    assert len(check_data(draft().load_kind(), rows, {}).records) == len(ROWS) - 4


@pytest.mark.parametrize(("target", "event"), [("target", "event"), ("time", "died")])
def test_a_site_maps_its_outcomes_by_role_or_by_the_tasks_names(target: str, event: str) -> None:
    sample = pd.DataFrame(ROWS).rename(columns={"duration": "time", "event": "died"})
    kind = collegium.draft(sample, kind="tabular-survival", event="died", private=False, warn=len).load_kind()
    own = sample.rename(columns={"time": "tage", "died": "tod"})
    mapped = check_data(kind, own, {target: "tage", event: "tod"})
    assert mapped.records == check_data(kind, sample, {}).records


def test_a_sites_file_with_other_codes_for_the_event_is_refused_whole() -> None:
    with pytest.raises(InvalidInputError, match="recode"):
        check_data(draft().load_kind(), [row | {"event": row["event"] + 1} for row in ROWS], {})


def test_a_draft_shows_nothing_of_the_longest_follow_up() -> None:
    one, other = (draft([ROWS[0] | {"duration": days, "event": 1}, *ROWS[1:]]) for days in (5000, 90_000))
    assert one.copied_values == other.copied_values
    assert one.spec.data.columns == ("score", "sex", "event", "duration")


@pytest.mark.parametrize(
    ("rows", "options", "remedy"),
    [
        ([row | {"event": row["event"] + 1} for row in ROWS], {}, "recode"),
        ([ROWS[0] | {"event": 2}, *ROWS[1:]], {"times": [100], "initial_hazards": [0.001]}, "recode"),
        ([row | {"duration": timedelta(row["duration"])} for row in ROWS], {}, "duration: not a number"),
        ([row | {"event": int(at < 9)} for at, row in enumerate(ROWS)], {}, "initial_hazards"),
        ([{name: row[name] for name in row if name != "event"} for row in ROWS], {}, "event=NAME"),
        (ROWS, {"times": [100, 101]}, "initial_hazards"),
        (ROWS, {"times": [100, 50]}, "times"),
        (ROWS, {"times": [100], "initial_hazards": [1, 2]}, "initial_hazards"),
    ],
)
def test_a_draft_refuses_what_it_cannot_estimate(rows: Rows, options: dict[str, Any], remedy: str) -> None:
    with pytest.raises(InvalidInputError, match=remedy):
        draft(rows, **options)
