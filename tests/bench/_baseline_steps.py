"""Baseline for ``inner``: runs one hospital's training steps in a single-threaded process.

    python -m tests.bench._baseline_steps SPEC PARENT MODEL_CACHE DATA_FOLDER ROUNDS

Prints the durations of the imports, the model loading and each round's steps as JSON.
"""

import json
import sys
import time
from pathlib import Path

from contracts.task import TaskSpec
from tier_local.common.compute import ComputeOptions
from tier_local.learning.data.records import TRAINING_FILE, read_records
from tier_local.learning.kinds import load_kind
from tier_local.learning.models import model_cache as cache


def main(spec_file: str, parent_file: str, model_cache: str, data_folder: str, rounds: str) -> None:
    """Train on the batches that the site draws in each round, and print the durations."""
    start_s = time.perf_counter()

    from tier_local.learning.kinds.language.encoding import Encoder
    from tier_local.learning.models.tokenizer import load_tokenizer
    from tier_local.learning.training.batches import batch_seed
    from tier_local.learning.training.learner import Learner

    imports_s = time.perf_counter() - start_s
    spec = TaskSpec.parse(Path(spec_file).read_bytes())
    data = Path(parent_file).read_bytes()
    parent = spec.manifest.decode(data)
    start_s = time.perf_counter()
    base = cache.find(spec.base_model, Path(model_cache))
    encoder = Encoder(load_tokenizer(base), spec.data)
    learner = Learner(load_kind(spec.data, base), spec, ComputeOptions(threads=1))
    model_s = time.perf_counter() - start_s
    steps_s = []
    examples = encoder.encode(read_records(Path(data_folder) / TRAINING_FILE, spec.data)).examples
    for number in range(1, int(rounds) + 1):
        seed = batch_seed(spec.training.seed, Path(data_folder).name, spec.initial_adapter_digest, number)
        start_s = time.perf_counter()
        learner.train(parent, examples, seed, number, lambda _done, _total: None)
        steps_s.append(time.perf_counter() - start_s)
    sys.stdout.write(json.dumps({"imports_s": imports_s, "model_s": model_s, "steps_s": steps_s}) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
