"""What release 0.2.0 stored with an outer optimiser and a recalibration still opens.

Commit 21896e5b wrote the files: a simulation of two rounds on synthetic rows with `nesterov`, its task and
its predictions, and the evidence bundle of two rounds with `momentum`.
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import collegium
from collegium.task_folder import BuiltTask
from contracts.digests import file_digest
from contracts.errors import InvalidAdapterError, InvalidTaskSpecError
from contracts.job import Job
from contracts.protocol.terms import Terms
from contracts.task import TaskSpec
from contracts.task.outer_optimiser import OuterOptimiserError
from contracts.task.parent import next_parent, open_parent, read_parent
from contracts.validation.results import Validation
from orchestrator.artifacts.checks import check_stored_task
from orchestrator.artifacts.folder import FolderArtifactStore
from tests.formats import saved_states
from tests.formats.schemas import STATES
from tests.integration.collegium.common.machine.test_backup import back_up, restore, run
from tests.support.exports import run_onnx
from tier_local.learning.evaluation.calibration import Calibration
from tier_local.site.final_models import keep_final_model

SAVED = Path(__file__).with_name("removed_features") / "0.2.0"
FACTS = json.loads((SAVED / "facts.json").read_text())
MODEL, INITIAL = SAVED / "run/adapter.safetensors", SAVED / "task/adapter.safetensors"
STORED_SPEC = (SAVED / "run/task.json").read_bytes()


@pytest.fixture
def spec() -> TaskSpec:
    return TaskSpec.parse(STORED_SPEC)


@pytest.fixture
def old_run(tmp_path: Path) -> collegium.Run:
    return collegium.Run.load(shutil.copytree(SAVED / "run", tmp_path / "run"), tmp_path / "models")


def list_risks(predictions: list[dict[str, Any]]) -> Any:
    return pytest.approx([each["probability_B"] for each in predictions], abs=1e-5)


def test_the_spec_keeps_its_bytes_and_its_digest(spec: TaskSpec) -> None:
    assert (spec.canonical_bytes(), spec.digest) == (STORED_SPEC, FACTS["task_digest"])


@pytest.mark.parametrize("version", [3, 4])
def test_later_formats_have_no_outer_optimiser(version: int) -> None:
    with pytest.raises(InvalidTaskSpecError, match=r"^outer_optimiser: "):
        TaskSpec.parse(STORED_SPEC.replace(b"collegium.task/2", b"collegium.task/%d" % version))


def test_models_open_with_and_without_momentum(spec: TaskSpec) -> None:
    for file in (MODEL, INITIAL):
        parent = read_parent(spec, file_digest(file), file.read_bytes())
        assert list(parent.adapter) == [each.name for each in spec.manifest.tensors]
    with pytest.raises(InvalidAdapterError) as refusal:
        read_parent(spec, file_digest(MODEL), MODEL.read_bytes()[:-4] + bytes(4))
    assert refusal.value.code == "digest_mismatch"


def test_no_task_or_round_starts(spec: TaskSpec, tmp_path: Path) -> None:
    store = FolderArtifactStore(tmp_path, 1 << 20)
    store.put(spec.digest, [STORED_SPEC])
    store.put(digest := spec.initial_adapter_digest, [INITIAL.read_bytes()])
    for start in (
        lambda: BuiltTask.read(SAVED / "task"),
        lambda: check_stored_task(store, Terms.parse(spec.default_terms)),
        lambda: open_parent(spec, digest, INITIAL),
        lambda: next_parent(spec, read_parent(spec, digest, INITIAL.read_bytes()), []),
    ):
        with pytest.raises(OuterOptimiserError):
            start()
    with pytest.raises(ValueError, match="outer_optimiser: "):
        Job(kind="train", spec=spec, parent_digest=digest)


def test_a_run_predicts_exports_and_reports(old_run: collegium.Run, tmp_path: Path) -> None:
    expected = list_risks(FACTS["predictions"])
    assert [each["probability_B"] for each in old_run.predict(FACTS["records"])] == expected
    assert list(run_onnx(old_run.export(tmp_path / "model"), FACTS["records"])[:, 1]) == expected
    before = json.loads((SAVED / "run/validation.json").read_text())["before_recalibration"]
    for file in (tmp_path / "model/README.md", old_run.report(tmp_path / "report.html")):
        assert f"{before['metrics']['oe_ratio']['value']:.3f}" in file.read_text()
    assert all(
        (old_run.folder / each.name).read_bytes() == each.read_bytes() for each in MODEL.parent.iterdir()
    )


def test_a_new_task_starts_from_the_model(old_run: collegium.Run, tmp_path: Path) -> None:
    rows = [
        {"who": n, "age": 20 + n % 60, "sex": "FM"[n % 2], "outcome": "AB"[n % 3 == 0]} for n in range(200)
    ]
    task = collegium.draft(rows, start_from=old_run.folder, private=False, model_cache=tmp_path / "models")
    built = task.build(tmp_path / "task")
    assert built.adapter_file.read_bytes() == built.spec.manifest.encode(old_run.load_adapter())


def test_the_report_has_the_optimiser_and_the_recalibration(old_run: collegium.Run, tmp_path: Path) -> None:
    html = old_run.report(tmp_path / "report.html").read_text()
    after = json.loads((SAVED / "run/validation.json").read_text())["overall"]["metrics"]["oe_ratio"]
    assert "nesterov" in html
    assert f"{after['value']:.3f}" in html


def test_a_validation_keeps_the_results_before_and_after_its_recalibration(old_run: collegium.Run) -> None:
    stored, validation = json.loads((SAVED / "run/validation.json").read_text()), old_run.validation
    assert validation
    assert validation.recalibrated
    after = validation.recalibrated.model_dump(mode="json", exclude_unset=True)
    own = validation.model_dump(mode="json", exclude_unset=True)
    assert after | {"recalibration": own["recalibration"], "before_recalibration": own["overall"]} == stored
    for result in (validation.networks["network-1"].result, validation.subgroups["sex"]["F"]):
        assert (result.metrics.keys(), result.curves) == ({"auroc", "auprc", "prevalence"}, None)
    for name in ("auroc", "auprc", "prevalence"):
        assert own["overall"]["metrics"][name] == pytest.approx(after["overall"]["metrics"][name])
    assert Validation.model_validate_json(validation.model_dump_json()) == validation


def test_a_hospital_can_adopt_the_recalibration(old_run: collegium.Run) -> None:
    change = old_run.validation and old_run.validation.recalibration
    assert change
    old_run.set_recalibration("federated", Calibration().recalibrate(change, "the consortium's records"))
    found = [each["probability_B"] for each in old_run.predict(FACTS["records"])]
    assert found == list_risks(FACTS["recalibrated_predictions"])


def test_a_restored_hospital_lists_the_task_and_exports_its_model(spec: TaskSpec, tmp_path: Path) -> None:
    home = saved_states.load_folder(STATES / "0.2.0/hospital", tmp_path / "hospital")
    (home / f"state/offered-tasks/{spec.digest}.json").write_bytes(STORED_SPEC)
    keep_final_model(home / "state", spec.digest, MODEL)
    run("hospital", "upgrade", "--config", home)
    model = ("hospital", "model", spec.digest, "--config", home)
    assert run(*model)["data"]["digest"] == file_digest(MODEL)
    run(*model, "--export", "--model-digest", file_digest(MODEL))
    assert spec.digest in saved_states.read_hospital_facts(restore(back_up(home)))["specs"]


def test_the_verifier_recomputes_the_outer_steps() -> None:
    inputs = ["--bundle=bundle.zip", "--deployment=deployment.json", "--signers=signers.txt"]
    command = [sys.executable, "-m", "collegium.verify", *inputs, "--task=1", "--offline", "--json"]
    done = subprocess.run(command, cwd=SAVED, capture_output=True, timeout=120, check=False)
    verdict = json.loads(done.stdout)["data"]
    assert (done.returncode, verdict["wrong"], len(verdict["checkpoints"])) == (3, None, 2)
