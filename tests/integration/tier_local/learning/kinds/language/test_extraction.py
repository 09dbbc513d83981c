"""Completions that are JSON, from the file to the export."""

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import datasets
import pyarrow
import pyarrow.parquet
import pytest
import torch

import collegium
from contracts.adapter.manifest import Manifest
from contracts.validation.voter_metric import compute_voter_metric
from tests.integration.tier_local.learning.kinds.language.test_serving import TEXTS, train
from tests.integration.tier_local.learning.training.test_saved_adapter import save_base
from tests.support.kind_tasks import run as run_command
from tests.support.workers import ignore
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.evaluation import card
from tier_local.learning.evaluation.evaluator import Evaluator
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.language import generation
from tier_local.learning.training.learner import Learner
from tier_local.site import validation
from tier_local.site.votes import compute_probe_metric


def draft(folder: Path, rows: Any, **options: Any) -> collegium.Task:
    options = {"private": False, "one_row_per_person": True, "model_cache": folder / "cache"} | options
    collegium.draft(rows, save_base(folder / "base"), **options).save(folder / "task.toml")
    return collegium.Task.load(folder / "task.toml", folder / "cache")


def list_completions(task: collegium.Task, rows: Any, **options: Any) -> list[str]:
    return [record.messages[-1].content for record in task.check(rows, **options).records]


def build_rows(outputs: list[Any], column: str = "output") -> list[dict[str, Any]]:
    return [{"input": f"Note {at}", column: each} for at, each in enumerate(outputs)]


def build_chat(*responses: Any) -> dict[str, Any]:
    pairs = (
        ({"role": "user", "content": "Note"}, {"role": "assistant", "content": each}) for each in responses
    )
    return {"messages": [turn for pair in pairs for turn in pair]}


def test_a_draft_proposes_a_schema_that_the_check_enforces(tmp_path: Path) -> None:
    outputs = [{"mg": at, "drugs": [{"text": "x"}] * (at % 2)} for at in range(30)] + [{"mg": 1, "Smith": 1}]
    warnings: list[str] = []
    rows = [{"input": f"Note {at}", "output": each} for at, each in enumerate(outputs)]
    task = draft(tmp_path, rows, warn=warnings.append)
    assert "Smith" not in (tmp_path / "task.toml").read_text() + "".join(warnings)
    assert any("/required" in each for each in warnings)

    forms = [{"mg": 5.0, "drugs": []}, '{ "mg": 5, "drugs": [] }', "{'mg': 5, 'drugs': []}"]
    wrong = [{"mg": "Smith", "drugs": []}, "Smith"]
    rows = [{"input": f"Note {at}", "output": each} for at, each in enumerate(forms + wrong)]
    assert list_completions(task, rows) == ['{"drugs":[],"mg":5}'] * 3
    assert "Smith" not in str(task.check(rows))


@pytest.mark.parametrize("source", ["Parquet", "Dataset", "DataFrame"])
def test_a_key_that_a_table_gives_every_row_is_neither_published_nor_learnt(
    tmp_path: Path, source: str
) -> None:
    outputs = [[{"mg": at} | ({"drug": "x"} if at % 2 else {})] for at in range(24)] + [
        [{"mg": 1, "Smith": 1}]
    ]
    table = datasets.Dataset.from_list(build_rows(outputs))
    table.to_parquet(file := tmp_path / "rows.parquet")
    data = {"Parquet": file, "Dataset": table, "DataFrame": table.to_pandas()}[source]
    task = draft(tmp_path, data)
    assert "Smith" not in str(task)
    assert list(map(json.loads, list_completions(task, data))) == outputs

    item = {"required": ["drug"], "properties": {"drug": {"type": ["string", "null"]}}}
    task = task.update(data={"json_schema": {"items": item}})
    assert list_completions(task, data)[0] == '[{"drug":null,"mg":0}]'


def test_a_null_in_json_is_learnt_but_does_not_publish_its_key(tmp_path: Path) -> None:
    rows = build_rows([{"mg": at, "Smith": None if at else 1} for at in range(12)])
    warnings: list[str] = []
    task = draft(tmp_path, rows, warn=warnings.append)
    assert "Smith" not in str(task) + "".join(warnings)
    assert any("1 key" in each for each in warnings)
    assert list_completions(task, rows)[1] == '{"Smith":null,"mg":1}'


def test_a_map_is_an_object(tmp_path: Path) -> None:
    maps = pyarrow.array([[("a", at)] for at in range(12)], pyarrow.map_(pyarrow.string(), pyarrow.int64()))
    table = pyarrow.table({"input": list("abcdefghijkl"), "output": maps})
    pyarrow.parquet.write_table(table, file := tmp_path / "rows.parquet")
    assert list_completions(draft(tmp_path, file), file)[0] == '{"a":0}'


@pytest.mark.parametrize(
    "output", [["O", "B", "O"], [], {}, [{"role": "doctor", "text": "he"}], [{"text": "flu", "label": "DIS"}]]
)
def test_a_list_or_an_empty_value_is_learnt_whole(tmp_path: Path, output: Any) -> None:
    rows = [*build_rows([output] * 12), build_chat(output)]
    assert list(map(json.loads, list_completions(draft(tmp_path, rows), rows))) == [output] * 13


@pytest.mark.parametrize(("column", "output"), [("output", ["x"]), ("label", ["O", "B", "O"])])
def test_every_hospitals_lists_are_read_as_the_schema_says(tmp_path: Path, column: str, output: Any) -> None:
    task = draft(tmp_path, build_rows([output] * 12, column))
    for name in ("output", "label", "answer"):
        assert list_completions(task, build_rows([["a"]], name)) == ['["a"]']


def test_a_task_of_label_sets_reads_a_repeated_label_once(tmp_path: Path) -> None:
    task = draft(tmp_path, build_rows([["b", "a"]] * 12, "label"))
    assert list_completions(task, build_rows([["b", "a", "b"]], "label")) == ["a; b"]


def test_every_response_is_checked_and_made_canonical(tmp_path: Path) -> None:
    task = draft(tmp_path, build_rows([{"n": at} for at in range(12)]))
    parts = [{"type": "text", "text": '{ "n": 1.0 }'}]
    (record,) = task.check([build_chat("{", {"n": 2}), build_chat(parts, {"n": 2})]).records
    assert [each.content for each in record.messages[1::2]] == ['{"n":1}', '{"n":2}']


@pytest.mark.parametrize("null", [None, "null"])
def test_a_draft_keeps_completions_that_are_null(tmp_path: Path, null: str | None) -> None:
    rows = build_rows([null] * 10 + [{"n": at} for at in range(12)])
    task = draft(tmp_path, rows)
    assert task.spec.data.json_schema["type"] == ["null", "object"]
    assert list_completions(task, rows)[9:11] == ["null", '{"n":0}']


def test_a_draft_reports_unusable_rows_and_too_little_json(tmp_path: Path) -> None:
    warnings: list[str] = []
    outputs = [""] * 7 + ["none"] * 4 + [{"n": at} for at in range(16)]
    assert draft(tmp_path, build_rows(outputs), warn=warnings.append).spec.data.json_schema is None
    assert all(any(part in each for each in warnings) for part in ("7 record", "80%"))


def test_a_draft_reports_json_in_code_blocks(tmp_path: Path) -> None:
    warnings: list[str] = []
    draft(tmp_path, build_rows([f'```json\n{{"n": {at}}}\n```' for at in range(17)]), warn=warnings.append)
    assert any("17 completion" in each for each in warnings)


def test_an_entity_that_mentions_a_medium_is_no_attachment(tmp_path: Path) -> None:
    rows = [build_chat([{"type": "audiogram", "image_quality": at}]) for at in range(12)]
    attachments = [build_chat([{"type": each, "data": "AAAA"}]) for each in ("image", "output_audio")]
    assert len(list_completions(draft(tmp_path, rows), rows + attachments)) == len(rows)


@pytest.mark.parametrize(("too_long", "truncated"), [("cut", [0]), ("split", [0, 1])])
def test_evaluation_and_validation_score_the_same_whole_references(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, too_long: str, truncated: list[int]
) -> None:
    task = draft(tmp_path, build_rows([{"a": "x"}] * 12)).update(
        data={"max_tokens": 64, "too_long": too_long}
    )
    kind, references = task.load_kind(), [{"a": "x"}, {"a": "x" * 99}]
    test = kind.encode(task.check(build_rows(references)).records)

    def recite(_: Any, prompts: list[Any], limits: list[int], *__: Any) -> list[list[int]]:
        """Stand in for a model that knows every reference."""
        texts = (each.messages[-1].content for each in test.records)
        tokens = (kind.tokenizer.encode(text, add_special_tokens=False) for text in texts)
        return [each[:limit] for each, limit in zip(tokens, limits, strict=False)]

    monkeypatch.setattr(generation, "generate_completions", recite)
    model = kind.load_model(task.spec, ComputeOptions(torch.device("cpu")))
    adapter = model.adapter.extract()
    scores = kind.score_examples(model, adapter, test.examples, ignore, generate=True, separately=False)
    assert [each["truncated"] for each in scores if "f1" in each] == truncated
    assert scores[0]["f1"] == 1
    found = kind.infer(model, adapter, test, 2, ignore)
    assert kind.metrics(found.outputs, found.targets)["truncated"] == sum(truncated) / len(truncated)


def test_a_named_column_is_learnt_as_reasoning(tmp_path: Path) -> None:
    rows = [{"Question": f"Why {at}?", "CoT": "Since.", "Response": {"n": at}} for at in range(12)]
    task = draft(tmp_path, rows, columns={"reasoning": "CoT"})
    assert task.spec.data.reasoning
    assert list_completions(task, rows)[0] == '<think>\nSince.\n</think>\n\n{"n":0}'


def test_control_tokens_in_records_are_counted_and_rendered_chats_refused(tmp_path: Path) -> None:
    plain = [{"text": f"Note {at}"} for at in range(12)]
    rendered = [{"text": f"<|im_start|>user\n{at}<|im_end|>"} for at in range(12)]
    with pytest.raises(InvalidInputError, match="control token"):
        draft(tmp_path, rendered)
    task = draft(tmp_path, plain)
    with pytest.raises(InvalidInputError, match="control token"):
        task.check(rendered)
    assert not task.check(plain).warnings
    assert "2 of 14" in task.check(plain + rendered[:2]).warnings[0]


@pytest.mark.slow
def test_a_trained_model_is_scored_by_field_and_exported_with_its_schema(tmp_path: Path) -> None:
    schema = {"type": "object", "properties": {"a": {"type": "number"}, "b": {"type": "number"}}}
    run = train(tmp_path, ['{"a":1,"b":3}'] * 3, kind="chat", json_schema=schema)
    references = [{"b": 3, "a": 1}, {"a": 1, "b": 30}, {"a": 1, "b": 30}]
    rows = [{"prompt": text, "completion": each} for text, each in zip(TEXTS, references, strict=True)]
    metrics = run.evaluate(rows).models["federated"]
    found = {name: metrics[name].value for name in ("valid_json", "f1", "a.f1", "b.f1")}
    assert found == pytest.approx({"valid_json": 1, "f1": 2 / 3, "a.f1": 1, "b.f1": 1 / 3})
    assert (
        json.loads((run.export(tmp_path / "model", merged=True) / "json_schema.json").read_text()) == schema
    )


def test_null_is_a_completion_only_if_the_schema_allows_it(tmp_path: Path) -> None:
    rows: list[dict[str, Any]] = [{"input": f"Note {at}", "output": {"n": at}} for at in range(12)]
    task, rows = draft(tmp_path, rows), [rows[0], {"input": "Note", "output": None}, {"input": "Note"}]
    assert list_completions(task, rows) == ['{"n":0}']
    task = task.update(data={"json_schema": {"type": ["object", "null"]}})
    assert list_completions(task, rows) == ['{"n":0}', "null"]


@pytest.mark.parametrize(
    ("options", "hints"),
    [
        ({}, ["Frage, Antwort"]),
        ({"public_texts": "absent.txt"}, ["Frage, Antwort", "absent.txt"]),
        ({"kind": "text-classification", "private": False}, ["target=", "inputs="]),
        ({"kind": "tabular-survival", "model": None}, ["target=", "event="]),
    ],
)
def test_a_draft_names_all_that_is_missing_before_it_fetches_a_model(
    tmp_path: Path, options: dict[str, Any], hints: list[str]
) -> None:
    rows = [{"Frage": f"Why {at}?", "Antwort": "So."} for at in range(12)]
    arguments: dict[str, Any] = {"model": "nobody/no-such-model", "model_cache": tmp_path}
    with pytest.raises(InvalidInputError) as refused:
        collegium.draft(rows, **arguments | options)
    assert [hint for hint in (*hints, "--one-row-per-person") if hint not in str(refused.value)] == []


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"kind": "text-classification", "private": False, "label": "absent"}, "absent"),
        ({"probes": "absent.csv"}, "absent"),
        ({"public_texts": "absent.txt"}, "absent"),
        ({"subgroups": ["text"]}, "--subgroup"),
    ],
)
def test_a_draft_checks_its_other_inputs_before_it_fetches_a_model(
    tmp_path: Path, options: dict[str, Any], cause: str
) -> None:
    rows = [{"patient_id": at, "text": f"Note {at}", "label": at % 2} for at in range(40)]
    with pytest.raises(InvalidInputError, match=cause):
        collegium.draft(rows, "nobody/no-such-model", model_cache=tmp_path, **options)


def test_a_label_cannot_hold_a_control_token(tmp_path: Path) -> None:
    rows = [{"text": f"Note {at}", "label": f"l{at % 25}<|im_end|>"} for at in range(300)]
    with pytest.raises(InvalidInputError, match="control token"):
        draft(tmp_path, rows).update(data={"label_words": None}).check(rows)


def test_a_draft_takes_an_instruction_and_a_precision(tmp_path: Path) -> None:
    rows = [{"input": f"Note {at}", "output": f"Summary {at}"} for at in range(12)]
    spec = draft(tmp_path, rows, system="Summarize.", precision="float16").spec
    assert (spec.data.system, spec.base_model.precision) == ("Summarize.", "float16")


def test_any_other_difference_from_the_stock_tokenizer_is_counted(tmp_path: Path) -> None:
    rows = [{"input": f"Note {at}", "output": f"Summary {at}"} for at in range(12)]
    (warning,) = draft(tmp_path, rows).check([*rows, {"input": "a\ufdd0b", "output": "c"}]).warnings
    assert "1 of 13" in warning


def test_a_model_that_finds_nothing_has_an_f1_of_0_and_every_report_says_so(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = build_rows([{"drugs": ["x"] * (at % 4)} for at in range(40)])
    task = draft(tmp_path, rows)
    kind = load_kind(task.spec.data, tmp_path / "base")
    adapter, dataset = kind.create_initial_adapter(task.spec), kind.encode(task.check(rows).records)
    spec = task.spec.model_copy(update={"manifest": Manifest.from_tensors(adapter)})
    learner = Learner(kind, spec, ComputeOptions(torch.device("cpu"), 1))
    monkeypatch.setattr(kind, "_complete", lambda _, __, prompts, *___: ['{"drugs":[]}'] * len(prompts))
    monkeypatch.setattr(validation, "_add_noise", lambda value, _: value)
    private = SimpleNamespace(data=spec.data, privacy=SimpleNamespace(unit="record", vote_noise_multiplier=1))
    sums = validation.measure_privately(private, kind, learner, adapter, dataset, ignore)
    on_probes = compute_probe_metric(SimpleNamespace(kind=kind, learner=learner), adapter, dataset, ignore)
    # Always "x" twice finds 50 of the 60 facts, with 80 guesses.
    for found, trivial in ((compute_voter_metric(spec.data, [sums]), 0), (on_probes, 5 / 7)):
        assert (found.name, found.value, found.trivial) == ("f1", 0, pytest.approx(trivial, rel=1e-4))
        assert "no better" in str(found)
    result = Evaluator(spec, kind, dataset.records).evaluate({"federated": adapter}, num_generated=40)
    assert (result.metrics[0], result.models["federated"]["f1"].value) == ("f1", 0)
    assert result.trivial.metrics["f1"] == pytest.approx(5 / 7)
    assert result.trivial.verdicts == {"federated": "no better"}
    assert all("federated is no better" in each for each in (str(result), result.to_markdown()))
    assert "no better" in card.describe_comparison(result, "federated")
    assert all("no better" in each.get_supxlabel() for each in (result.plot(), result.plot_rounds()))


@pytest.mark.slow
def test_a_validation_and_its_report_have_each_field(tmp_path: Path) -> None:
    rows = [{"input": f"Note {at}", "output": {"Dose <mg>": at % 2}} for at in range(300)]
    draft(tmp_path, rows[:100])
    (tmp_path / "rows.jsonl").write_text("\n".join(map(json.dumps, rows)))
    options = ["--set=training.learning_rate=0.01", "--set=rounds=1", f"--model-cache={tmp_path / 'cache'}"]
    run_command(
        "simulate", tmp_path / "task.toml", tmp_path / "rows.jsonl", "--out", tmp_path / "run", *options
    )
    run = collegium.Run.load(tmp_path / "run", tmp_path / "cache")
    assert (run.spec.training.learning_rate, len(run.rounds)) == (0.01, 1)
    assert run.validation is not None
    assert {
        "valid_json",
        "truncated",
        "Dose <mg>.f1",
        "Dose <mg>.recall",
    } <= run.validation.overall.metrics.keys()
    assert "of Dose &lt;mg&gt;" in (tmp_path / "run/study-report.html").read_text()


@pytest.mark.slow
def test_a_private_validation_spends_nothing_on_single_fields(tmp_path: Path) -> None:
    rows = [{"input": f"Note {at}", "output": {"dose": at % 2}} for at in range(1200)]
    run = collegium.simulate(
        draft(tmp_path, rows, private=True, patients=5000, rounds=1), rows, out=tmp_path / "run"
    )
    assert run.validation is not None
    assert {"valid_json", "f1", "dose.f1"} & run.validation.overall.metrics.keys() == {"valid_json", "f1"}


def test_a_private_extraction_adapts_the_attention_of_every_block(tmp_path):
    rows = build_rows([{"dose": at % 2} for at in range(40)])
    task = draft(tmp_path, rows, private=None, patients=5000)
    first = task.build(tmp_path / "first")
    second = draft(tmp_path, rows, private=None, start_from=first.folder)
    for spec in (first.spec, second.spec):
        adapter = spec.adapter
        assert (adapter.target_modules, adapter.layers_to_transform) == (("q_proj", "v_proj"), "all")
        assert (adapter.freeze_a, spec.is_calibrated, spec.shares_noise) == (False, True, True)
        assert spec.aggregation.space == "factors"
    assert second.spec.training.learning_rate == first.spec.training.learning_rate
    # Every hospital can recompute its start.
    assert not task.has_outside_start


@pytest.mark.parametrize(
    ("distinct", "options", "is_deep"),
    [
        (40, {"patients": 2000}, True),
        (40, {}, False),
        (40, {"patients": 5000, "epsilon": 2}, False),
        (40, {"patients": 5000, "freeze_a": True}, False),
        (2, {"patients": 5000}, False),
    ],
)
def test_private_text_adapts_the_attention_if_it_has_the_patients(tmp_path, distinct, options, is_deep):
    rows = build_rows([f"Take {at % distinct} drops." for at in range(40)])
    spec = draft(tmp_path, rows, private=None, **options).spec
    assert (spec.adapter.layers_to_transform == "all", spec.adapter.freeze_a) == (is_deep, not is_deep)
    assert not spec.training.single_pass


def test_a_private_set_of_labels_is_trained_and_refused_like_an_extraction(tmp_path):
    rows = [{"text": f"Note {at}", "labels": ["gout", "asthma"][: at % 3]} for at in range(40)]
    columns = {"prompt": "text", "labels": "labels"}
    spec = draft(tmp_path, rows, private=None, columns=columns, patients=5000).spec
    assert (spec.data.multi_label, spec.is_calibrated, spec.adapter.layers_to_transform) == (
        True,
        True,
        "all",
    )
    with pytest.raises(InvalidInputError, match="2,000 patients"):
        draft(tmp_path / "few", rows, private=None, columns=columns)


def test_a_private_extraction_never_gets_only_the_last_layer(tmp_path):
    rows = build_rows([{"dose": at % 2} for at in range(40)])
    (texts := tmp_path / "public.txt").write_text("A public text.")
    with pytest.raises(InvalidInputError, match="learns to find nothing"):
        draft(tmp_path, rows, private=None, patients=5000, public_texts=texts)


@pytest.mark.parametrize(
    ("options", "needed"),
    [({}, "2,000"), ({"blocks": 1, "private": True}, "2,000"), ({"patients": 5000, "epsilon": 2}, "8,000")],
)
def test_too_few_patients_for_a_private_extraction_are_refused_before_the_download(tmp_path, options, needed):
    rows = build_rows([{"dose": at % 2} for at in range(40)])
    with pytest.raises(InvalidInputError, match=f"{needed} patients"):
        collegium.draft(
            rows, "nobody/no-such-model", one_row_per_person=True, model_cache=tmp_path, **options
        )
