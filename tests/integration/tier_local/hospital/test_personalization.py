"""A hospital's own models: what they gain, which patients they use, and that they stay at the hospital."""

import io
import math
import pickle
import shutil
import subprocess
import zipfile
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import collegium
from collegium.common.cli.output import CommandError
from collegium.common.machine.api import jobs
from collegium.common.machine.api.store import ApiStore
from collegium.common.machine.api.tokens import Scope
from contracts.digests import file_digest, sha256_digest
from contracts.task.label_shares import LABEL_SHARES
from deploy.demo import random_llama
from tests.support import kind_data
from tests.support.exports import run_onnx
from tests.support.kind_data import Rows, make_table, write_rows
from tests.support.kind_tasks import DraftedTask, Site
from tests.support.node_settings import set_settings
from tests.support.operator_api import authorize, open_client
from tests.support.replies import decode_refusal_rule, decode_success
from tests.support.task_specs import build_final_model, changed
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.hospital import own_models
from tier_local.hospital.api import API
from tier_local.hospital.datasets import Registration
from tier_local.hospital.decisions import approve_task, refuse_task
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.own_models import find_results, read_comparison
from tier_local.hospital.pause import pause_site
from tier_local.hospital.personalization import _is_better
from tier_local.hospital.registration import check_dataset
from tier_local.hospital.withdrawal import withdraw
from tier_local.learning.data.records import RECORD_FILES, count_lines
from tier_local.learning.evaluation.results import LOSS, Interval
from tier_local.messages import is_failure
from tier_local.nvflare.runners.sandbox_profiles import build_site_profile
from tier_local.site.final_models import FINAL_MODELS_FOLDER
from tier_local.site.policy.approval import MAX_OFFERED_TASKS, build_grant, store_offered_task
from tier_local.site.policy.egress import LOG_FILE

pytestmark = pytest.mark.usefixtures("no_memory_limit")
KIND, ROWS = "tabular-classification", make_table(300, prevalence=0.2)


@pytest.fixture(scope="module")
def task(tmp_path_factory: pytest.TempPathFactory) -> DraftedTask:
    return DraftedTask(tmp_path_factory.mktemp("task"), KIND, make_table(200))


@pytest.fixture(autouse=True)
def few_resamples(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tier_local.learning.evaluation.intervals.RESAMPLES", 30)


@pytest.fixture
def site(task: DraftedTask, tmp_path: Path) -> Site:
    (site := Site(tmp_path / "site")).join(task, rows=ROWS)
    return site


def personalize(site: Site, task: DraftedTask, progress: Callable[[str], Any] = len) -> collegium.Evaluation:
    """The shared model is the untrained one."""
    return own_models.personalize(
        site.hospital, task.spec, task.initial, task.spec.initial_adapter_digest, 1, progress
    )


def flip(rows: Rows) -> Rows:
    return [row | {"label": "no" if row["label"] == "yes" else "yes"} for row in rows]


def test_fine_tuning_repairs_the_shared_model_for_an_unusual_hospital(tmp_path: Path) -> None:
    sites = {"a": make_table(300, 1), "b": make_table(300, 2), "odd": flip(make_table(300, 3))}
    rows = [row | {"site": name} for name, own in sites.items() for row in own]
    drafted = collegium.draft(rows, kind=KIND, site_column="site", rounds=3, private=False)
    run = collegium.simulate(
        drafted, rows, personalize=True, baselines=["odd"], out=tmp_path / "run", threads=1
    )
    own = collegium.Run.load(run.folder).hospitals["odd/odd"]
    models = own.read_comparison().models
    assert models["shared"]["loss_nats"].difference.low > 0
    assert models["personalized"]["loss_nats"].value < models["shared"]["loss_nats"].low
    defaults = {name: each.default_adapter for name, each in run.hospitals.items()}
    assert defaults["odd/odd"] == "personalized"
    assert own.predict(rows[:1]) == own.predict(rows[:1], adapter="personalized")
    assert file_digest(own.adapters["shared"]) == run.rounds[-1].model_digest
    # The hospital's run keeps its frequencies of labels as offsets.
    alone, baseline = own.load_adapter("alone"), run.load_adapter("odd alone")
    assert all((alone[name] == baseline[name]).all() for name in alone.keys() - {LABEL_SHARES})


@pytest.mark.parametrize(
    ("patients", "gain_nats", "high", "is_better"),
    [(12, 0.07, -0.06, False), (1000, 0.01, 0.002, False), (8, 2.0, None, False), (40, 0.2, -0.05, True)],
    ids=["no event among few", "within the interval", "no interval", "clear"],
)
def test_only_a_gain_beyond_chance_replaces_the_shared_model(
    patients: int, gain_nats: float, high: float | None, is_better: bool
) -> None:
    loss = SimpleNamespace(difference=Interval(value=-gain_nats, low=None, high=high))
    assert _is_better(SimpleNamespace(patients=patients, models={"own": {LOSS: loss}}), "own") is is_better


def test_the_command_checks_the_digest_and_applies_the_offsets(site: Site, task: DraftedTask) -> None:
    command = ("personalize", task.spec.digest, "--model", task.folder / "adapter.safetensors")
    site.run(*command, exit_code=2)
    site.run(*command, "--model-digest", task.spec.digest, exit_code=2)
    site.run("model", task.spec.digest, "--comparison", exit_code=2)
    result = site.run(*command, "--model-digest", task.spec.initial_adapter_digest, "--rounds", 1)
    assert site.run("model", task.spec.digest, "--comparison") == result
    assert result["patients"] == count_lines(site.home / "records/test.jsonl")
    assert len(result["notes"]) == 1
    own, shared = (
        collegium.Run.load(find_results(site.hospital, task.spec.digest)),
        collegium.Run.load(task.folder),
    )
    (adjusted,), (plain,) = own.predict(ROWS[:1], adapter="shared"), shared.predict(ROWS[:1])
    assert adjusted["probability_yes"] < plain["probability_yes"] - 0.1


def test_the_held_out_patients_recalibrate_the_models(site: Site, task: DraftedTask) -> None:
    file = site.home / "records/heldout.jsonl"
    file.write_text(file.read_text().replace('"no"', '"yes"', file.read_text().count('"no"') - 5))
    brier = personalize(site, task).models["shared"]["brier"].value
    own, test = (
        collegium.Run.load(find_results(site.hospital, task.spec.digest)),
        file.with_name("test.jsonl"),
    )
    assert own.evaluate(test).models["shared"]["brier"].value == pytest.approx(brier)
    for is_applied in (True, False):
        (found,) = own.predict(ROWS[:1], adapter="shared", recalibration=is_applied)
        assert (found["probability_yes"] > 0.5) == is_applied


def test_test_patients_influence_no_model(site: Site, task: DraftedTask) -> None:
    before = personalize(site, task)
    file = site.home / "records/test.jsonl"
    file.write_text(file.read_text().replace('"yes"', '"no"'))
    after = personalize(site, task)
    assert after.adapter_digests == before.adapter_digests
    assert after.notes[:-1] == before.notes
    assert "'yes'" in after.notes[-1]
    assert math.isnan(read_comparison(site.hospital, task.spec.digest).models["alone"]["auroc"].value)


@pytest.mark.parametrize(("job", "name"), [("train", "train.jsonl"), ("evaluate", "heldout.jsonl")])
def test_a_patient_who_took_part_is_never_tested_on(
    site: Site, task: DraftedTask, job: Any, name: str
) -> None:
    decode_success(site.request(task, job))
    used, test = site.home / "records" / name, site.home / "records/test.jsonl"
    patients, (moved, *kept) = count_lines(test), used.read_text().splitlines(keepends=True)
    used.write_text("".join(kept))
    test.write_text(test.read_text() + moved.replace('"age": ', '"age": 1'))
    assert personalize(site, task).patients == patients
    shutil.copy(used, test)
    with pytest.raises(collegium.InvalidInputError):
        personalize(site, task)


def test_withdrawn_patients_are_traced_and_left_out(site: Site, task: DraftedTask) -> None:
    before = personalize(site, task)
    done = withdraw(site.hospital, [], [], [], [row["patient_id"] for row in ROWS[::2]], dry_run=False)
    assert (done.personalized_tasks, done.notices) == ([task.spec.digest], [])
    assert not any((site.home / "results").iterdir())
    assert site.run("model", task.spec.digest)["digest"] == before.adapter_digests["shared"]
    after = personalize(site, task)
    withdraw(site.hospital, [], [], [], [row["patient_id"] for row in ROWS[::2]], dry_run=False)
    assert read_comparison(site.hospital, task.spec.digest) == after
    site.join(task, rows=ROWS[1::2])
    assert before != after == personalize(site, task)


def test_a_recalibration_follows_withdrawals_and_the_command_asks_before_erasing(site, task):
    digest, rows = task.spec.digest, make_table(200, seed=1)
    rows = [
        row | {"patient_id": f"new{at}", "label": "yes" if at % 8 else "no"} for at, row in enumerate(rows)
    ]

    def recalibrate(rows):
        return site.run("model", digest, "--recalibrate", write_rows(site.home / "upload", rows))

    personalize(site, task)
    (opt_outs := site.home / "opt-outs").write_text("\n".join(f"new{at}" for at in range(0, 80, 8)))
    site.run("withdraw", "--patients", opt_outs)
    remaining = [row for at, row in enumerate(rows) if at % 8 or at >= 80]
    assert recalibrate(rows) == recalibrate(remaining) != {"calibration": None}
    opt_outs.write_text("new1")
    site.run("withdraw", "--patients", opt_outs, exit_code=3)
    assert own_models.has_results(site.hospital, digest)
    assert site.run("withdraw", "--patients", opt_outs, "--yes")["personalized_tasks"] == [digest]
    assert not own_models.has_results(site.hospital, digest)


@pytest.mark.parametrize("rule", [Rule.CONSENT, Rule.PAUSED, Rule.DATASETS])
def test_a_refusal_during_the_work_keeps_the_earlier_result(
    site: Site, task: DraftedTask, rule: Rule
) -> None:
    hospital, before = site.hospital, personalize(site, task)
    first = hospital.open_records(site.home / "records").read_lines(RECORD_FILES[0])[1]
    actions = {
        Rule.CONSENT: lambda _: withdraw(hospital, [first], [], [], dry_run=False),
        Rule.PAUSED: lambda _: pause_site(hospital.file),
        Rule.DATASETS: lambda _: approve_task(hospital, task.spec, build_grant("default", 1, ["train"])),
    }
    with pytest.raises(PolicyRefusalError) as refusal:
        personalize(site, task, actions[rule])
    assert refusal.value.rule is rule
    kept = [read_comparison(hospital, each.name) for each in (site.home / "results").iterdir()]
    assert kept == ([] if rule is Rule.CONSENT else [before]), "only a withdrawal erases it"


def test_no_request_reaches_the_models(site: Site, task: DraftedTask) -> None:
    def ask() -> list[object]:
        return [decode_success(site.request(task, job)) for job in ("train", "evaluate", "statistics")]

    replies, log = ask(), (site.home / "state" / LOG_FILE).read_bytes()
    digest = personalize(site, task).adapter_digests["personalized"]
    assert (site.home / "state" / LOG_FILE).read_bytes() == log
    assert ask() == replies
    # Fine-tuning may keep one of the other two models, whose file is then a copy.
    copies = [each for each in site.home.rglob("*") if each.is_file() and file_digest(each) == digest]
    assert copies
    # Even a request that took over the site's process could not read it.
    sandbox = build_site_profile(site.hospital.settings.site_file())
    for file, exit_code in ((site.home / "records" / RECORD_FILES[0], 0), *((each, 1) for each in copies)):
        done = subprocess.run(sandbox.command(["cat", str(file)]), capture_output=True, check=False)
        assert done.returncode == exit_code


def test_results_are_not_written_where_jobs_can_read(site: Site, task: DraftedTask) -> None:
    set_settings(site.hospital.file, model_cache=".")
    site.hospital = Hospital.load(site.hospital.file)
    with pytest.raises(CommandError) as error:
        personalize(site, task)
    assert error.value.code == "results_exposed"


def test_a_private_task_costs_no_budget_and_its_card_claims_no_epsilon(tmp_path: Path) -> None:
    task = DraftedTask(tmp_path / "task", KIND, ROWS, ["--epsilon", 8, "--rounds", 1])
    (site := Site(tmp_path / "site")).join(task)
    decode_success(site.request(task, "train"))
    spent = site.hospital.read_privacy_budget()
    assert len(personalize(site, task).notes) > 1
    assert site.hospital.read_privacy_budget() == spent
    folder = collegium.Run.load(find_results(site.hospital, task.spec.digest)).export(tmp_path / "model")
    assert "ε" not in (folder / "README.md").read_text()
    assert not folder.stat().st_mode & 0o077


def test_a_delivered_model_needs_only_approval(site: Site, task: DraftedTask) -> None:
    spec = changed(task.spec, name="another")
    digest = sha256_digest(model := build_final_model(spec))
    assert decode_refusal_rule(site.deliver(spec, model)) is Rule.TASKS
    decode_success(site.deliver(task.spec, build_final_model(task.spec)))
    refuse_task(site.hospital, task.spec.digest)
    approve_task(site.hospital, spec, build_grant("default", 1, ["train", "evaluate"]))
    away = (site.home / "records").rename(site.home / "away")
    decode_success(site.deliver(spec, model))
    away.rename(site.home / "records")
    assert is_failure(site.deliver(spec, model[:-4] + bytes(4), digest))
    assert is_failure(site.deliver(spec, bytes(len(model))))
    assert digest in str(site.run("model", spec.digest))
    site.run("personalize", spec.digest, "--rounds", 1, "--model-digest", digest)
    pause_site(site.hospital.file)
    assert decode_refusal_rule(site.deliver(spec, model)) is Rule.PAUSED


def test_a_delivered_model_is_compared_with_its_digest_by_default(site, task):
    digest, other = task.spec.digest, task.spec.initial_adapter_digest
    decode_success(site.deliver(task.spec, model := build_final_model(task.spec)))
    client = open_client(API, site.hospital.file)
    for operation in ("personalization", "export"):
        for query, code in (
            ({}, "model_unchecked"),
            ({"model_digest": other}, "wrong_model"),
            ({"model_digest": other, "trust_network": True}, "wrong_model"),
        ):
            assert client.post(f"/v1/tasks/{digest}/{operation}", params=query).json()["code"] == code
    with pytest.raises(CommandError) as changed_since:
        own_models.export_model(site.hospital, digest, None, len, merged=False, model_digest=other)
    assert changed_since.value.code == "wrong_model"
    as_shown = sha256_digest(model).removeprefix("0x")
    assert site.run("model", digest, "--export", "--model-digest", as_shown)["adapter"] == "consortium"
    site.run("personalize", digest, "--rounds", 1, "--model-digest", as_shown)
    site.run("model", digest, "--export", "--model-digest", other, exit_code=2)
    assert site.run("model", digest, "--export")["adapter"] != "consortium"


def test_a_delivered_model_stays_until_the_hospital_deletes_it(site, task):
    digest, state = task.spec.digest, site.home / "state"
    decode_success(site.deliver(task.spec, model := build_final_model(task.spec)))
    site.run("refuse", digest)
    for number in range(MAX_OFFERED_TASKS + 1):
        store_offered_task(state, spec := changed(task.spec, name=f"later-{number}"))
    site.approve(spec)
    decode_success(site.deliver(spec, build_final_model(spec)))
    assert site.run("model", digest)["digest"] == sha256_digest(model)
    assert site.run("model", digest, "--export", "--trust-network")["adapter"] == "consortium"
    site.run("model", digest, "--delete")
    assert [each.stem for each in (state / FINAL_MODELS_FOLDER).iterdir()] == [spec.digest]
    assert not any((site.home / "results").iterdir())
    site.run("model", digest, "--delete", exit_code=2)


def test_the_consortiums_model_is_the_same_after_personalizing(site, task):
    def export(name):
        site.run("model", digest, "--export", "--adapter", name, "--trust-network")
        return zipfile.ZipFile(own_models.get_export_file(site.hospital, digest, name)).read("model.onnx")

    digest = task.spec.digest
    decode_success(site.deliver(task.spec, build_final_model(task.spec)))
    site.run("model", digest, "--export", "--adapter", "shared", exit_code=2)
    delivered = export("consortium")
    site.run("personalize", digest, "--rounds", 1, "--trust-network")
    assert export("consortium") == delivered != export("shared")


@pytest.mark.parametrize("attack", ["file symlink", "folder symlink", "size"])
def test_a_job_cannot_pass_off_another_file_as_delivered(site: Site, task: DraftedTask, attack: str) -> None:
    decode_success(site.deliver(task.spec, model := build_final_model(task.spec)))
    (file,) = (site.home / "state" / FINAL_MODELS_FOLDER).iterdir()
    if attack == "size":
        file.write_bytes(2 * model)
    else:
        path = file if attack == "file symlink" else file.parent
        path.symlink_to(path.rename(site.home / "secret"))
    response = open_client(API, site.hospital.file).get(f"/v1/tasks/{task.spec.digest}/model")
    assert response.status_code == 409


def test_the_api_personalizes_compares_exports_and_recalibrates(
    site: Site, task: DraftedTask, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start(
        runner: jobs.JobRunner, job: Any, work: jobs.JobWork, clean_up: Callable[[], None], _: Any
    ) -> None:
        pickle.loads(pickle.dumps(work))(print)  # noqa: S301
        clean_up()

    monkeypatch.setattr(jobs.JobRunner, "start", start)
    store_offered_task(site.home / "state", task.spec)
    client, path = open_client(API, site.hospital.file), f"/v1/tasks/{task.spec.digest}"
    assert client.get(f"{path}/comparison").status_code == 404
    test = site.home / "records/test.jsonl"
    test.write_text(test.read_text().replace('"yes"', '"no"'))
    query = {"model_digest": task.spec.initial_adapter_digest, "rounds": 1}
    client.post(f"{path}/personalization", params=query, content=task.initial).raise_for_status()
    assert client.get(f"{path}/model").status_code == 404
    decode_success(site.deliver(task.spec, build_final_model(task.spec)))
    query["model_digest"] = client.get(f"{path}/model").json()["digest"]
    client.post(f"{path}/personalization", params=query).raise_for_status()
    assert client.get(f"{path}/comparison").json()["adapter_digests"]["shared"] == query["model_digest"]
    models = client.get(f"{path}/comparison").json()["models"]
    assert (list(models), models["alone"]["auroc"]["value"]) == (
        ["base", "alone", "shared", "personalized"],
        None,
    )
    client.post(f"{path}/export").raise_for_status()
    own = collegium.Run.load(find_results(site.hospital, task.spec.digest))
    export, other = (f"{path}/export?adapter={each}" for each in (own.default_adapter, "shared"))
    assert client.get(other).status_code == 404
    client.post(other).raise_for_status()
    assert client.get(export, headers=authorize(site.hospital.file, Scope.OPERATE)).status_code == 403
    model = zipfile.ZipFile(io.BytesIO(client.get(export).content)).read("model.onnx")
    log = [each.operation for each in ApiStore(site.hospital.file).list_events(None, 99).items]
    assert any(each.startswith("download") and own.default_adapter in each for each in log)
    assert model != zipfile.ZipFile(io.BytesIO(client.get(other).content)).read("model.onnx")
    (predicted,) = own.predict(rows := [{"age": 70, "lactate": 2, "ward": "icu"}])
    assert predicted["probability_yes"] == pytest.approx(run_onnx(model, rows)[0, 1], abs=1e-5)

    sicker = [row | {"label": "ja" if at % 10 else "no"} for at, row in enumerate(make_table(200, seed=1))]
    body, query = (
        write_rows(site.home / "upload", sicker).read_bytes(),
        {"mapping": 'label.values.ja = "yes"'},
    )
    client.post(f"{path}/recalibration", params=query, content=body).raise_for_status()
    assert own.predict(rows)[0]["probability_yes"] > 0.7 > predicted["probability_yes"]
    assert [client.get(each).status_code for each in (export, other)] == [404, 404]


@pytest.mark.parametrize("case", ["choices", "chat", "token-classification", "forecasting"])
def test_other_kinds_and_lora_are_personalized(case: str, tmp_path: Path) -> None:
    sentences, options = kind_data.make_sentences(100), {"model_cache": tmp_path / "site/models", "rounds": 1}
    if case == "forecasting":
        drafted = collegium.draft(rows := kind_data.make_series(60), kind=case, private=False, **options)
    elif case == "token-classification":
        drafted = collegium.draft(
            rows := sentences,
            kind_data.save_tiny_encoder(tmp_path / "model"),
            kind=case,
            private=False,
            one_row_per_person=True,
            **options,
        )
    else:
        random_llama.write(tmp_path / "model")
        # One token per label: a random model needs many more steps to learn how to spell them.
        rows = [
            {"text": row["text"][:30], "label": row["label"][0], "mrn": at}
            if case == "choices"
            else {"prompt": f"{at}?", "completion": f"it is {at}", "mrn": at}
            for at, row in enumerate(sentences)
        ]
        drafted = collegium.draft(rows, tmp_path / "model", private=case == "choices", **options)
    built = drafted.update(training={"steps": 10, "epochs": None}).build(tmp_path / "task")
    assert built.spec.data.kind == case
    site = Site(tmp_path / "site")
    if built.spec.privacy is None:
        site.run("waive", "default", "--yes")
    site.approve(built.spec)
    check_dataset(
        site.hospital, built.spec, write_rows(tmp_path / "rows", rows), (), print, register=Registration()
    )
    model = (
        "--model",
        built.folder / "adapter.safetensors",
        "--model-digest",
        built.spec.initial_adapter_digest,
    )
    result = site.run("personalize", built.spec.digest, *model)
    losses = {name: each["loss_nats"]["value"] for name, each in result["models"].items()}
    assert max(losses["alone"], losses["personalized"]) < losses["shared"]
    again = collegium.Run.load(find_results(site.hospital, built.spec.digest), drafted.model_cache).evaluate(
        site.home / "records/test.jsonl", intervals=False
    )
    assert again.models["personalized"]["loss_nats"].value == pytest.approx(losses["personalized"], rel=1e-4)
