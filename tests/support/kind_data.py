"""Synthetic rows and tiny base models for the built-in task kinds. All are easy to learn."""

import json
import math
import random
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

Rows = list[dict[str, Any]]
_WORDS = ["the", "patient", "has", "no", "mild", "severe", "today", "and", "with", "a", "was", "seen"]


def write_rows(file: Path, rows: Iterable[Mapping[str, Any]]) -> Path:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return file


def make_table(count: int, seed: int = 0, prevalence: float = 0.4) -> Rows:
    generator = random.Random(seed)
    return [
        {
            "patient_id": f"P{seed}-{number}",
            "age": round(generator.gauss(50 + 25 * is_ill, 10), 1),
            "lactate": None if number % 9 == 0 else round(generator.gauss(2 + is_ill, 0.6), 2),
            "ward": generator.choice(["icu", "surgery", "medicine"]),
            "label": "yes" if is_ill else "no",
        }
        for number in range(count)
        for is_ill in [number < prevalence * count]
    ]


def make_stays(count: int, seed: int = 0) -> Rows:
    return [row | {"label": row["age"] / 5 + 4 * (row["ward"] == "icu")} for row in make_table(count, seed)]


def make_follow_up(count: int, seed: int = 0) -> Rows:
    """Return censored durations in days, with a constant hazard of exp(`score`) / 1,000."""
    generator, rows = random.Random(seed), []
    for number in range(count):
        score, lost = round(generator.gauss(0, 1), 2), generator.uniform(0, 1500)
        time = generator.expovariate(math.exp(score) / 1000)
        outcome = {"duration": round(min(time, lost)), "event": int(time < lost)}
        rows.append({"patient_id": f"P{seed}-{number}", "score": score, "sex": "FM"[number % 2], **outcome})
    return rows


def make_series(count: int, seed: int = 0) -> Rows:
    generator = random.Random(seed)
    return [
        {
            "subject": f"P{seed}-{number}",
            "values": [
                round(generator.gauss(140 + 50 * math.sin(number + step / 4), 1), 1)
                for step in range(40 + number % 7)
            ],
        }
        for number in range(count)
    ]


def make_sentences(count: int, seed: int = 0) -> Rows:
    generator, rows = random.Random(seed), []
    for number in range(count):
        before, after = (generator.choices(_WORDS, k=generator.randint(2, 5)) for _ in range(2))
        disease = ["lung", "cancers"][: 2 * (number % 2)]
        words = [*before, *disease, *after]
        tags = ["O"] * len(before) + ["B-Disease", "I-Disease"][: len(disease)] + ["O"] * len(after)
        rows.append(
            {"words": words, "tags": tags, "text": " ".join(words), "label": "yes" if disease else "no"}
        )
    return rows


def make_images(count: int, seed: int = 0) -> Rows:
    generator = random.Random(seed)
    return [
        {
            "pixels": bytes(
                generator.randrange(100) + 150 * (number % 2 and at < 48) for at in range(144)
            ).hex(),
            "label": "pneumonia" if number % 2 else "normal",
        }
        for number in range(count)
    ]


def save_tiny_encoder(folder: Path, model_type: str = "bert", positions: int = 64) -> Path:
    """Save a masked language model, which has neither a pooler nor a classification head."""
    import torch
    from transformers import AutoConfig, AutoModelForMaskedLM, BertTokenizer

    tokens = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "lung", "cancer", "##s", *_WORDS]
    BertTokenizer(vocab={token: index for index, token in enumerate(tokens)}).save_pretrained(folder)
    sizes = {"hidden_size": 32, "num_hidden_layers": 2, "num_attention_heads": 2, "intermediate_size": 32}
    if model_type == "distilbert":
        sizes["hidden_dim"] = sizes.pop("intermediate_size")
    config = AutoConfig.for_model(
        model_type,
        vocab_size=len(tokens),
        max_position_embeddings=positions,
        pad_token_id=0,
        initializer_range=0.1,
        **sizes,
    )
    torch.manual_seed(0)
    AutoModelForMaskedLM.from_config(config).save_pretrained(folder)
    return folder


def save_tiny_image_model(folder: Path, model_type: str) -> Path:
    """Save a `resnet` or a `vit` whose head has five labels."""
    import torch
    from transformers import AutoConfig, AutoModelForImageClassification

    sizes = {
        "resnet": {"embedding_size": 8, "hidden_sizes": [8, 16], "depths": [1, 1]},
        "vit": {"hidden_size": 32, "num_hidden_layers": 2, "num_attention_heads": 2, "intermediate_size": 32},
    }[model_type]
    config = AutoConfig.for_model(model_type, image_size=16, patch_size=8, num_labels=5, **sizes)
    torch.manual_seed(0)
    AutoModelForImageClassification.from_config(config).save_pretrained(folder)
    (folder / "preprocessor_config.json").write_text(
        '{"image_mean": [0.5, 0.4, 0.3], "image_std": [0.2, 0.2, 0.2]}'
    )
    return folder
