"""What a hospital reports and leaves behind when a task, a library or a trainer misbehaves."""

import logging
import re
from pathlib import Path

import numpy as np
import pytest

from collegium.common.system.sandbox import Sandbox
from contracts.adapter.manifest import Manifest
from contracts.task import TaskSpec
from tests.support.one_hospital import WORD, make_site, make_task, run_request
from tests.support.replies import decode_failure
from tests.support.task_specs import changed
from tier_local.learning.training.learner import Learner
from tier_local.nvflare.provisioning.kit import Kit, KitRole
from tier_local.nvflare.runners.sandbox_profiles import make_workspace, scratch_folder
from tier_local.site.settings import SiteFile


@pytest.fixture(scope="module")
def task(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, TaskSpec]:
    """A folder with a model in its cache, and a task for it."""
    folder = tmp_path_factory.mktemp("hospital")
    return folder, make_task(folder, "builtin")


@pytest.fixture(scope="module")
def site(task: tuple[Path, TaskSpec]) -> SiteFile:
    return make_site(task[0], "builtin")


def test_mismatched_manifest_is_reported(task: tuple[Path, TaskSpec], site: SiteFile) -> None:
    """A task's author can claim any manifest; only the hospitals have the model that it must fit."""
    _, spec = task
    tensors = {tensor.name: np.zeros((1, *tensor.shape), np.float32) for tensor in spec.manifest.tensors}
    manifest = Manifest.from_tensors(tensors)
    other = changed(spec, manifest=manifest.model_dump(mode="json"), aggregation={"rule": "mean"})
    failure = decode_failure(run_request(site, other, "evaluate", manifest.encode(tensors)))
    assert failure is not None
    assert re.search("manifest.*adapter configuration", failure[1])


def test_hospital_uses_only_the_parent_named_in_its_log(task: tuple[Path, TaskSpec], site: SiteFile) -> None:
    """Otherwise a server could send a different parent to probe the records and leave no trace."""
    _, spec = task
    other = {tensor.name: np.full(tensor.shape, 0.01, np.float32) for tensor in spec.manifest.tensors}
    for kind in ("train", "evaluate"):
        failure = decode_failure(
            run_request(site, spec, kind, spec.manifest.encode(other), spec.initial_adapter_digest)
        )
        assert failure is not None
        assert re.search("bytes.*digest", failure[1])


def test_record_text_in_library_errors_stays_out_of_replies_and_logs(
    task: tuple[Path, TaskSpec],
    site: SiteFile,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    folder, spec = task

    def fails(*_: object) -> None:
        raise ValueError(f"cannot tokenise {WORD}")

    monkeypatch.setattr(Learner, "evaluate", fails)
    initial_adapter = (folder / "task" / "adapter.safetensors").read_bytes()
    with caplog.at_level(logging.ERROR):
        failure = decode_failure(run_request(site, spec, "evaluate", initial_adapter))
    assert failure is not None
    assert "ValueError" not in failure[1]
    assert f"ValueError in {Path(__file__).name} line " in (folder / "state" / "site.log").read_text()
    assert "in fails" in caplog.text
    assert WORD not in caplog.text + (folder / "state" / "site.log").read_text()


def test_files_of_a_killed_trainer_are_removed_when_the_site_starts(tmp_path: Path) -> None:
    kit = Kit(tmp_path, KitRole.SITE, "hospital-1")
    (left := scratch_folder(kit) / "trainer-1").mkdir(parents=True)
    (left / "train.jsonl").write_text(WORD)
    make_workspace(kit, Sandbox(write=(kit.workspace, scratch_folder(kit))))
    assert not left.exists()
