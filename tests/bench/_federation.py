"""Compares federated training (three networks of three hospitals) with central and isolated training.

All variants start from the same adapter and take the same number of steps. Central training pools all
records, and its batch is as large as all hospitals' batches together. A network that trains alone aggregates
only its own three hospitals.

Shapes: B is the number of held-out records of all hospitals.
"""

from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from contracts.adapter.manifest import Manifest, Tensors
from contracts.aggregation.spec import Space
from contracts.task import TaskSpec
from contracts.task.base_model import parse_source
from deploy.demo.custom_data import DEMO_MODEL, SampledRows
from tests.bench._consortium import Consortium, next_parent, process_pool
from tests.bench._rows import Row
from tests.support.task_specs import task_spec
from tier_local.evaluation.intervals import bootstrap_mean
from tier_local.training import model_cache

if TYPE_CHECKING:
    from tier_local.training.encoding import Encoder, Example

HOSPITALS, HOSPITALS_PER_NETWORK = 9, 3
ROUNDS, STEPS, BATCH_SIZE = 3, 8, 4
"""STEPS is per hospital and round."""
RECORDS = 400
"""Per hospital; about a tenth is held out."""
HELDOUT_RECORDS = 20
"""Per hospital."""
MAX_TOKENS = 128


def rows(data_folder: Path, cache: Path) -> list[Row]:
    """Return the three ``training.*_nats`` rows for the folder's nine files."""
    losses = _losses(data_folder, cache)
    alone = min((name for name in losses if name.startswith("alone")), key=lambda name: losses[name].mean())
    setup = (
        f"{ROUNDS} rounds of {STEPS} steps of {BATCH_SIZE} records of at most {MAX_TOKENS} tokens; loss "
        + ", ".join(f"{name} {losses_B.mean():.3f}" for name, losses_B in losses.items())
    )

    def row(name: str, one: str, other: str, target: float) -> Row:
        difference = bootstrap_mean(losses[one] - losses[other])
        assert difference.low is not None, f"{one} and {other} have identical losses"
        how = f"{one} minus {other}, 95% interval {difference.low:+.4f} to {difference.high:+.4f}; {setup}"
        return Row.at_most(f"training.{name}_nats", difference.value, "nats", target, how)

    return [
        row("federated_vs_central", "federated", "central", 0.05),
        row("federated_vs_best_alone", "federated", alone, 0),
        row("refit_vs_factors", "federated", "by factors", 0),
    ]


def _spec(steps: int, batch_size: int, rounds: int) -> TaskSpec:
    return task_spec(
        adapter={"method": "lora", "rank": 16, "alpha": 32, "layers_to_transform": list(range(20, 30))},
        data={"kind": "chat", "max_tokens": MAX_TOKENS, "too_long": "cut"},
        training={
            "steps": steps,
            "batch_size": batch_size,
            "micro_batch_size": BATCH_SIZE,
            "learning_rate": 1e-3,
            "schedule": {"warmup_steps": 2, "shape": "cosine", "rounds": rounds},
            "seed": 1,
        },
    )


def _losses(data_folder: Path, cache: Path) -> Mapping[str, Any]:
    """Return the held-out losses (B, nats per target token) of each training variant."""
    import torch

    from tier_local.training.adapters import create_initial_adapter
    from tier_local.training.encoding import Encoder, load_tokenizer
    from tier_local.training.language_model import load_model

    torch.manual_seed(1)
    model = model_cache.model_path(model_cache.add(parse_source(DEMO_MODEL), cache), cache)
    spec = _spec(STEPS, BATCH_SIZE, ROUNDS)
    tokenizer = load_tokenizer(model)
    encoder = Encoder(tokenizer, spec.data)
    files = sorted(data_folder.glob("*.jsonl*"))
    if len(files) != HOSPITALS:
        raise SystemExit(f"{data_folder} has {len(files)} record files, but {HOSPITALS} are needed")
    train, heldout = zip(*(_split_examples(file, spec, encoder, tokenizer) for file in files), strict=True)
    initial_adapter = create_initial_adapter(
        spec.adapter, load_model(model, "float32", torch.device("cpu")), seed=1
    )

    with process_pool() as pool:
        # A single run, so that the optimiser state is never reset.
        central = Consortium(model, _spec(STEPS * ROUNDS, HOSPITALS * BATCH_SIZE, 1), pool).train(
            initial_adapter, [example for examples in train for example in examples], "central", 1
        )
        manifest = Manifest.from_tensors(initial_adapter)
        consortium = Consortium(model, spec.model_copy(update={"manifest": manifest}), pool)
        adapters = {
            "base": initial_adapter,
            **_train_federated(consortium, initial_adapter, train),
            "central": central.result(),
        }
        evaluations = [consortium.evaluate(adapters, examples) for examples in heldout]
    return {
        name: np.concatenate([each.result()[name].losses_nats for each in evaluations]) for name in adapters
    }


def _train_federated(
    consortium: Consortium, initial_adapter: Tensors, train: Sequence[Sequence["Example"]]
) -> dict[str, Tensors]:
    """Return the final adapters: federated in each aggregation space, and of each network alone."""

    def train_network(network: int, parent: Tensors, number: int) -> list[Future[Tensors]]:
        hospitals = range(network * HOSPITALS_PER_NETWORK, (network + 1) * HOSPITALS_PER_NETWORK)
        return [
            consortium.train(parent, train[each], f"{each} in round {number}", number) for each in hospitals
        ]

    all_networks = range(HOSPITALS // HOSPITALS_PER_NETWORK)
    # The first round's training is the same in every variant.
    after_first = [train_network(network, initial_adapter, 1) for network in all_networks]

    def final_adapter(networks: Sequence[int], space: Space) -> Tensors:
        parent = next_parent(
            [after_first[network] for network in networks], initial_adapter, consortium.spec, space
        )
        for number in range(2, ROUNDS + 1):
            parent = next_parent(
                [train_network(network, parent, number) for network in networks],
                parent,
                consortium.spec,
                space,
            )
        return parent

    alone = {f"alone {network + 1}": final_adapter([network], "updates") for network in all_networks}
    return {
        "federated": final_adapter(all_networks, "updates"),
        "by factors": final_adapter(all_networks, "factors"),
        **alone,
    }


def _split_examples(
    file: Path, spec: TaskSpec, encoder: "Encoder", tokenizer: Any
) -> tuple[Sequence["Example"], Sequence["Example"]]:
    """Return a hospital's training and held-out examples, keeping near-duplicates together."""
    from tier_local.data.check import DataChecker, record_text
    from tier_local.data.layouts import Layout
    from tier_local.data.split import split_records
    from tier_local.training.records import RecordReader

    sample = SampledRows.sample(file, RECORDS)
    checked = DataChecker(spec.data, tokenizer).check({sample: Layout.detect(sample, {})}, lambda _done: None)
    reader = RecordReader(spec.data)
    examples = encoder.encode([reader.record(line) for line in checked.lines]).examples
    texts = [record_text(line) for line in checked.lines]
    held_out_mask = split_records(texts, np.array(checked.strata)).is_held_out.tolist()
    return (
        [example for example, is_held_out in zip(examples, held_out_mask, strict=True) if not is_held_out],
        [example for example, is_held_out in zip(examples, held_out_mask, strict=True) if is_held_out][
            :HELDOUT_RECORDS
        ],
    )
