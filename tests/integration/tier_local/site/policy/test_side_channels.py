"""A server or a proposer cannot make a hospital's replies single out one record."""

import json
import random
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

import collegium
from contracts.adapter.manifest import FloatArray, Tensors
from contracts.digests import sha256_digest
from contracts.job import PARENT
from contracts.task import TaskSpec
from contracts.task.base_model import FolderSource
from deploy.demo import random_llama
from tests.support.local_policies import approve_if_open, policy_fields
from tests.support.local_world import draft, write_records
from tests.support.replies import decode_refusal_rule, decode_success
from tests.support.site_requests import build_request
from tests.support.task_specs import changed
from tests.support.transport_double import TransportDouble
from tier_local.common.compute import ComputeOptions
from tier_local.common.rules import Rule
from tier_local.learning.data.records import Message, Record, read_records
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.language.encoding import Encoder
from tier_local.learning.models import model_cache
from tier_local.learning.models.language_model import load_model
from tier_local.learning.models.tokenizer import load_tokenizer
from tier_local.learning.training.label_offsets import with_offsets
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.scoring import MAX_LOSS_NATS
from tier_local.messages import Meta, encode_request
from tier_local.site import handlers
from tier_local.site.policy import consent
from tier_local.site.policy.egress import EgressEvent, read_rows
from tier_local.site.settings import SiteFile
from tier_local.transfers import publish_chunks

TRIGGER = "q"
"""A letter that ``write_records`` never uses."""


class Task:
    """A tiny task whose adapter is on the first block, where a token's input is its embedding."""

    def __init__(self, folder: Path) -> None:
        self.cache = folder / "models"
        random_llama.write(folder / "made")
        adapter = {
            "method": "lora",
            "rank": 2,
            "alpha": 2,
            "target_modules": ["v_proj"],
            "layers_to_transform": [0],
        }
        (folder / "draft.json").write_text(json.dumps(draft(adapter=adapter)))
        source = FolderSource(kind="folder", name="random-llama")
        model_cache.add(source, self.cache, folder / "made")
        self.spec = collegium.Task.load(folder / "draft.json", self.cache).build(folder / "task").spec
        self.initial_adapter = self.spec.manifest.decode(
            (folder / "task" / "adapter.safetensors").read_bytes()
        )
        self.model_folder = model_cache.find(self.spec.base_model, self.cache)
        self.encoder = Encoder(load_tokenizer(self.model_folder), self.spec.data)

    def build_trap(self) -> dict[str, FloatArray]:
        """Build an adapter that overflows on the trigger, and changes nothing on other letters."""
        model: Any = load_model(self.model_folder, "float32", torch.device("cpu")).model
        inputs_VH = model.layers[0].input_layernorm(model.embed_tokens.weight).double().numpy()
        tokens = [0, *load_tokenizer(self.model_folder).encode(f"mnopxy\n{TRIGGER}")]
        wanted = 4.0 * (np.array(tokens) == tokens[-1])
        row_H = np.linalg.lstsq(inputs_VH[tokens], wanted)[0]
        name_a, name_b = sorted(self.initial_adapter)
        cancelling = np.zeros_like(self.initial_adapter[name_b])
        cancelling[0] = 2.0**127, -(2.0**127)
        return {name_a: np.stack([row_H, row_H]).astype(np.float32), name_b: cancelling}


@pytest.fixture(scope="module")
def task(tmp_path_factory: pytest.TempPathFactory) -> Task:
    return Task(tmp_path_factory.mktemp("task"))


pytestmark = pytest.mark.usefixtures("no_memory_limit")


def make_site(folder: Path, task: Task, *more_lines: str, **policy: Any) -> SiteFile:
    """Create a hospital with 20 ordinary records plus these lines."""
    for name in ("train.jsonl", "heldout.jsonl"):
        write_records(folder / "records" / name, 20, random.Random(1))
        with (folder / "records" / name).open("a") as file:
            file.writelines(f"{line}\n" for line in more_lines)
    (folder / "policy.json").write_text(json.dumps(policy_fields(**{"min_group_records": 5} | policy)))
    (folder / "policy.json").chmod(0o600)
    return SiteFile(
        site="hospital-1",
        data_folder=folder / "records",
        model_cache=task.cache,
        threads=1,
        progress_file=folder / "progress.json",
        policy_file=folder / "policy.json",
        state_folder=folder / "state",
    )


def send_request(site: SiteFile, spec: TaskSpec, parent: Tensors, kind: str, **more: Any) -> Meta:
    approve_if_open(site.policy_file, spec)
    transport = TransportDouble()
    fields: Mapping[str, Any] = {
        "kind": kind,
        "parent_digest": sha256_digest(spec.manifest.encode(parent)),
        "round_number": 1,
        "adapters": {
            PARENT: publish_chunks(transport, spec.manifest.iter_chunks(parent), site.data_folder.parent)
        },
    }
    return handlers.handle_request(site, encode_request(build_request(spec, **fields, **more)), transport)


def line(text: str, label: str = "a") -> str:
    return json.dumps({"text": text, "label": label})


def make_records(*texts: str) -> list[Record]:
    return [Record((Message(role="user", content=text),), int(text[-1] == "y")) for text in texts]


def test_an_overflow_counts_as_the_clip_value_and_spares_the_other_records(task: Task) -> None:
    learner, trap = (
        Learner(load_kind(task.spec.data, task.model_folder), task.spec, ComputeOptions(threads=1)),
        {"trap": task.build_trap()},
    )
    # They have a common prefix, so they share a pack.
    examples = task.encoder.encode(make_records(*(f"mnopmnop{end}" for end in f"mnxy{TRIGGER}"))).examples
    assert np.isnan(learner.evaluate_per_example(trap, examples, lambda *_: None)["trap"]).sum() > 1
    without, with_it = (learner.evaluate(trap, some, lambda *_: None) for some in (examples[:-1], examples))
    assert with_it["trap"].loss_sums[0] - without["trap"].loss_sums[0] == pytest.approx(
        MAX_LOSS_NATS, abs=1e-3
    )


def test_overflowing_record_contributes_nothing_and_training_continues(task: Task) -> None:
    training = {"steps": 1, "batch_size": 8, "learning_rate": 0.01, "seed": 1}
    # A scale this small keeps the other records' gradients finite.
    adapter = task.spec.adapter.model_dump(mode="json") | {"alpha": 1e-30}
    spec, trap = changed(task.spec, training=training, adapter=adapter), task.build_trap()
    learner = Learner(load_kind(spec.data, task.model_folder), spec, ComputeOptions(threads=1))
    examples = task.encoder.encode(make_records("mnopm", "mnopx", "mnopy", f"mnop{TRIGGER}")).examples
    examples = with_offsets(examples, np.zeros(2))
    without, with_it = (
        learner.train(trap, some, "s", 1, lambda *_: None) for some in (examples[:-1], examples)
    )
    assert (without.dropped_examples, with_it.dropped_examples) == (0, 1)
    assert np.isfinite([with_it.first_loss_nats, with_it.last_loss_nats]).all()
    name = min(trap)
    assert (with_it.tensors[name] != trap[name]).any()
    np.testing.assert_allclose(with_it.tensors[name], without.tensors[name], atol=1e-4)


@pytest.mark.parametrize("odd", [line("mnopx", "rare"), line("m" * 100), line(" "), "not JSON"])
def test_a_record_that_does_not_fit_the_task_changes_no_reply(task: Task, tmp_path: Path, odd: str) -> None:
    sites = make_site(tmp_path / "without", task), make_site(tmp_path / "with", task, odd)
    for kind in ("train", "evaluate"):
        for more in ({"type": "precheck"}, {"type": "dry_run"}, {}):
            one, other = (
                decode_success(send_request(site, task.spec, task.initial_adapter, kind, **more))
                for site in sites
            )
            assert one.model_dump(exclude={"adapter"}) == other.model_dump(exclude={"adapter"})
    entries = [row.entry for row in read_rows(tmp_path / "with" / "state")]
    logged = [
        each.payloads[0].kind for each in entries if isinstance(each, EgressEvent) and each.depends_on_records
    ]
    assert logged == ["dry_run", "dry_run", "adapter", "dry_run", "dry_run", "loss_sums"]


def test_a_task_for_one_rare_label_does_not_tell_whether_a_patient_has_it(task: Task, tmp_path: Path) -> None:
    spec = changed(task.spec, data=task.spec.data.model_dump(mode="json") | {"labels": ["c", "d"]})
    sites = make_site(tmp_path / "without", task), make_site(tmp_path / "with", task, line("mnopx", "c"))
    for kind, rule in (("train", Rule.MIN_RECORDS), ("evaluate", None)):
        one, other = (send_request(site, spec, task.initial_adapter, kind) for site in sites)
        assert one == other
        assert decode_refusal_rule(one) is rule
    assert "line 1: label" in (tmp_path / "with" / "state" / "site.log").read_text()


def test_a_single_record_with_a_rare_label_counts_in_the_sum_of_all(task: Task, tmp_path: Path) -> None:
    spec = changed(task.spec, data=task.spec.data.model_dump(mode="json") | {"labels": ["a", "b", "c"]})
    site = make_site(tmp_path, task, line("mnopx", "c"))
    sums = decode_success(send_request(site, spec, task.initial_adapter, "evaluate")).sums[PARENT]
    assert (sums.records, sums.pooled_records) == ((0, 0, 0), 21)


def test_a_vote_reveals_nothing_about_the_training_labels(task: Task, tmp_path: Path) -> None:
    site = make_site(tmp_path, task)
    before = decode_success(send_request(site, task.spec, task.initial_adapter, "evaluate"))
    (site.data_folder / "train.jsonl").write_text(f"{line('mnopx')}\n" * 20)
    assert decode_success(send_request(site, task.spec, task.initial_adapter, "evaluate")) == before


def test_withdrawals_take_whole_groups_out_of_a_vote(task: Task, tmp_path: Path) -> None:
    site = make_site(tmp_path, task)
    counts = [
        decode_success(send_request(site, task.spec, task.initial_adapter, "evaluate"))
        .sums[PARENT]
        .pooled_records
    ]
    with consent.open_ledger(tmp_path / "state") as ledger:
        first = read_records(site.data_folder / "heldout.jsonl", task.spec.data)[0]
        ledger.withdraw(ledger.hash_records([first]), 1)
    counts.append(
        decode_success(send_request(site, task.spec, task.initial_adapter, "evaluate"))
        .sums[PARENT]
        .pooled_records
    )
    assert counts == [20, 15]


def test_losses_of_a_few_records_stay_at_the_hospital(task: Task, tmp_path: Path) -> None:
    spec = changed(task.spec, training={"steps": 1, "batch_size": 4, "learning_rate": 0.01, "seed": 1})
    reply = decode_success(
        send_request(make_site(tmp_path, task, line("mnopx")), spec, task.initial_adapter, "train")
    )
    assert (reply.records, reply.trained_tokens, reply.first_loss_nats) == (20, 0, None)


def test_trained_token_count_does_not_reveal_the_exact_number_of_records(task: Task, tmp_path: Path) -> None:
    spec = changed(task.spec, training={"steps": 1, "batch_size": 64, "learning_rate": 0.01, "seed": 1})
    sites = make_site(tmp_path / "without", task), make_site(tmp_path / "with", task, line("mnopx"))
    assert [
        decode_success(send_request(site, spec, task.initial_adapter, "train")).trained_tokens
        for site in sites
    ] == [20, 20]


def test_a_hospital_too_small_for_a_group_does_not_stop_its_networks_vote(task: Task, tmp_path: Path) -> None:
    site = make_site(tmp_path, task, min_group_records=21)
    assert (
        decode_refusal_rule(send_request(site, task.spec, task.initial_adapter, "evaluate", type="precheck"))
        is None
    )
    sums = decode_success(send_request(site, task.spec, task.initial_adapter, "evaluate")).sums[PARENT]
    assert (sums.records, sums.pooled_records, sums.loss_sums_nats) == ((0, 0), 0, (0.0, 0.0))
