"""Compares Collegium with flat FedAvg on slow links: a hospital's bytes, and the time to reach a loss.

A slow link has 100 Mbit/s and a round trip of 50 ms. With `slow_hub`, everybody shares one such link to the
hub, or to flat FedAvg's server. With `slow_hospitals`, each hospital has its own, to its server.
"""

import json
import math
import random
from collections.abc import Iterator
from contextlib import closing
from functools import cache, partial
from pathlib import Path
from typing import Any

import torch
from transformers import LlamaConfig, LlamaForCausalLM

import collegium
from contracts.protocol.messages import MAX_PROPOSERS
from contracts.task.communication import count_hospital_bytes
from deploy.consortium.consortium import Consortium
from deploy.consortium.in_process import InProcessConsortium
from deploy.consortium.layout import RunLayout
from deploy.consortium.partition import write_partition
from deploy.demo import random_llama
from tests.bench._engines import run_isolated
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.bench._tasks import make_scratch_folder
from tests.bench._wan_task import FLAT_ROUNDS, HOSPITALS_PER_NETWORK, NETWORKS, WanTask
from tests.support.transfers import record_transfers

_HOSPITAL_RECORDS = 200 if TINY else 1_250
"""Enough for the most inner rounds that a draft chooses."""
_LANGUAGE_NETWORKS = 3
_BLOCK = {"hidden_size": 576, "intermediate_size": 1536, "num_attention_heads": 9, "num_key_value_heads": 3}
"""SmolLM2-135M's. The bytes are proportional to the number of blocks, and do not depend on the weights."""


def run() -> Iterator[Row]:
    """Yield the rows of all parts."""
    for part in PARTS.values():
        yield from part()


def _measure_bytes() -> Iterator[Row]:
    consortium = _create_language_consortium(make_scratch_folder())
    spec, rounds = consortium.task.spec, consortium.task.terms.rounds
    with record_transfers() as sizes_bytes, closing(InProcessConsortium(consortium)) as playing:
        parent = consortium.read_initial_adapter()
        # Without early stopping, because the toy task is soon learnt.
        for number in range(1, rounds + 1):
            parent = playing.play_round(number, parent).model
    ours_bytes = sum(sizes_bytes) / (_LANGUAGE_NETWORKS * rounds)
    flat_bytes = 2 * spec.manifest.file_bytes
    max_bytes = (
        ours_bytes
        + count_hospital_bytes(spec, MAX_PROPOSERS)
        - count_hospital_bytes(spec, _LANGUAGE_NETWORKS)
    )
    how = (
        f"all files on a hospital's link, with the first parent and the proposals of {_LANGUAGE_NETWORKS} "
        f"networks, in {rounds} rounds of {spec.training.inner_rounds} inner rounds of an unedited draft: "
        f"{ours_bytes / 1e6:.2f} MB per round, against two adapters ({flat_bytes / 1e6:.2f} MB); calculated "
        f"for {MAX_PROPOSERS} networks: {max_bytes / flat_bytes:.2f}"
    )
    yield Row.at_most("wan.hospital_bytes_vs_flat", ours_bytes / flat_bytes, "×", 1.5, how)


def _create_language_consortium(folder: Path) -> Consortium:
    """Draft a task for a random model with one block, and give it to networks of one hospital."""
    random_llama.write(model := folder / "model")
    if not TINY:
        config: Any = LlamaConfig(vocab_size=257, eos_token_id=256, num_hidden_layers=1, **_BLOCK)
        torch.manual_seed(1)
        LlamaForCausalLM(config).save_pretrained(model)
    draw, count = random.Random(1), _LANGUAGE_NETWORKS * _HOSPITAL_RECORDS
    texts = ("".join(draw.choices("abcdefgh", k=8)) for _ in range(count))
    rows = [{"text": text, "label": "xy"[text[-1] > "d"]} for text in texts]
    task = collegium.draft(
        rows[:_HOSPITAL_RECORDS],
        model,
        private=False,
        one_row_per_person=True,
        model_cache=folder / "models",
        warn=lambda _: None,
    )
    partition = {
        f"network-{number + 1}": {"hospital": range(number, count, _LANGUAGE_NETWORKS)}
        for number in range(_LANGUAGE_NETWORKS)
    }
    layout, task = RunLayout(folder / "run"), task.update(rounds=1) if TINY else task
    folders = write_partition(task.check(rows), partition, layout.data)
    return Consortium.create(task.build(layout.task), folders, layout, task.model_cache)


def _measure_time(topology: str, target: float) -> Iterator[Row]:
    # With the tiny form's one client, flat FedAvg's topologies are the same.
    task, flat_s, flat_nats = _run_flat("slow_hub" if TINY else topology)
    rounds = _run_system("_wan_collegium", task, topology, str(flat_nats))
    ours_s = next((seconds for seconds, nats in rounds if nats <= flat_nats), math.inf)
    how = (
        f"from a task's submission, with {NETWORKS} × {HOSPITALS_PER_NETWORK} hospitals and an MLP of "
        f"{task.built.spec.manifest.file_bytes / 1e6:.0f} MB: NVFlare's FedAvg has {flat_nats:.3f} nats "
        f"after {FLAT_ROUNDS} rounds and {flat_s:.0f} s; Collegium's rounds: "
        + ", ".join(f"{nats:.3f} at {seconds:.0f} s" for seconds, nats in rounds)
    )
    yield Row.at_most(f"wan.time_to_loss_vs_flat.{topology}", ours_s / flat_s, "×", target, how)


@cache
def _run_flat(topology: str) -> tuple[WanTask, float, float]:
    """Create a task, and return it with flat FedAvg's seconds and test loss."""
    task = WanTask.create(make_scratch_folder())
    ((seconds, nats),) = _run_system("_wan_nvflare", task, topology)
    return task, seconds, nats


def _run_system(module: str, task: WanTask, *arguments: str) -> list[tuple[float, float]]:
    """Run one system, and return the seconds and the test loss after each round that it reports."""
    run_isolated(module, str(task.folder), *arguments)
    return [(seconds, nats) for seconds, nats in json.loads((task.folder / "rounds.json").read_bytes())]


PARTS = {
    "bytes": _measure_bytes,
    "slow_hub": partial(_measure_time, "slow_hub", 0.8),
    "slow_hospitals": partial(_measure_time, "slow_hospitals", 1.3),
}
