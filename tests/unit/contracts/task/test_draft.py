"""A draft is a short form of a spec: it loses nothing, and its derived settings follow its edits."""

import json
import tomllib
from typing import Any

import pytest

from contracts.errors import InvalidTaskSpecError, ProtocolError
from contracts.protocol.terms import InvalidTermsError, parse_term_assignments
from contracts.task.draft import Draft
from contracts.task.privacy import DifferentialPrivacy

CHAT = Draft.parse(
    {
        "name": "notes",
        "model": f"maker/model@{'a' * 40}",
        "hospital_size": 400,
        "initial_adapter_digest": "0x" + "1" * 64,
        "data": {"kind": "chat", "max_tokens": 512, "system": 'Be "brief".\n\x7f'},
        "training": {"learning_rate": 2e-4},
    }
)
PRIVATE = CHAT.update({"privacy": {"epsilon": 8, "unit": "patient"}})
CLIPPED = CHAT.update({"aggregation": {"rule": "norm_clipped_mean", "max_norm": 0.9}})


def test_recommended_settings_follow_the_hospitals_size() -> None:
    def describe(size: int) -> tuple[int | None, ...]:
        spec = CHAT.update({"hospital_size": size}).to_spec()
        training = spec.training
        return training.batch_size, training.steps, training.inner_rounds, spec.data.max_vote_examples

    assert list(map(describe, (20, 400, 50_000))) == [(10, 10, 1, 64), (10, 80, 4, 64), (16, 1000, 10, 256)]


@pytest.mark.parametrize("tokens", [64, 512, 8192])
def test_no_task_limits_micro_batches(tokens: int) -> None:
    specs = (each.update({"data": {"max_tokens": tokens}}).to_spec() for each in (CHAT, PRIVATE))
    assert [each.training.micro_batch_size for each in specs] == [None, None]


def test_a_schema_keeps_its_nulls() -> None:
    schema = {"properties": {"a": {"enum": [1, None]}, "b": {"const": None}}}
    text = CHAT.update({"data": {"json_schema": schema}}).to_toml()
    assert Draft.parse(tomllib.loads(text)).to_spec().data.json_schema == schema


@pytest.mark.parametrize("draft", [CHAT, PRIVATE, CLIPPED, CHAT.update({"min_improvement": 0.0014})])
def test_neither_a_file_nor_a_spec_loses_a_setting(draft: Draft) -> None:
    spec = draft.to_spec()
    for same in (draft.shorten(), Draft.parse(json.loads(spec.canonical_bytes()))):
        text = same.to_toml()
        assert Draft.parse(tomllib.loads(text)).to_spec().digest == spec.digest
        assert "micronats" not in text
        assert "millionths" not in text


@pytest.mark.parametrize("change", [{"rounds": 8}, {"terms": {"rounds": 8}}])
def test_one_number_of_rounds_sets_terms_schedule_and_budget(change: dict[str, Any]) -> None:
    spec = (draft := PRIVATE.update({"rounds": 2}).update(change)).to_spec()
    assert (draft.to_terms(spec).rounds, spec.training.schedule.rounds, spec.max_rounds) == (8, 8, 8)
    with pytest.raises(ProtocolError, match="budget"):
        spec.build_terms(rounds=9)


def test_a_specs_default_terms_play_its_whole_schedule() -> None:
    assert CHAT.update({"rounds": 8}).to_spec().build_terms().rounds == 8


def test_decimals_become_the_specs_integers() -> None:
    spec = CLIPPED.update({"tolerance": 0.035}).to_spec()
    assert (spec.tolerance_micronats, spec.aggregation.max_norm_millionths) == (35_000, 900_000)


def test_an_outer_optimiser_is_refused_by_name() -> None:
    with pytest.raises(InvalidTaskSpecError, match="outer_optimiser"):
        CHAT.update(
            {"outer_optimiser": {"name": "nesterov", "momentum": 0.9, "learning_rate": 0.7}}
        ).to_spec()


@pytest.mark.parametrize("term", ["tolerance=0.5", "tolerance=5e-1", "tolerance_micronats=500000"])
def test_the_tolerance_term_is_a_decimal_and_leaves_the_spec_alone(term: str) -> None:
    draft = CHAT.update({"terms": {"tolerance": 1}}).update({"terms": parse_term_assignments([term])})
    assert draft.terms == {"tolerance": 0.5}
    assert draft.to_spec() == CHAT.to_spec()
    assert draft.to_terms(draft.to_spec()).tolerance_micronats == 500_000


@pytest.mark.parametrize(
    "terms", ["tolerance=500000", "tolerance=nan", "tolerance=1 tolerance_micronats=1", "voters=3.5"]
)
def test_an_invalid_term_is_named(terms: str) -> None:
    with pytest.raises(InvalidTermsError, match=terms.partition("=")[0]):
        CHAT.to_spec().build_terms(**parse_term_assignments(terms.split()))


@pytest.mark.parametrize(
    "change",
    [
        {"adapter": {"method": "dora"}},
        {"adapter": {"method": "ia3"}},
        {"aggregation": {"rule": "coordinate_median"}},
        {"training": {"gradient_averaging": True}},
        {"training": {"steps": 2, "epochs": False}},
        {"training": {"schedule": {"shape": "constant"}}},
    ],
)
def test_recommendations_give_way_to_an_edit(change: dict[str, Any]) -> None:
    assert CHAT.update(change).to_spec().digest != CHAT.to_spec().digest


@pytest.mark.parametrize("mix", [{"a": 0.9, "b": 0.1}, "equal", None])
def test_a_classifier_learns_the_hospitals_mix_unless_the_author_states_one(mix: object) -> None:
    data = {"kind": "choices", "labels": ["a", "b"], "expected_shares": {"a": 0.5, "b": 0.5}}
    draft = PRIVATE.update({"data": data | {"stratum_weights": mix}})
    spec = draft.add_noise(
        lambda privacy: privacy.model_copy(update={"label_noise_multiplier": 4.0})
    ).to_spec()
    assert (spec.data.stratum_weights, spec.training.start_at_label_counts) == (mix or "examples", not mix)
    assert (spec.privacy.label_noise_multiplier, spec.sends_noisy_size) == (4, True)


def test_noise_that_the_author_fixed_pays_for_no_count_and_no_vote() -> None:
    noise = {"noise_multiplier": 1.5, "vote_noise_multiplier": 1, "statistics_noise_multiplier": 5}
    spec = PRIVATE.update({"privacy": noise, "data": {"kind": "choices", "labels": ["a", "b"]}}).to_spec()
    assert not any([spec.sends_noisy_size, spec.training.start_at_label_counts, spec.has_scores])


@pytest.mark.parametrize(("size", "epsilon", "votes"), [(400, 8, True), (150, 8, False), (400, 1, False)])
def test_votes_are_paid_for_only_where_they_can_tell(size: int, epsilon: float, votes: bool) -> None:
    draft = PRIVATE.update({"hospital_size": size, "rounds": 5, "privacy": {"epsilon": epsilon}})
    spec = draft.to_spec()
    assert (spec.has_noisy_votes, spec.privacy.max_votes, draft.notice is None) == (votes, 12 * votes, votes)


def test_a_language_model_with_labels_gets_a_classifiers_tolerance() -> None:
    chat = CHAT.update({"hospital_size": 600})
    choices = chat.update({"data": {"kind": "choices", "prompt": "{text}", "labels": ["yes", "no"]}})
    tolerances = [each.to_terms(each.to_spec()).tolerance_micronats for each in (chat, choices)]
    assert tolerances == [50_000, 100_000]


def test_missing_noise_is_computed_once() -> None:
    def calibrate(privacy: DifferentialPrivacy) -> DifferentialPrivacy:
        return privacy.model_copy(update={"noise_multiplier": 1.0, "vote_noise_multiplier": 2.0})

    draft = PRIVATE.update({"privacy": {"noise_multiplier": 7}})
    spec = draft.add_noise(calibrate).add_noise(calibrate).to_spec()
    assert (spec.privacy.noise_multiplier, spec.privacy.vote_noise_multiplier) == (7, 2)


@pytest.mark.parametrize(
    ("change", "key"),
    [
        ({"round": 3}, "round"),
        ({"rounds": 0}, "rounds"),
        ({"rounds": 3, "training": {"schedule": {"rounds": 4}}}, "schedule.rounds"),
        ({"tolerance": "0.1"}, "tolerance"),
        ({"tolerance_micronats": 0.1}, "tolerance"),
        ({"model": "maker/model"}, "model"),
        ({"base_model": {"source": {"kind": "none"}}}, "base_model.source"),
        ({"training": {"learning_rate": 0.1, "batch_size": 0}}, "batch_size"),
        ({"training": 1}, "training"),
        ({"adapter": "lora"}, "adapter"),
        ({"adapter": {"layers_to_transform": [-1]}}, "layers_to_transform.*equal to 0"),
        ({"data": []}, "data"),
        ({"privacy": 8}, "privacy"),
    ],
)
def test_an_invalid_key_is_named(change: dict[str, Any], key: str) -> None:
    with pytest.raises(ProtocolError, match=key):
        Draft.parse(CHAT.settings | change).to_spec()


def test_early_stopping_is_a_term_in_nats_and_off_with_noise_or_a_held_rate() -> None:
    own = CHAT.update({"min_improvement": 0.0014, "training": {"schedule": {"shape": "cosine"}}})
    changed = own.update({"terms": {"early_stopping_rounds": 3, "min_improvement": 0.02}})
    terms = [each.to_terms(each.to_spec()) for each in (own, changed, PRIVATE, CHAT)]
    rules = [(each.early_stopping_rounds, each.min_improvement_micronats) for each in terms]
    assert rules == [(2, 1_400), (3, 20_000), (0, 5_000), (0, 5_000)]


@pytest.mark.parametrize(
    ("training", "single_pass", "epochs"),
    [
        ({"batch_size": 8}, True, 0.25),
        ({"learning_rate": 0.01}, False, 1),
        ({"learning_rate": 0.01, "single_pass": True}, True, 0.25),
        ({"single_pass": False}, False, 1),
        ({"schedule": {"shape": "constant"}}, True, 0.25),
    ],
)
def test_an_authors_own_rate_ends_a_single_pass(training, single_pass, epochs):
    settings = {"name": "notes", "model": "folder:base", "rounds": 4, "hospital_size": 4000}
    settings |= {
        "data": {"kind": "chat", "max_tokens": 64},
        "training": {"learning_rate": 0.001, "single_pass": True},
    }
    found = Draft.parse(settings).shorten().update({"training": training}).to_spec().training
    assert (found.single_pass, found.epochs, found.schedule.rounds) == (single_pass, epochs, 4)
