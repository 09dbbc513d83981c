"""Measures the accuracy of the demo's task on five random partitions of its data.

Every proposal counts as accepted, as in a demo without a poisoner. The seed also selects the proposers.
"""

import random
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from statistics import fmean

from contracts.adapter.manifest import Tensors, adapter_digest
from contracts.task.base_model import parse_source
from contracts.task.parent import extract_adapter
from deploy.demo import icd10
from deploy.demo.custom_data import DEMO_MODEL
from deploy.demo.hospitals import HOSPITALS
from deploy.demo.profile import DEMO, NETWORK_NAMES
from tests.bench._consortium import Consortium, next_parent, process_pool
from tests.bench._rows import Row
from tests.bench.training import MODEL_CACHE
from tier_local.runners.commands import init_adapter
from tier_local.training import model_cache
from tier_local.training.encoding import Encoder, Example, load_tokenizer
from tier_local.training.learner import batch_seed
from tier_local.training.records import TRAINING_FILE, read_records

SEEDS = range(1, 6)


def run() -> list[Row]:
    """Return the row ``demo.accuracy``."""
    model = model_cache.model_path(model_cache.add(parse_source(DEMO_MODEL), MODEL_CACHE), MODEL_CACHE)
    with tempfile.TemporaryDirectory() as name, process_pool() as pool, ThreadPoolExecutor(2) as seeds:
        folder = Path(name)
        # Build sequentially: the ICD-10 library's lazy initialisation of its code list is not thread-safe.
        for seed in SEEDS:
            icd10.build(seed, folder / str(seed), NETWORK_NAMES, len(HOSPITALS))
        spec = pool.submit(init_adapter, DEMO.draft, MODEL_CACHE, folder).result()
        initial_adapter = extract_adapter(spec, (folder / "adapter.safetensors").read_bytes())
        accuracies = list(
            seeds.map(partial(_accuracy, Consortium(model, spec, pool), initial_adapter, folder), SEEDS)
        )
    how = "mean of seeds 1 to 5 after the last round: " + ", ".join(f"{each:.3f}" for each in accuracies)
    return [Row.at_least("demo.accuracy", fmean(accuracies), "share", 0.60, how)]


def _accuracy(consortium: Consortium, parent: Tensors, folder: Path, seed: int) -> float:
    spec, data = consortium.spec, folder / str(seed)
    encoder = Encoder(load_tokenizer(consortium.model), spec.data)

    def examples(*path: str) -> list[Example]:
        return list(encoder.encode(read_records(data.joinpath(*path), spec.data)).examples)

    draw = random.Random(seed)
    for number in range(1, DEMO.terms["rounds"] + 1):
        digest = adapter_digest(spec.manifest.encode(parent))
        seeds = {site: batch_seed(spec.training.seed, site, digest, number) for site in HOSPITALS}
        trained = [
            [
                consortium.train(parent, examples(name, site, TRAINING_FILE), seeds[site], number)
                for site in seeds
            ]
            for name in draw.sample(NETWORK_NAMES, DEMO.terms["proposers"])
        ]
        parent = next_parent(trained, parent, spec, spec.aggregation.space)
    return float(
        consortium.evaluate({"last": parent}, examples("test.jsonl")).result()["last"].is_correct.mean()
    )
