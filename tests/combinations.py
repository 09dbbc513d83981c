"""Digests of a round for each combination of model and features, to show that a change alters no result.

Each row trains and votes at three hospitals under their policies. Floating-point results depend on the
processor, so compare two commits on one machine:

    git switch main      && python -m tests.combinations --out var/before.json
    git switch my-change && python -m tests.combinations --compare var/before.json
"""

import argparse
import json
import sys
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from contracts.digests import sha256_digest
from contracts.task.base_model import FolderSource
from deploy.demo import random_llama
from tests.support import kind_data
from tests.support.local_policies import with_privacy
from tests.support.seeded_noise import seed_noise
from tests.support.simulated_network import TABLE, SimulatedNetwork
from tier_local.learning.models import model_cache
from tier_local.privacy.keys import Identity
from tier_local.site.policy.egress import EgressEvent, read_rows


@dataclass(frozen=True)
class Model:
    """A draft's data and adapter, with functions that make its rows and its base model."""

    data: dict[str, Any]
    adapter: dict[str, Any]
    make_rows: Callable[[int, int], kind_data.Rows]
    save_base: Callable[[Path], object] | None = None


def _make_chats(count: int, seed: int) -> kind_data.Rows:
    return [
        {
            "messages": [
                {"role": "user", "content": row["text"][:20]},
                {"role": "assistant", "content": row["label"]},
            ]
        }
        for row in kind_data.make_sentences(count, seed)
    ]


_FULL, _LORA = {"method": "full"}, {"method": "lora", "rank": 4, "alpha": 8}
_CHAT = {"kind": "chat", "template": "plain", "max_tokens": 64}
_TEXTS = TABLE["data"] | {"kind": "text-classification", "inputs": ["text"], "options": {"max_tokens": 32}}
_IMAGES = {
    "kind": "image-classification",
    "inputs": ["pixels"],
    "target": "label",
    "labels": ["normal", "pneumonia"],
    "options": {"image_size": 12, "channels": 1},
}
_SERIES = {
    "kind": "forecasting",
    "target": "values",
    "options": {"loss_scale": 10, "features": {"values": {"mean": 140, "std": 35}}},
}
MODELS = {
    "table": Model(TABLE["data"], _FULL, kind_data.make_table),
    "lora": Model(_CHAT, _LORA, _make_chats, random_llama.write),
    "dora": Model(_CHAT, _LORA | {"method": "dora"}, _make_chats, random_llama.write),
    "prefix": Model(
        _CHAT, {"method": "prefix_tuning", "num_virtual_tokens": 4}, _make_chats, random_llama.write
    ),
    "full": Model(_CHAT, _FULL, _make_chats, random_llama.write),
    "encoder": Model(_TEXTS, _LORA, kind_data.make_sentences, kind_data.save_tiny_encoder),
    "images": Model(_IMAGES, _FULL, kind_data.make_images),
    "series": Model(_SERIES, _FULL, kind_data.make_series),
}
_TRAINING: dict[str, dict[str, Any]] = {
    "fedavg": {},
    "private": {},
    "masked": {"secure_aggregation": True},
    "gradients": {"gradient_averaging": True, "inner_rounds": 1},
    "cyclic": {"workflow": "cyclic"},
    "swarm": {"workflow": "swarm"},
}
_PAIRS = ("private+masked", "private+cyclic", "private+swarm", "gradients+masked")
COMBINATIONS = [
    *(f"{model}+{feature}" for model in MODELS for feature in _TRAINING),
    *(f"{model}+{pair}" for model in ("table", "lora") for pair in _PAIRS),
]


def run_combination(name: str, folder: Path) -> dict[str, Any]:
    """Train and vote once; return the spec's and adapter's digests, the vote and each site's egress log."""
    network = _create_network(name, folder)
    with seed_noise(0):
        network.train()
        vote = network.evaluate(trained=network.trained).losses_nats if network.spec.has_scores else {}
    return {
        "spec": network.spec.digest,
        "adapter": sha256_digest(network.trained.read_bytes()),
        "vote": dict(vote),
        "egress": {name: list(_list_egress(each.state)) for name, each in network.hospitals.items()},
    }


def _create_network(name: str, folder: Path) -> SimulatedNetwork:
    model_name, *features = name.split("+")
    model = MODELS[model_name]
    draft = TABLE | {"data": model.data, "adapter": model.adapter}
    if model.save_base:
        source = FolderSource(kind="folder", name="base")
        model.save_base(folder / "base")
        model_cache.add(source, folder / "models", folder / "base")
        draft |= {"base_model": {"source": source.model_dump()}}
    if model_name == "lora":
        draft |= {"aggregation": {"rule": "mean", "space": "updates"}}
    if "private" in features:
        draft = with_privacy(draft)
    training = {"steps": 2, "inner_rounds": 2, "batch_size": 4, "learning_rate": 0.003}
    for feature in features:
        training |= _TRAINING[feature]
    network = SimulatedNetwork(
        folder, [model.make_rows(size, size) for size in (14, 16, 20)], draft, **training
    )
    pins = {site: Identity.for_simulation(site).fingerprint for site in network.hospitals}
    network.permit(
        share_gradients=True,
        workflows=["cyclic", "swarm"],
        peers=pins,
        secure_aggregation={"min_sites": 3} if "masked" in features else None,
    )
    return network


def _list_egress(state_folder: Path) -> Iterator[str]:
    for row in read_rows(state_folder):
        if isinstance(row.entry, EgressEvent):
            # Masking keys are random.
            yield from (
                each.kind if each.kind == "masking_key" else f"{each.kind} {each.digest}"
                for each in row.entry.payloads
            )
        else:
            # The policy's digest changes with its schema, which is no result of a round.
            yield row.entry.model_dump_json(exclude={"time_unix_s", "policy_digest"})


def main() -> int:
    """Print the table, and return 1 if it differs from the one to compare with."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--only", default="", help="run the rows whose name contains this")
    parser.add_argument("--out", type=Path, help="save the results")
    parser.add_argument("--compare", type=Path, help="results that another commit saved")
    options = parser.parse_args()
    if not (names := [name for name in COMBINATIONS if options.only in name]):
        parser.error(f"no row's name contains {options.only!r}")
    results: dict[str, Any] = {}
    expected = json.loads(options.compare.read_text()) if options.compare else results
    for name in names:
        with tempfile.TemporaryDirectory() as folder:
            results[name] = run_combination(name, Path(folder))
        cells = [
            f"{key} {sha256_digest(json.dumps(value, sort_keys=True).encode())[2:10]}"
            if value == expected.get(name, {}).get(key)
            else f"{key} DIFFERS "
            for key, value in results[name].items()
        ]
        sys.stdout.write(f"{name:24}{'  '.join(cells)}\n")
    if options.out:
        options.out.parent.mkdir(parents=True, exist_ok=True)
        options.out.write_text(json.dumps(results, indent=1))
    return int(any(results[name] != expected.get(name) for name in names))


if __name__ == "__main__":
    sys.exit(main())
