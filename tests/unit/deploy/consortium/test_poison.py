"""The demo's simulated attacker behaves as documented."""

import json
from pathlib import Path

import numpy as np
import pytest

from contracts.adapter.manifest import FloatArray, Manifest
from contracts.digests import ZERO_DIGEST, sha256_digest
from contracts.job import Job, JobFiles
from contracts.task import TaskSpec
from deploy.consortium import poison
from deploy.demo.profile import TINY
from deploy.node.inner_backend import LocalTierBackend

A, B = "q.lora_A.weight", "q.lora_B.weight"
PARENT: dict[str, FloatArray] = {A: np.array([1.0, 2.0], np.float32), B: np.array([[0.5]], np.float32)}
TRAINED: dict[str, FloatArray] = {A: np.array([1.5, 2.0], np.float32), B: np.array([[0.25]], np.float32)}
MANIFEST = Manifest.from_tensors(PARENT)


@pytest.fixture
def spec_file(tmp_path: Path) -> Path:
    draft = json.loads((TINY.draft).read_text())
    draft["manifest"] = MANIFEST.model_dump(mode="json")
    draft["initial_adapter_digest"] = sha256_digest(MANIFEST.encode(PARENT))
    draft["base_model"]["digest"] = "0x" + "ab" * 32
    spec = TaskSpec.parse(json.dumps(draft).encode())
    file = tmp_path / "task.json"
    file.write_bytes(spec.canonical_bytes())
    return file


@pytest.fixture
def job(tmp_path: Path, spec_file: Path, monkeypatch: pytest.MonkeyPatch) -> Job:
    def train(_backend: object, job: Job, files: JobFiles, out: Path) -> None:
        out.mkdir()
        (out / "adapter.safetensors").write_bytes(MANIFEST.encode(TRAINED))
        (out / "report.json").write_text('{"adapter_digest": "0x00", "kind": "train"}')

    monkeypatch.setattr(LocalTierBackend, "train", train)
    (tmp_path / "parent").write_bytes(MANIFEST.encode(PARENT))
    return Job(kind="train", spec=TaskSpec.parse(spec_file.read_bytes()), parent_digest=ZERO_DIGEST)


def test_its_update_is_flipped_and_scaled_by_five(tmp_path: Path, job: Job) -> None:
    poison.PoisoningBackend(tmp_path).train(job, {ZERO_DIGEST: tmp_path / "parent"}, tmp_path / "out")

    data = (tmp_path / "out" / "adapter.safetensors").read_bytes()
    tensors = MANIFEST.decode(data)
    np.testing.assert_array_equal(tensors[A], TRAINED[A])
    np.testing.assert_array_equal(tensors[B], np.array([[1.75]], np.float32))
    report = json.loads((tmp_path / "out" / "report.json").read_text())
    assert report == {"adapter_digest": sha256_digest(data), "kind": "train"}


@pytest.mark.parametrize("round_number", [1, 2])
def test_only_the_first_adapter_is_broken(tmp_path: Path, job: Job, round_number: int) -> None:
    job, out = job.model_copy(update={"round_number": round_number}), tmp_path / "out"
    poison.BreakingBackend(tmp_path).train(job, {ZERO_DIGEST: tmp_path / "parent"}, out)
    assert ((out / "adapter.safetensors").read_bytes() == MANIFEST.encode(TRAINED)) == (round_number > 1)


def test_it_claims_that_every_proposal_does_eight_nats_of_harm(tmp_path: Path, job: Job) -> None:
    candidates = dict.fromkeys(["all", "step-0"], ZERO_DIGEST)
    vote = Job(kind="evaluate", spec=job.spec, parent_digest=ZERO_DIGEST, candidates=candidates)
    losses = poison.PoisoningBackend(tmp_path).evaluate(vote, {}, tmp_path).losses_nats
    assert losses == {"parent": 0.0, "all": 8.0, "step-0": 8.0}
