"""An error that one record causes stays at the hospital. One that no record causes still ends the job."""

import copy
import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import collegium
from contracts.job import JobKind
from contracts.task.base_model import FolderSource
from deploy.demo import random_llama
from tests.support.kind_data import make_table
from tests.support.kind_tasks import DraftedTask, Site
from tests.support.local_policies import make_private, make_spec, policy_fields, with_privacy
from tests.support.local_world import draft
from tests.support.one_hospital import WORD, make_site, make_task, run_request
from tests.support.replies import decode_failure, decode_refusal_rule, decode_success
from tests.support.task_specs import changed
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.extras.kinds.tabular import TabularClassification
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.module import Classifier, ModuleKind, ModuleModel
from tier_local.learning.models import model_cache
from tier_local.learning.tasks.check import check_data
from tier_local.learning.training.error_boundary import ErrorBoundary
from tier_local.learning.training.label_offsets import compute_offsets
from tier_local.site.cache import SiteCache
from tier_local.site.policy.egress import read_rows
from tier_local.site.workers.settings import WorkerSettings

pytestmark = pytest.mark.usefixtures("no_memory_limit")
JOBS: tuple[JobKind, ...] = ("train", "evaluate", "statistics")
AGE = 123.0
"""The age of the patients on whose records the task fails."""


class Panic(BaseException):
    """Like the exception of a Rust library, such as `tokenizers`."""


@pytest.fixture(scope="module")
def private_task(tmp_path_factory: pytest.TempPathFactory) -> DraftedTask:
    folder = tmp_path_factory.mktemp("task")
    return DraftedTask(folder, "tabular-classification", make_table(100), ["--epsilon=8"])


@pytest.fixture(params=["private", "plain"])
def task(request: pytest.FixtureRequest, private_task: DraftedTask, tmp_path: Path) -> DraftedTask:
    task = copy.copy(private_task)
    if request.param == "plain":
        task.spec, task.file = changed(task.spec, privacy=None), tmp_path / "task.json"
        task.file.write_bytes(task.spec.canonical_bytes())
    return task


def join(folder: Path, task: DraftedTask) -> Site:
    """Return a hospital in which every third patient has the age `AGE`."""
    site = Site(folder / "hospital")
    site.join(
        task, rows=[row | {"age": AGE} if at % 3 == 0 else row for at, row in enumerate(make_table(200))]
    )
    return site


def select_jobs(task: DraftedTask, jobs: tuple[JobKind, ...] = JOBS) -> list[JobKind]:
    """Return the jobs that read a hospital's records, which a private task's votes never do."""
    return [each for each in jobs if each != "evaluate" or task.spec.votes_on_patients]


def read_log(site: Site) -> str:
    return "\n".join(site.hospital.read_log())


def fail(patch: pytest.MonkeyPatch, stage: str, error: type[BaseException], age: float | None = AGE) -> None:
    """Make a stage of the work raise for the examples with an age, or with None for all."""
    owner, name, find_ages = {
        "encoding": (ModuleKind, "encode_record", lambda record: [record.fields["age"]]),
        "model": (ModuleModel, "_forward", lambda batch: np.concatenate([each.inputs for each in batch])),
        "labels": (Classifier, "count_labels", lambda batch: np.concatenate([each.inputs for each in batch])),
        "bins": (TabularClassification, "assign_bins", lambda example: example.inputs),
    }[stage]
    original = getattr(owner, name)

    def raise_for_some(self: Any, argument: Any, *rest: Any) -> Any:
        if age is None or age in map(float, find_ages(argument)):
            raise error("a diagnosis")
        return original(self, argument, *rest)

    patch.setattr(owner, name, raise_for_some)


@pytest.mark.parametrize("error", [TypeError, MemoryError, Panic])
@pytest.mark.parametrize("stage", ["encoding", "model", "bins"])
def test_an_error_in_a_record_is_reported_only_locally(
    task: DraftedTask, stage: str, error: type[BaseException], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = join(tmp_path, task)
    fail(monkeypatch, stage, error)
    for kind in select_jobs(task, {"encoding": JOBS, "model": JOBS[:2], "bins": JOBS[2:]}[stage]):
        before = read_log(site).count(error.__name__)
        decode_success(site.request(task, kind))
        assert read_log(site).count(error.__name__) > before
    assert "a diagnosis" not in read_log(site)


def test_a_record_that_fails_only_the_second_time_fails_no_count(
    task: DraftedTask, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site, seen, assign = join(tmp_path, task), set(), TabularClassification.assign_bins

    def assign_once(self: Any, example: Any) -> Any:
        assert example not in seen
        seen.add(example)
        return assign(self, example)

    monkeypatch.setattr(TabularClassification, "assign_bins", assign_once)
    decode_success(site.request(task, "statistics"))
    assert seen


def test_a_label_that_cannot_be_counted_fails_no_job(
    task: DraftedTask, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site, kind = join(tmp_path, task), load_kind(task.spec.data, None)
    rows = [row | {"age": AGE} if at % 3 == 0 else row for at, row in enumerate(make_table(30))]
    examples = kind.encode(check_data(kind, rows).records).examples
    expected = compute_offsets(kind, [each for each in examples if AGE not in each.inputs])
    fail(monkeypatch, "labels", TypeError)
    np.testing.assert_array_equal(compute_offsets(kind, examples, boundary=ErrorBoundary()), expected)
    for job in select_jobs(task):
        decode_success(site.request(task, job))
    # With noise, the kind counts no labels.
    assert read_log(site).count("TypeError") == (0 if task.spec.privacy else 2)


@pytest.mark.parametrize(
    ("task", "kind"), [("private", "train"), ("plain", "train"), ("plain", "evaluate")], indirect=["task"]
)
def test_a_model_that_always_fails_ends_the_job_and_costs_no_budget(
    task: DraftedTask, kind: JobKind, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = join(tmp_path, task)
    fail(monkeypatch, "model", MemoryError, age=None)
    assert decode_refusal_rule(site.request(task, kind)) is Rule.MEMORY
    assert site.hospital.read_privacy_budget().total is None
    # With noise, the failure must come before the records.
    assert read_rows(site.home / "state")[-1].entry.depends_on_records == (task.spec.privacy is None)


@pytest.mark.parametrize("kind", JOBS[:2])
def test_a_site_refuses_more_tokens_than_the_model_has_positions(kind: JobKind, tmp_path: Path) -> None:
    """Dynamic RoPE would then carry one record's length over to the next."""
    spec, site = make_task(tmp_path, "builtin"), make_site(tmp_path, "builtin")
    parent = (tmp_path / "task" / "adapter.safetensors").read_bytes()
    fitting, too_long = (changed(spec, data=spec.data.model_dump() | {"max_tokens": n}) for n in (512, 513))
    decode_success(run_request(site, fitting, kind, parent))
    assert decode_failure(run_request(site, too_long, kind, parent)) is not None
    assert not read_rows(site.state_folder)[-1].entry.depends_on_records


def test_a_private_job_succeeds_even_if_every_record_fails(
    private_task: DraftedTask, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = Site(tmp_path / "hospital")
    site.join(private_task, rows=[row | {"age": AGE} for row in make_table(100)])
    fail(monkeypatch, "model", TypeError)
    for kind in select_jobs(private_task):
        decode_success(site.request(private_task, kind))


def test_a_refusal_between_passes_is_not_taken_for_a_records_error(
    private_task: DraftedTask, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site, refusals = join(tmp_path, private_task), [PolicyRefusalError(Rule.PAUSED, "paused")]

    def refuse_once(*_: object) -> None:
        if refusals:
            raise refusals.pop()

    monkeypatch.setattr("tier_local.site.model.ProgressReporter.__call__", refuse_once)
    assert decode_refusal_rule(site.request(private_task, "train")) is Rule.PAUSED


def test_a_record_that_lacked_memory_is_encoded_again(private_task: DraftedTask, tmp_path: Path) -> None:
    site, cache = join(tmp_path, private_task), SiteCache()
    settings = site.hospital.settings.site_file().model_copy(
        update={"progress_file": tmp_path / "progress", "idle_timeout_seconds": None}
    )
    with pytest.MonkeyPatch.context() as patch:
        fail(patch, "encoding", MemoryError)
        decode_success(run_request(settings, private_task.spec, "train", private_task.initial, cache=cache))
    decode_success(run_request(settings, private_task.spec, "train", private_task.initial, cache=cache))
    assert {len(each.dataset.examples) - len(each.records) for each in cache.records.files.values()} == {0}


@pytest.mark.parametrize(
    "trap", ["{{ '%c' % (55296 + messages | length) }}", "{{ 'x' * 3000000 * messages | length }}"]
)
def test_a_hostile_chat_template_does_not_show_that_a_record_exists(tmp_path: Path, trap: str) -> None:
    random_llama.write(tmp_path / "model")
    (tmp_path / "model/chat_template.jinja").write_text(
        f"{{% if messages[0].content == '{WORD}' %}}{trap}{{% endif %}}"
        "{{ messages | map(attribute='content') | join('\n') }}\n\n"
    )
    model_cache.add(FolderSource(kind="folder", name="random-llama"), tmp_path / "models", tmp_path / "model")
    data = {"kind": "choices", "labels": ["a", "b"], "max_tokens": 64}
    (tmp_path / "draft.json").write_text(json.dumps(with_privacy(draft(data=data))))
    spec = collegium.Task.load(tmp_path / "draft.json", tmp_path / "models").build(tmp_path / "task").spec
    site = make_site(tmp_path, spec.training.trainer)
    site.policy_file.write_text(json.dumps(policy_fields()))
    for file in site.data_folder.iterdir():
        texts = enumerate([WORD, f"{file.name} 1", f"{file.name} 2"])
        rows = (
            {"text": text, "label": "a", "patient": f"{len(file.name):016}{at:016}"} for at, text in texts
        )
        file.write_text("\n".join(map(json.dumps, rows)))
    parent = (tmp_path / "task/adapter.safetensors").read_bytes()
    assert decode_failure(run_request(site, spec, "train", parent)) is None
    assert (site.state_folder / "site.log").read_text().count("skipped 1 records") == 1


def test_sharded_workers_refuse_a_private_task() -> None:
    workers, spec = WorkerSettings(per_machine=2, strategy="fsdp"), make_spec()
    workers.check_task(spec, is_training=True)
    for is_training in (True, False):
        with pytest.raises(PolicyRefusalError) as refused:
            workers.check_task(make_private(spec), is_training=is_training)
        assert refused.value.rule is Rule.WORKERS
