"""Risk metrics against scikit-learn and statsmodels."""

import numpy as np
import pytest
from scipy.special import expit
from sklearn import metrics as reference
from sklearn.calibration import calibration_curve
from statsmodels.discrete.discrete_model import Logit
from statsmodels.stats.proportion import proportion_confint

from contracts.validation.risks import Recalibration, RiskTable


def draw(count, seed=0, intercept=0.0, slope=1.0):
    random = np.random.default_rng(seed)
    log_odds = random.normal(-2.5, 1.3, count)
    return log_odds, random.random(count) < expit(intercept + slope * log_odds)


@pytest.mark.parametrize("decimals", [0, 9], ids=["ties", "distinct"])
def test_metrics_of_single_records_equal_the_references(decimals):
    log_odds, events = draw(2000, intercept=-0.5, slope=0.7)
    risks = expit(log_odds := log_odds.round(decimals))
    found = RiskTable.from_records(log_odds, events).compute_metrics()
    fit = Logit(events, np.column_stack([np.ones(2000), log_odds])).fit(disp=False, cov_type="HC0")
    assert {name: each.value for name, each in found.items()} == pytest.approx(
        {
            "auroc": reference.roc_auc_score(events, risks),
            "auprc": reference.average_precision_score(events, risks),
            "brier": reference.brier_score_loss(events, risks),
            "oe_ratio": events.sum() / risks.sum(),
            "calibration_slope": fit.params[1],
            "prevalence": events.mean(),
            "mean_risk": risks.mean(),
        }
    )
    slope, prevalence = found["calibration_slope"], found["prevalence"]
    assert (slope.low, slope.high) == pytest.approx(fit.conf_int()[1])
    wilson = proportion_confint(events.sum(), 2000, method="wilson")
    assert (prevalence.low, prevalence.high) == pytest.approx(wilson)


def test_accuracy_and_loss_equal_the_references():
    table = RiskTable.from_records(*(drawn := draw(2000)))
    risks, events = expit(drawn[0]), drawn[1]
    assert table.compute_accuracy().value == pytest.approx(reference.accuracy_score(events, risks > 0.5))
    assert table.compute_loss().value == pytest.approx(reference.log_loss(events, risks))


def test_curves_equal_the_references():
    log_odds, events = draw(2000)
    risks, curves = expit(log_odds), RiskTable.from_records(log_odds, events).compute_curves()
    observed, predicted = calibration_curve(events, risks, n_bins=10, strategy="quantile")
    assert [each.observed.value for each in curves.calibration] == pytest.approx(observed)
    assert [each.predicted for each in curves.calibration] == pytest.approx(predicted)
    exact = set(zip(*reference.roc_curve(events, risks, drop_intermediate=False)[:2], strict=True))
    assert (
        {(0, 0), (1, 1)}
        < {(each.false_positive_rate, each.true_positive_rate) for each in curves.roc}
        < exact
    )
    (benefit,) = (each for each in curves.net_benefit if each.threshold == 0.2)
    (_, false), (_, true) = reference.confusion_matrix(events, risks >= 0.2, normalize="all")
    assert benefit.model.value == pytest.approx(true - false / 4)
    assert benefit.treat_all == pytest.approx(events.mean() - (1 - events.mean()) / 4)


def test_intervals_cover_the_true_values_19_times_in_20():
    truth = RiskTable.from_records(*draw(300_000)).compute_metrics()
    samples = [RiskTable.from_records(*draw(800, seed)).compute_metrics() for seed in range(1, 301)]
    for name, true in truth.items():
        assert 0.91 < np.mean([each[name].low < true.value < each[name].high for each in samples]) < 0.985, (
            name
        )


@pytest.mark.parametrize(("scale", "auroc"), [(0, 0.5), (3, 1.0), (-3, 0.0)])
def test_constant_or_separating_risks_have_no_slope(scale, auroc):
    events = np.arange(40) < 10
    found = RiskTable.from_records(scale * events - 1, events).compute_metrics()
    assert found["auroc"].value == auroc
    assert "calibration_slope" not in found
    assert scale == 0 or found["auroc"].high - found["auroc"].low > 0.1


@pytest.mark.parametrize(("intercept", "slope"), [(-2, 1), (1, 1), (-1, 0.4), (5, 3)])
def test_recalibration_corrects_new_patients_risks(intercept, slope):
    fitted = RiskTable.from_records(*draw(20_000, 1, intercept, slope)).fit_recalibration()
    found = RiskTable.from_records(*draw(50_000, 2, intercept, slope)).recalibrate(fitted).compute_metrics()
    assert [found[name].value for name in ("oe_ratio", "calibration_slope")] == pytest.approx(
        [1, 1], abs=0.12
    )


def test_a_small_validation_part_rarely_changes_a_calibrated_model():
    fits = [RiskTable.from_records(*draw(250, seed)).fit_recalibration() for seed in range(200)]
    assert fits.count(Recalibration()) > 170
