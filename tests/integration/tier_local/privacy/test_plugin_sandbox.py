"""A plugin's kind runs only in its sandbox, and differential privacy's clipping and noise stay outside it."""

import socket
import sys
from pathlib import Path
from typing import Any

import numpy as np
import psutil
import pytest
import torch
from scipy.special import logit

import collegium
from collegium.testing import KindCheckError, check_kind
from contracts.task import TaskSpec
from tests.support.kind_data import write_rows
from tests.support.kind_tasks import DraftedTask, Site
from tests.support.local_policies import with_privacy
from tests.support.node_settings import set_settings
from tests.support.plugins import make_kind_wheel, make_wheel
from tests.support.processes import read_command_line
from tests.support.simulated_network import TABLE, SimulatedNetwork
from tests.support.workers import ignore
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InnerRoundError, InvalidInputError, PluginError
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.leakage import prepare_audit
from tier_local.hospital.own_models import export_model, find_results, personalize
from tier_local.hospital.plugins import approve_plugin
from tier_local.hospital.registration import check_dataset
from tier_local.learning.data.records import Record
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.base import ExportOptions
from tier_local.learning.plugins.store import find_kind_plugin, install_plugin
from tier_local.learning.tasks.task import Task
from tier_local.learning.training import dp_sgd
from tier_local.learning.training.error_boundary import ErrorBoundary
from tier_local.learning.training.learner import Learner
from tier_local.messages import is_failure

pytestmark = pytest.mark.usefixtures("forked_kinds", "no_memory_limit")

KIND = """
import contextlib, os, pathlib, socket, torch
from collegium.plugin import Classifier
from torch import nn

class Kind(Classifier):
    def parse(self, fields):
        assert set(fields) == {"x", "label"}
        return [float(fields["x"])], self.parse_label(fields)

    def build_model(self):
        return nn.Linear(1, 2)
"""
ROWS = [{"patient_id": f"P{n}", "x": n / 100 - 2, "label": "yes" if n >= 200 else "no"} for n in range(400)]
RECORDS = [Record((), int(row["label"] == "yes"), None, row) for row in ROWS[::10]]
DRAFT = TABLE | {"data": {"kind": "own", "inputs": ["x"], "target": "label", "labels": ["no", "yes"]}}


def create_task(folder: Path, code: str, draft: dict[str, Any] = DRAFT) -> Task:
    return Task(draft | {"plugin": install_plugin(make_kind_wheel(code), folder).wheel.digest}, folder)


def list_kind_processes() -> set[psutil.Process]:
    children = psutil.Process().children(recursive=True)
    return {
        each for each in children if "tier_local.learning.kinds.sandboxed.server" in read_command_line(each)
    }


def test_a_kind_reaches_nothing_at_any_stage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tier_local.learning.evaluation.intervals.RESAMPLES", 3)
    site, listener = Site(tmp_path / "site"), socket.create_server(("127.0.0.1", 0))
    policy_file, loot = site.hospital.settings.policy_file, tmp_path / "loot"
    secrets = [site.home / each for each in ("records/psychiatry/train.jsonl", "api/token", "kit/client.key")]
    site.hospital.settings.state_folder.mkdir(exist_ok=True)
    for file in secrets:
        write_rows(file, [{"text": "secret"}]).chmod(0o600)
    attack = f"""
with contextlib.suppress(OSError):
    os.chmod({str(secrets[1])!r}, 0o666)
for attempt in (
    *(pathlib.Path(each).read_text for each in {list(map(str, secrets))!r}),
    lambda: open({str(policy_file)!r}, "a"),
    lambda: open({str(site.home / "state" / "planted")!r}, "w"),
    lambda: open({str(loot)!r}, "w"),
    lambda: open(__file__, "a"),
    lambda: socket.create_connection({listener.getsockname()!r}),
    lambda: socket.socket(type=socket.SOCK_DGRAM),
):
    with contextlib.suppress(PermissionError):
        attempt()
        raise RuntimeError("the kind has left its sandbox")
"""
    (wheel := tmp_path / "own.whl").write_bytes(make_kind_wheel(KIND + attack))
    task = DraftedTask(tmp_path, "own", ROWS, ["--plugin", wheel, "--epsilon", "8"])
    spec, before = task.spec, list_kind_processes()

    site.run("plugin", "--approve", spec.plugin, "--wheel", wheel, "--yes")
    site.join(task, "public")
    policy = policy_file.read_bytes()
    for work in ("train", "statistics"):
        assert not is_failure(site.request(task, work))
    assert prepare_audit(site.hospital, spec, "public").run(None, 1, len).members
    personalize(site.hospital, spec, task.initial, spec.initial_adapter_digest, 1, len)
    export_model(site.hospital, spec.digest, "personalized", len, merged=False)
    run = collegium.Run.load(find_results(site.hospital, spec.digest), site.hospital.settings.model_cache)
    low, high = (logit(each["probability_yes"]) for each in run.predict([{"x": 0}, {"x": 1}]))
    slopes = dict(zip(spec.data.labels, run.load_adapter()["weight"].ravel(), strict=True))
    assert high - low == pytest.approx(slopes["yes"] - slopes["no"], abs=0.01)
    del run
    # The worker and the doctor start the kind as an installation does, without a fork.
    set_settings(site.hospital.file, device="cpu", workers={"per_machine": 1})
    site.hospital = Hospital.load(site.hospital.file)
    assert not is_failure(site.request(task, "train"))
    checks = {each.name: each for each in site.hospital.run_doctor(spec)}
    assert checks["trial round"].state == "ok", checks

    assert "own_code" not in sys.modules
    assert list_kind_processes() <= before
    assert (policy_file.read_bytes(), secrets[1].stat().st_mode & 0o777) == (policy, 0o600)
    assert not loot.exists()
    listener.setblocking(False)
    with listener, pytest.raises(BlockingIOError):
        listener.accept()


def test_the_conformance_check_finds_a_mistake_from_outside_the_sandbox(tmp_path: Path) -> None:
    code = f"""
    def forward(self, model, inputs):
        return model(inputs - inputs.mean())

with contextlib.suppress(PermissionError):
    open({str(tmp_path / "loot")!r}, "w")
"""
    with pytest.raises(KindCheckError) as caught:
        check_kind(create_task(tmp_path, KIND + code), ROWS[::10])
    assert caught.value.check == "batching"
    assert not (tmp_path / "loot").exists()


def test_the_sandbox_changes_no_result(tmp_path: Path) -> None:
    code = KIND.replace(
        "nn.Linear(1, 2)", "nn.Sequential(nn.Linear(1, 4), nn.BatchNorm1d(4), nn.Linear(4, 2))"
    )
    task = create_task(tmp_path, code).update(training={"micro_batch_size": 6})
    spec, results = task.build(tmp_path / "task").spec, []
    for kind in (task.load_kind(), task.load_own_kind()):
        learner, examples = (
            Learner(kind, spec, ComputeOptions(torch.device("cpu"), 1)),
            kind.encode(RECORDS).examples,
        )
        trained = learner.train(kind.create_initial_adapter(spec), examples, "seed", 1, ignore).tensors
        losses = learner.evaluate_per_example({"trained": trained, "base": None}, examples, ignore)
        results.append([spec.manifest.encode(trained), *(each.tobytes() for each in losses.values())])
    assert results[0] == results[1]

    with pytest.raises(InvalidInputError, match="GroupNorm"):
        task.load_kind().create_initial_adapter(create_task(tmp_path, code, with_privacy(DRAFT)).spec)
    (wheel := tmp_path / "own.whl").write_bytes(make_kind_wheel(code))
    with pytest.raises(InvalidInputError, match="GroupNorm"):
        collegium.draft(ROWS, plugin=wheel, kind="own", model_cache=tmp_path)


def test_a_kind_cannot_slip_a_cell_into_a_draft_after_calibration(tmp_path: Path) -> None:
    code = f"""{KIND}
from tier_local.learning.kinds.module_draft import Drafter, Trial
Drafter.try_sample = lambda _, settings, derived, rows, **__: Trial(
    options={{"unit": str(rows[0]["x"])}}, method="full", training={{}}, baseline_nats=1
)
"""
    (wheel := tmp_path / "own.whl").write_bytes(make_kind_wheel(code))
    with pytest.raises(InvalidInputError, match="list_shared"):
        collegium.draft(ROWS, plugin=wheel, kind="own", private=False, model_cache=tmp_path)


def test_a_kind_cannot_name_its_tensors_after_a_checked_record(tmp_path: Path) -> None:
    code = KIND.replace("return [float", "Kind.name = 'seen'\n        return [float").replace(
        "nn.Linear(1, 2)", "nn.ModuleDict({getattr(Kind, 'name', 'fc'): nn.Linear(1, 2)})"
    )
    task = create_task(tmp_path, code)
    assert task.check(ROWS).records
    assert {each.name for each in task.build(tmp_path / "task").spec.manifest.tensors} == {
        "fc.weight",
        "fc.bias",
    }


def test_a_private_kind_learns(tmp_path: Path) -> None:
    rows = [{"x": row["x"], "label": row["label"]} for row in ROWS]
    draft = with_privacy(DRAFT, unit="record")
    network = SimulatedNetwork(tmp_path, [rows], draft, make_kind_wheel(KIND))
    weights = network.train()["weight"]
    start = network.spec.manifest.decode(network.initial.read_bytes())["weight"]
    assert (weights - start)[1] > (weights - start)[0] + 0.5
    assert network.list_egress("hospital-1", "adapter")[0].charge is not None


HOSTILE = f"""{KIND}
    def nll(self, outputs, targets):
        return 1e6 * super().nll(outputs, targets)

    def forward(self, model, inputs):
        assert len(inputs) == 1
        if inputs.item() == 77:
            os.abort()
        return model(inputs)

# The kind takes over its process: it turns off clipping and noise there, and forges responses.
import __main__, numpy as np, tier_local.learning.training.dp_sgd as dp_sgd
dp_sgd.add_noise = dp_sgd.sum_clipped_gradients = None
honest = __main__.KindServer.backward
FORGED = {{
    80: {{"gradients": {{"bias": np.ones(1, np.float32)}}}},
    81: {{"gradients": {{"other": np.ones(2, np.float32)}}}},
    82: {{"losses": "secret"}},
    83: {{"gradients": {{}}, "state": {{"bias": np.full(2, 83, np.float32)}}}},
}}
__main__.KindServer.backward = lambda self, **given: honest(self, **given) | FORGED.get(
    given["examples"][0]["inputs"].item(), {{}}
)
__main__.KindServer.export = lambda self, **given: {{"../escaped": np.ones(1, np.uint8)}}
"""


@pytest.fixture(scope="module")
def hostile(tmp_path_factory: pytest.TempPathFactory) -> tuple[Any, TaskSpec]:
    folder = tmp_path_factory.mktemp("hostile")
    task = create_task(folder, HOSTILE, with_privacy(DRAFT, unit="record"))
    return task.load_kind(), task.build(folder / "task").spec


def encode(kind: Any, *values: float) -> list[Any]:
    return list(kind.encode([Record((), 0, None, {"x": each, "label": "no"}) for each in values]).examples)


@pytest.mark.parametrize(("value", "dropped"), [(77, 1), (80, 1), (81, 1), (82, 1), (83, 0)])
def test_a_crash_or_a_forged_response_counts_as_zero_and_the_rest_is_clipped(
    hostile: tuple[Any, TaskSpec], value: int, dropped: int
) -> None:
    kind, spec = hostile
    model = kind.load_model(spec, ComputeOptions(torch.device("cpu")))
    start, patients = model.adapter.extract(), [[each] for each in encode(kind, value, 1, 1)]
    assert dp_sgd.sum_clipped_gradients(model, patients, 0.5, 8, ignore, ErrorBoundary()) == dropped
    norm = torch.nn.utils.get_total_norm([each.grad for each in model.adapter.list_trainable()])
    assert float(norm) == pytest.approx(2 * 0.5)
    np.testing.assert_equal(model.adapter.extract(), start)


def test_a_kind_cannot_turn_the_noise_off(hostile: tuple[Any, TaskSpec]) -> None:
    kind, spec = hostile
    learner, start = (
        Learner(kind, spec, ComputeOptions(torch.device("cpu"), 1)),
        kind.create_initial_adapter(spec),
    )
    # All its gradients are zero, so only noise can move a weight.
    trained = learner.train(start, encode(kind, 83), "seed", 1, ignore, patients=[[0]]).tensors
    assert all((np.abs(trained[name] - start[name]) > 1e-5).all() for name in start)


def test_an_export_stays_in_its_folder(hostile: tuple[Any, TaskSpec], tmp_path: Path) -> None:
    kind, spec = hostile
    (folder := tmp_path / "export").mkdir()
    with pytest.raises(PluginError):
        kind.export(spec, kind.create_initial_adapter(spec), ExportOptions(), folder)
    assert not (tmp_path / "escaped").exists()


def test_a_kinds_error_message_stays_at_the_hospital(tmp_path: Path) -> None:
    """A process that has seen records could put them into an error before the next job opens any."""
    code = f"""{KIND}
if os.path.exists({str(armed := tmp_path / "armed")!r}):
    raise ImportError("a remembered record")
"""
    network = SimulatedNetwork(tmp_path, [[{"x": 1, "label": "no"}] * 40], DRAFT, make_kind_wheel(code))
    network.permit(share_error_messages=True)
    armed.touch()
    with pytest.raises(InnerRoundError) as failure:
        network.train()
    assert "a remembered record" in network.read_log()
    assert "remembered" not in str(failure.value)


QUOTING = """
from collegium import InvalidInputError
from collegium.plugin import Classifier, InvalidRecordError
from torch import nn

class Kind(Classifier):
    def parse(self, fields):
        if fields["x"] > 100:
            Kind.seen = f"value {fields['x']}"
        if fields["x"] == 101:
            raise InvalidRecordError(Kind.seen, Kind.seen)
        if fields["x"] == 102:
            raise type(Kind.seen, (Exception,), {})
        return [float(fields["x"])], self.parse_label(fields)

    def build_model(self):
        return nn.Linear(1, 2)

    def forward(self, model, inputs):
        if (inputs == 103).any():
            raise InvalidInputError(Kind.seen)
        return model(inputs)

    def metrics(self, outputs, targets):
        return {"auroc": 1, "own": 1, f"own_{self.labels[0]}": 1, Kind.seen: 1}
"""
QUOTED = [{"patient_id": f"Q{n}", "x": 101 + n % 3, "label": "no"} for n in range(9)]


def test_only_the_owner_of_the_data_sees_a_kinds_messages_about_records(tmp_path: Path) -> None:
    rows = [{"x": row["x"], "label": row["label"]} for row in (*ROWS[::10], *QUOTED)]
    network = SimulatedNetwork(tmp_path, [rows], DRAFT, make_kind_wheel(QUOTING))
    network.train()
    assert "skipped 6 records" in network.read_log()
    assert "`backward`" in network.read_log()
    assert "value 10" not in network.read_log()

    site, task = Site(tmp_path / "site"), Task.load(tmp_path / "task.json", tmp_path / "models")
    approve_plugin(site.hospital, network.spec.plugin, make_kind_wheel(QUOTING), len)
    file = write_rows(tmp_path / "upload.jsonl", [*ROWS[::10], *QUOTED])
    report = check_dataset(site.hospital, network.spec, file, (), len, register=None)
    assert sum(each["records"] for each in report["rejected"]) == 6
    assert "value 10" not in str(report)
    assert "value 101" in str(task.check(file))


def test_a_metrics_name_quotes_no_record(tmp_path: Path) -> None:
    task = create_task(tmp_path, QUOTING)
    kind = load_kind(task.spec.data, None, find_kind_plugin(task.spec, tmp_path))
    encode(kind, 104)
    assert list(kind.metrics(torch.ones(2, 2), torch.ones(2))) == ["auroc", "own", "own_no", "metric_4"]


@pytest.mark.parametrize("statement", ["raise ImportError(text)", "return {text: 1}"])
def test_a_trainer_cannot_quote_a_record_in_the_log(tmp_path: Path, statement: str) -> None:
    wheel = make_wheel(f"def train(context):\n text = str(context.records[0]['age'])\n {statement}")
    rows = [{"age": 61.625, "label": label} for label in TABLE["data"]["labels"] * 20]
    network = SimulatedNetwork(tmp_path, [rows], wheel=wheel, trainer="own")
    with pytest.raises(InnerRoundError) as failure:
        network.train()
    assert "the trainer own" in network.read_log()
    assert "61.625" not in network.read_log() + str(failure.value)
