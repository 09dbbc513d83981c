"""Measures what a site's private step costs besides the model's arithmetic.

One hospital with the default policy trains the task that `draft` gives for its notes, which has differential
privacy with shared noise. A step is the site's work on three requests: the gradient, its masking, and the
unmasking.
"""

import json
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np

from deploy.demo import random_llama
from tier_local.common.network import Network, Site
from tier_local.learning.tasks.drafting import draft
from tier_local.learning.training import dp_sgd
from tier_local.messages import Meta, decode_request
from tier_local.runners import commands, in_process
from tier_local.site.handlers import handle_request
from tier_local.site.settings import SiteFile

STEPS = 6
NOTES_PER_PATIENT = 5
_WORDS = [f"finding{number:03}" for number in range(256)]
_WORDS_PER_NOTE = 372
"""4 KB."""
_DRAFT_RECORDS = 200


def measure_overhead_s(records: int) -> float:
    """Return the median seconds of a site's private step, without the model's passes and the clipping.

    Args:
        records: The number of the site's training records, each a note of 4 KB.
    """
    with tempfile.TemporaryDirectory(prefix="collegium-bench-") as folder:
        return statistics.median(measure_steps_s(Path(folder), records))


def measure_steps_s(folder: Path, records: int) -> list[float]:
    """Return the overhead of each step of one round. The first includes loading the model and the records."""
    _write_model(folder / "model")
    (data_folder := folder / "records").mkdir()
    with (data_folder / "train.jsonl").open("w") as file:
        file.writelines(json.dumps(note) + "\n" for note in _generate_notes(records))
    sample = list(_generate_notes(_DRAFT_RECORDS))
    task = draft(
        sample, folder / "model", patient="patient", model_cache=folder / "models", warn=lambda _: None
    )
    # Notes are cut after they are tokenized, which saves only arithmetic.
    task = task.update(hospital_size=records // NOTES_PER_PATIENT, data={"max_tokens": 16, "too_long": "cut"})
    # The sampling rate stays that of the whole round.
    assert task.spec.privacy is not None
    task = task.update(training={"steps": STEPS}, privacy={"sample_rate": task.spec.privacy.sample_rate})
    spec = task.build(folder).spec
    assert spec.shares_noise
    site = Site(name="hospital", data_folder=data_folder)
    network = Network(name="network", sites=(site,), model_cache=folder / "models", device="cpu")
    seconds, sum_gradients, step = defaultdict[int, float](float), dp_sgd.sum_clipped_gradients, 0

    def time_request(site: SiteFile, message: Meta, *arguments: Any) -> Meta:
        nonlocal step
        step, start_s = decode_request(message).inner_round.number, time.perf_counter()
        reply = handle_request(site, message, *arguments)
        seconds[step] += time.perf_counter() - start_s
        return reply

    def time_arithmetic(*arguments: Any, **options: Any) -> Any:
        start_s = time.perf_counter()
        result = sum_gradients(*arguments, **options)
        seconds[step] -= time.perf_counter() - start_s
        return result

    job = commands.describe_job("train", spec, folder / "adapter.safetensors")
    with (
        patch.object(in_process, "handle_request", time_request),
        patch.object(dp_sgd, "sum_clipped_gradients", time_arithmetic),
    ):
        commands.train(network, *job, folder / "out")
    return list(seconds.values())


def _generate_notes(records: int) -> Iterator[dict[str, str]]:
    random = np.random.default_rng(0)
    for number in range(records):
        words = random.integers(len(_WORDS), size=_WORDS_PER_NOTE).tolist()
        text = " ".join(_WORDS[word] for word in words)
        yield {"text": text, "patient": f"{number // NOTES_PER_PATIENT:032x}"}


def _write_model(folder: Path) -> None:
    """Write the tiny Llama with a token for each word, instead of one for each byte."""
    from tokenizers import Tokenizer, models, pre_tokenizers

    random_llama.write(folder)
    tokenizer = Tokenizer(models.WordLevel({word: id_ for id_, word in enumerate(_WORDS)}, _WORDS[0]))
    tokenizer.pre_tokenizer = pre_tokenizers.WhitespaceSplit()
    tokenizer.add_special_tokens([json.loads((folder / "tokenizer_config.json").read_text())["eos_token"]])
    tokenizer.save(str(folder / "tokenizer.json"))
