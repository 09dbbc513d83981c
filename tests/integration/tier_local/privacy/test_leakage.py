"""The leakage audit, the policy's limits on leakage, and private drafts of a language model."""

import json
import random
from pathlib import Path

import pytest

from tests.support.kind_data import write_rows
from tests.support.kind_tasks import DraftedTask, Site, run
from tests.support.local_world import draft, make_world
from tests.support.one_hospital import CHAT
from tests.support.replies import decode_refusal_rule, decode_success
from tier_local.common.compute import ComputeOptions
from tier_local.common.files import read_spec
from tier_local.common.rules import Rule
from tier_local.learning.data.records import Message, Record
from tier_local.learning.evaluation.leakage_audit import LeakageAudit
from tier_local.learning.tasks.task import Task
from tier_local.site.checkpoints import delete_checkpoints

pytestmark = pytest.mark.usefixtures("no_memory_limit")


@pytest.fixture(scope="module")
def overfitting(tmp_path_factory: pytest.TempPathFactory) -> DraftedTask:
    """A table with random labels, which a model can only memorize."""
    generator = random.Random(1)
    rows = [
        {"patient_id": f"MRN-{number}", "label": generator.choice("ab")}
        | {f"lab_{index}": generator.gauss(0, 1) for index in range(20)}
        for number in range(400)
    ]
    training = {"epochs": 20.0, "steps": 200, "inner_rounds": 1, "learning_rate": 0.01}
    return DraftedTask(tmp_path_factory.mktemp("task"), "tabular-classification", rows, training=training)


@pytest.fixture
def site(overfitting: DraftedTask, tmp_path: Path) -> Site:
    site = Site(tmp_path / "hospital")
    site.join(overfitting)
    return site


def test_an_audit_finds_memorization_and_sends_nothing(
    site: Site, overfitting: DraftedTask, tmp_path: Path
) -> None:
    report, records = tmp_path / "audit.html", (site.home / "records/train.jsonl").read_text().count("\n")
    site.run("withdraw", "--line=1")
    result = run(
        "hospital",
        "leakage",
        "--spec",
        overfitting.file,
        "--rounds=1",
        "--config",
        site.home,
        "--out",
        report,
    )
    assert result["auc"] > 0.5 + result["chance_margin"]
    assert result["epsilon_lower_bound"] > 0
    assert (result["unit"], result["members"] + result["non_members"]) == ("patient", records - 1)
    assert "<polyline" in report.read_text()
    assert not (site.home / "state/egress.jsonl").exists()


def test_a_policy_limits_the_epochs_of_all_rounds(site: Site, overfitting: DraftedTask) -> None:
    work = site.hospital.read_policy().work.model_dump() | {"max_epochs_per_task": 30}
    site.hospital.change_policy({"work": work}, None)
    for _attempt in range(2):
        decode_success(site.request(overfitting, "train"))
    delete_checkpoints(site.home / "state")
    assert decode_refusal_rule(site.request(overfitting, "train")) is Rule.EPOCHS_PER_TASK


@pytest.mark.parametrize("kind", ["chat", "text"])
def test_an_audit_extracts_memorized_secrets(tmp_path: Path, kind: str) -> None:
    world, data = make_world(tmp_path), CHAT if kind == "chat" else {"kind": "text", "max_tokens": 64}
    training = {"steps": 80, "batch_size": 8, "learning_rate": 0.003, "seed": 1}
    fields = draft(data=data, adapter={"method": "full"}, aggregation={"rule": "mean"}, training=training)
    (file := tmp_path / "draft.json").write_text(json.dumps(fields))
    spec, roles = (
        Task.load(file, world.model_cache).build(tmp_path).spec,
        ["user", "assistant"][: 1 + (kind == "chat")],
    )
    records = [Record(tuple(Message(role=role, content=f"n{at}") for role in roles), 0) for at in range(40)]
    audit = LeakageAudit(
        spec, world.model_cache, records, ComputeOptions(threads=1), seed=1, canary_copies=[40]
    )
    assert (
        audit.attack(
            spec.manifest.decode((tmp_path / "adapter.safetensors").read_bytes()), 0
        ).extracted_canaries
        == 0
    )
    assert audit.run(None, 1, print).extracted_canaries == 1


def test_a_private_draft_with_a_from_public_texts_learns(tmp_path: Path) -> None:
    world, file, texts = make_world(tmp_path), tmp_path / "private.toml", tmp_path / "public.txt"
    cache, generator = f"--model-cache={world.model_cache}", random.Random(1)
    rows = [
        {
            "text": "".join(generator.choices("mnopqr", k=5)) + "xy"[at % 2] * 5,
            "label": "ab"[at % 2],
            "patient_id": f"P{at}",
        }
        for at in range(500)
    ]
    texts.write_text("\n".join(row["text"] for row in rows[300:]))
    data = write_rows(tmp_path / "rows.jsonl", rows[:300])
    run(
        "draft",
        data,
        "--model=folder:random-llama",
        cache,
        "--epsilon=8",
        "--freeze-a",
        f"--public-texts={texts}",
        "--secure-aggregation",
        "--out",
        file,
    )
    file.write_text(file.read_text().replace("epsilon = 8.0", "epsilon = 6.0"))
    run("check", file, data, cache, "--out", tmp_path / "records")
    Task.load(file).update(public_texts="records/train.jsonl").save(leaky := tmp_path / "leaky.toml")
    run("submit", leaky, "--dry-run", cache, exit_code=2)
    run("submit", file, "--dry-run", cache, "--out", tmp_path)
    privacy = read_spec(tmp_path / "task.json").privacy
    assert (privacy.unit, privacy.epsilon) == ("patient", 6)
    options = (
        "--spec",
        tmp_path / "task.json",
        "--data",
        tmp_path / "records",
        cache,
        "--rounds=1",
        "--threads=1",
    )
    result = run("hospital", "leakage", *options, "--out", tmp_path / "audit.html")
    assert result["heldout_loss_nats"] < result["base_loss_nats"]
    assert read_spec(tmp_path / "task.json").training.secure_aggregation
