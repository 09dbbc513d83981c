"""The public data sets of the benchmarks: files in the folder `DATA`, and embeddings of ICD-10 codes."""

import gzip
import json
import os
import random
from functools import cache
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from collegium.common.system.files import atomic_writer
from deploy.demo.icd10 import CODES_PER_LETTER, LETTERS, list_codes
from tests.bench._size import TINY
from tests.support.kind_data import Rows
from tier_local.common.files import DEFAULT_CACHE

_ENCODER, _COMPONENTS, _BATCH_SIZE = "sentence-transformers/all-MiniLM-L6-v2", 64, 64
_EMBEDDINGS_FILE = (
    DEFAULT_CACHE.with_name("collegium-bench") / f"icd-minilm-{CODES_PER_LETTER}x{_COMPONENTS}.npz"
)


def read_rows(name: str, tiny: Rows) -> Rows:
    """Read `DATA/NAME.jsonl.gz`. A benchmark's tiny form gets the given rows instead."""
    if TINY:
        return tiny
    with gzip.open(Path(os.environ["DATA"], f"{name}.jsonl.gz")) as file:
        return list(map(json.loads, file))


@cache
def load_icd_embeddings() -> dict[str, NDArray[np.float64]]:
    """Return principal components of the descriptions' embeddings, `(codes, components)`, by first letter.

    They are computed once, and kept beside the model cache. The tiny form gets random clusters.
    """
    if TINY:
        generator = np.random.RandomState(0)
        return {letter: 2 * generator.randn(4) + generator.randn(60, 4) for letter in LETTERS}
    if not _EMBEDDINGS_FILE.exists():
        texts = {
            letter: [code.text for code in random.Random(0).sample(codes, len(codes))[:CODES_PER_LETTER]]
            for letter, codes in list_codes().items()
        }
        vectors = _embed([text for each in texts.values() for text in each])
        vectors -= vectors.mean(axis=0)
        vectors = vectors @ np.linalg.svd(vectors, full_matrices=False).Vh[:_COMPONENTS].T
        letters = np.repeat(list(texts), list(map(len, texts.values())))
        _EMBEDDINGS_FILE.parent.mkdir(parents=True, exist_ok=True)
        with atomic_writer(_EMBEDDINGS_FILE) as file:
            np.savez(file, vectors=vectors / vectors.std(), letters=letters)
    with np.load(_EMBEDDINGS_FILE) as stored:
        return {letter: stored["vectors"][stored["letters"] == letter] for letter in LETTERS}


def _embed(texts: list[str]) -> NDArray[np.float64]:
    import torch
    from transformers import AutoModel, AutoTokenizer

    tokenizer, model = AutoTokenizer.from_pretrained(_ENCODER), AutoModel.from_pretrained(_ENCODER)
    order = np.argsort(list(map(len, tokenizer(texts)["input_ids"])), kind="stable")
    vectors = np.zeros((len(texts), model.config.hidden_size))
    for indices in np.array_split(order, len(texts) // _BATCH_SIZE):
        batch = tokenizer([texts[index] for index in indices], padding=True, return_tensors="pt")
        with torch.inference_mode():
            hidden_BTH, mask_BT1 = model(**batch).last_hidden_state, batch["attention_mask"].unsqueeze(2)
        vectors[indices] = ((hidden_BTH * mask_BT1).sum(dim=1) / mask_BT1.sum(dim=1)).numpy()
    return vectors
