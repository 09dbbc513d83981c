"""Baseline for ``inner``: runs each hospital's training steps in one process, without a federation.

    python -m tests.bench._baseline_steps SPEC PARENT MODEL_CACHE THREADS DATA_FOLDER…

Prints the durations of the imports, the model loading and the steps as JSON.
"""

import json
import sys
import time
from pathlib import Path

from contracts.task import TaskSpec
from contracts.task.parent import extract_adapter
from tier_local.training import model_cache as cache
from tier_local.training.records import TRAINING_FILE, read_records


def main(spec_file: str, parent_file: str, model_cache: str, threads: str, *data_folders: str) -> None:
    """Train on each data folder in turn and print the durations."""
    start_s = time.perf_counter()

    from tier_local.training.encoding import Encoder, load_tokenizer
    from tier_local.training.learner import Learner, batch_seed

    imports_s = time.perf_counter() - start_s
    spec = TaskSpec.parse(Path(spec_file).read_bytes())
    data = Path(parent_file).read_bytes()
    parent = extract_adapter(spec, data)
    start_s = time.perf_counter()
    base = cache.find(spec.base_model, Path(model_cache))
    encoder = Encoder(load_tokenizer(base), spec.data)
    learner = Learner(base, spec, encoder, int(threads))
    model_s = time.perf_counter() - start_s
    steps_s = []
    for number, folder in enumerate(data_folders, start=1):
        examples = encoder.encode(read_records(Path(folder) / TRAINING_FILE, spec.data)).examples
        seed = batch_seed(spec.training.seed, f"hospital-{number}", spec.initial_adapter_digest, 1)
        start_s = time.perf_counter()
        learner.train(parent, examples, seed, 1, lambda _done, _total: None)
        steps_s.append(time.perf_counter() - start_s)
    sys.stdout.write(json.dumps({"imports_s": imports_s, "model_s": model_s, "steps_s": steps_s}) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
