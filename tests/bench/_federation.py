"""What a federation gives: nine institutes as three networks of three hospitals, beside other ways to learn.

Every way begins with the same adapter and takes the same steps. Central training has all hospitals' records
in one place, and each of its steps as many of them as all hospitals' steps together; a network alone folds
its three hospitals only.

Shapes: B held-out records of everybody.
"""

from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from contracts.adapter.manifest import Tensors
from contracts.aggregation.spec import Space
from contracts.task import TaskSpec
from contracts.task.base_model import parse_source
from deploy.demo.custom_data import DEMO_MODEL, SampledRows
from tests.bench._consortium import Consortium, next_parent, processes
from tests.bench._rows import Row
from tests.support.task_specs import task_spec
from tier_local.evaluation.intervals import bootstrap_mean
from tier_local.training import model_cache

if TYPE_CHECKING:
    from tier_local.training.encoding import Encoder, Example

HOSPITALS, HOSPITALS_PER_NETWORK = 9, 3
ROUNDS, STEPS, BATCH_RECORDS = 3, 8, 4
"""Steps are of a hospital in a round."""
RECORDS = 400
"""Of a hospital; about a tenth is held out."""
HELDOUT_RECORDS = 20
"""Of a hospital."""
MAX_TOKENS = 128


def rows(data_folder: Path, cache: Path) -> list[Row]:
    """``training.federated_vs_central_nats`` and the two like it, on the folder's nine files."""
    found = _losses(data_folder, cache)
    alone = min((name for name in found if name.startswith("alone")), key=lambda name: found[name].mean())
    what = (
        f"{ROUNDS} rounds of {STEPS} steps of {BATCH_RECORDS} records of at most {MAX_TOKENS} tokens; loss "
        + ", ".join(f"{name} {losses_B.mean():.3f}" for name, losses_B in found.items())
    )

    def row(name: str, one: str, other: str, target: float) -> Row:
        more = bootstrap_mean(found[one] - found[other])
        assert more.low is not None, f"{one} and {other} learnt the same"
        how = f"{one} less {other}, 95 % interval {more.low:+.4f} to {more.high:+.4f}; {what}"
        return Row.at_most(f"training.{name}_nats", more.value, "nats", target, how)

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
            "micro_batch_size": BATCH_RECORDS,
            "learning_rate": 1e-3,
            "schedule": {"warmup_steps": 2, "shape": "cosine", "rounds": rounds},
            "seed": 1,
        },
    )


def _losses(data_folder: Path, cache: Path) -> Mapping[str, Any]:
    """The held-out records' losses (B, nats per answer token) after each way to learn."""
    import torch

    from tier_local.training.adapters import create_initial_adapter
    from tier_local.training.encoding import Encoder, load_tokenizer
    from tier_local.training.language_model import load_model

    torch.manual_seed(1)
    model = model_cache.model_path(model_cache.add(parse_source(DEMO_MODEL), cache), cache)
    spec = _spec(STEPS, BATCH_RECORDS, ROUNDS)
    tokenizer = load_tokenizer(model)
    encoder = Encoder(tokenizer, spec.data)
    files = sorted(data_folder.glob("*.jsonl*"))
    if len(files) != HOSPITALS:
        raise SystemExit(f"{data_folder} has {len(files)} files of records, and {HOSPITALS} are needed")
    train, heldout = zip(*(_records(file, spec, encoder, tokenizer) for file in files), strict=True)
    first = create_initial_adapter(spec.adapter, load_model(model, "float32", torch.device("cpu")), seed=1)

    with processes() as pool:
        # One run, so that the optimiser keeps its memory, as it would.
        central = Consortium(model, _spec(STEPS * ROUNDS, HOSPITALS * BATCH_RECORDS, 1), pool).train(
            first, [example for examples in train for example in examples], "central", 1
        )
        consortium = Consortium(model, spec, pool)
        adapters = {"base": first, **_in_rounds(consortium, first, train), "central": central.result()}
        measured = [consortium.measure(adapters, examples) for examples in heldout]
    return {name: np.concatenate([each.result()[name].losses_nats for each in measured]) for name in adapters}


def _in_rounds(
    consortium: Consortium, first: Tensors, train: Sequence[Sequence["Example"]]
) -> dict[str, Tensors]:
    """What all networks have after all rounds, by either fold, and what each has alone."""

    def of_network(network: int, parent: Tensors, number: int) -> list[Future[Tensors]]:
        hospitals = range(network * HOSPITALS_PER_NETWORK, (network + 1) * HOSPITALS_PER_NETWORK)
        return [
            consortium.train(parent, train[each], f"{each} in round {number}", number) for each in hospitals
        ]

    everybody = range(HOSPITALS // HOSPITALS_PER_NETWORK)
    # The first round is the same, whoever is folded with whom.
    after_first = [of_network(network, first, 1) for network in everybody]

    def last(networks: Sequence[int], space: Space) -> Tensors:
        parent = next_parent([after_first[network] for network in networks], first, space)
        for number in range(2, ROUNDS + 1):
            parent = next_parent([of_network(network, parent, number) for network in networks], parent, space)
        return parent

    alone = {f"alone {network + 1}": last([network], "updates") for network in everybody}
    return {"federated": last(everybody, "updates"), "by factors": last(everybody, "factors"), **alone}


def _records(
    file: Path, spec: TaskSpec, encoder: "Encoder", tokenizer: Any
) -> tuple[Sequence["Example"], Sequence["Example"]]:
    """A hospital's examples to learn from, and those held out, with near copies on one side."""
    from tier_local.data.check import DataChecker, record_text
    from tier_local.data.layouts import Layout
    from tier_local.data.split import split_records
    from tier_local.training.records import RecordReader

    some = SampledRows.sample(file, RECORDS)
    checked = DataChecker(spec.data, tokenizer).check({some: Layout.detect(some, {})}, lambda _done: None)
    reader = RecordReader(spec.data)
    examples = encoder.encode([reader.record(line) for line in checked.lines]).examples
    texts = [record_text(line) for line in checked.lines]
    is_out = split_records(texts, np.array(checked.strata)).is_held_out.tolist()
    return (
        [example for example, is_held_out in zip(examples, is_out, strict=True) if not is_held_out],
        [example for example, is_held_out in zip(examples, is_out, strict=True) if is_held_out][
            :HELDOUT_RECORDS
        ],
    )
