"""Initialization of LoRA from public texts, or from random ones.

Each A becomes the whitened principal directions of its layer's inputs, much as in EVA (arXiv:2410.07170).
DP-SGD adds the same noise in every direction, so the directions that B sees should be few, informative and
equally strong. Random tokens in the task's prompt find nearly the same directions as real texts do.

Shapes: N positions, I inputs of a layer, O its outputs, R rank, S labels.
"""

import math
import random
from collections.abc import Sequence
from dataclasses import replace
from itertools import cycle
from pathlib import Path
from typing import Literal

import numpy as np
import torch
from torch import Tensor
from transformers import PreTrainedTokenizerFast

from contracts.adapter.manifest import Tensors
from contracts.task.data import ChatData, Data
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import read_user_text
from tier_local.learning.data.records import Message, Record, read_records
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.kinds.language.model import CausalLmModel
from tier_local.learning.training.attached_adapter import to_numpy
from tier_local.learning.training.label_prior import Shift, apply_shift

_MAX_FILE_BYTES = 16 << 20
_MAX_POSITIONS = 2048
_DAMPING = 2.0
"""Directions up to this multiple of the weakest one are poorly estimated, and are not fully amplified."""
_RANDOM_TEXT_TOKENS = (3, 12)
_MIX_TEXTS, _MIX_BATCH_SIZE, _MIX_STEPS, _MIX_RATE = 32, 16, 20, 0.006
SHIFT_TEXTS = 8
_MAX_SHIFT_STEPS, _MAX_SHIFT_STEP, _SHIFT_TOLERANCE, _MIN_SLOPE_SHARE = 10, 1.0, 0.03, 0.25
"""The second and third are in log odds."""


def read_public_texts(path: Path, data: Data) -> Sequence[Record]:
    """Read a `.txt` file with one text per line, or else records in the format of `train.jsonl`.

    Raises:
        InvalidInputError: The file is invalid, or its records name patients.
    """
    if path.suffix != ".txt":
        records = read_records(path, data)
        if any(record.patient for record in records):
            raise InvalidInputError(f"{path} holds patients' records, which the adapter would publish")
        return records
    if isinstance(data, ChatData):
        raise InvalidInputError(f"{path}: a chat task needs public conversations, in a .jsonl file")
    lines = read_user_text(path, "the public texts", _MAX_FILE_BYTES).splitlines()
    return [Record((Message(role="user", content=line),), 0) for line in lines if line.strip()]


def generate_random_records(
    tokenizer: PreTrainedTokenizerFast, data: Data, rank: int, seed: int
) -> list[Record]:
    """Return enough records of random tokens to fit an A of this rank."""
    generator = random.Random(seed)
    tokens = sorted(set(range(tokenizer.vocab_size)).difference(tokenizer.added_tokens_decoder))

    def generate(role: Literal["user", "assistant"]) -> Message:
        text = tokenizer.decode(generator.choices(tokens, k=generator.randint(*_RANDOM_TEXT_TOKENS)))
        return Message(role=role, content=f"{text}.")

    if isinstance(data, ChatData):
        return [Record((generate("user"), generate("assistant")), 0) for _ in range(rank)]
    return [Record((generate("user"),), 0) for _ in range(2 * rank)]


def initialize_from_texts(model: CausalLmModel, adapter: Tensors, examples: Sequence[Example]) -> Tensors:
    """Return an initial LoRA adapter with new A matrices.

    The outputs of each A are as large as its layer's, so that one learning rate suits different models.

    Raises:
        InvalidInputError: The examples span fewer directions than the adapter's rank.
    """
    model.adapter.load(adapter)
    modules = {f"{name}.lora_A.weight": each for name, each in model.adapter.module.named_modules()}
    layers, tensors = {name: modules[name] for name in adapter if name in modules}, dict(adapter)
    for name, inputs_NI in model.collect_inputs(layers, examples, _MAX_POSITIONS).items():
        scale = layers[name](inputs_NI).detach().float().square().mean().sqrt()
        tensors[name] = to_numpy(scale * _whiten(inputs_NI, len(adapter[name])))
    return tensors


def start_at_label_shares(
    model: CausalLmModel, adapter: Tensors, examples: Sequence[Example], shares: Sequence[float]
) -> Tensors:
    """Return an adapter that predicts the task's mix of labels on average (as in arXiv:2102.09690).

    A base model favours some labels whatever the text, and few noisy steps cannot undo that. The strongest
    direction of a fitted A is nearly the same for all texts, so B's first column serves as a bias.

    Args:
        model: The model, whose A is frozen.
        adapter: The result of `initialize_from_texts`.
        examples: Texts whose own labels are ignored.
        shares: The frequency of each label.
    """
    labels = [*range(len(shares))] * math.ceil(_MIX_TEXTS / len(shares))
    labelled = [replace(each, stratum=label) for label, each in zip(labels, cycle(examples))]
    model.adapter.load(adapter)
    rows = model.prepare_training(labelled, range(len(labelled)), _MIX_STEPS * len(labelled))
    factors = [each for name, each in model.adapter.parameters.items() if name.endswith(".lora_B.weight")]
    optimizer = torch.optim.Adam(factors)
    for step in range(_MIX_STEPS):
        optimizer.param_groups[0]["lr"] = _MIX_RATE * (1 - step / _MIX_STEPS)
        optimizer.zero_grad()
        for start in range(0, len(rows), _MIX_BATCH_SIZE):
            batch = rows[start : start + _MIX_BATCH_SIZE]
            model.backward(batch, np.array([shares[each.stratum] for each in batch]))
        for gradient in filter(torch.is_tensor, (each.grad for each in factors)):
            gradient[:, 1:] = 0
        optimizer.step()
    return model.adapter.extract()


def remove_label_bias(model: CausalLmModel, adapter: Tensors, examples: Sequence[Example]) -> Tensors:
    """Return an adapter that favors no label, for a model whose labels have equally many tokens."""
    few = examples[:SHIFT_TEXTS]
    logs_S = model.classify(adapter, few, lambda *_: None).mean(axis=0)
    return apply_shift(adapter, fit_shift(model, adapter, few, np.exp(-logs_S).tolist()))


def fit_shift(
    model: CausalLmModel, adapter: Tensors, examples: Sequence[Example], shares: Sequence[float]
) -> Shift:
    """Return the change to the last B's first column that multiplies the labels' odds by their shares.

    It takes Gauss-Newton steps, which need no learning rate. It stops short where the model's last norm
    saturates, because a longer change would drown what the texts say.
    """
    name = [each for each in model.adapter.parameters if each.endswith(".lora_B.weight")][-1]
    labelled = [replace(each, stratum=label) for label in range(len(shares)) for each in examples]
    model.adapter.load(adapter)
    rows = model.prepare_training(labelled, range(len(labelled)), _MAX_SHIFT_STEPS * len(labelled))
    shift_O, wanted_S, min_slope = np.zeros(len(adapter[name])), None, 0.0
    for _ in range(_MAX_SHIFT_STEPS):
        shifted = apply_shift(adapter, {name: shift_O.tolist()})
        logs_S = model.classify(shifted, examples, lambda *_: None).mean(axis=0)
        wanted_S = logs_S + np.log(shares) if wanted_S is None else wanted_S
        missing_S = wanted_S - logs_S - (wanted_S - logs_S).mean()
        if np.ptp(missing_S) < _SHIFT_TOLERANCE:
            break
        model.adapter.load(shifted)
        slopes = []
        for start in range(0, len(rows), len(examples)):
            model.backward(rows[start : start + len(examples)], np.full(len(examples), -1 / len(examples)))
            gradient = model.adapter.parameters[name].grad
            assert gradient is not None
            slopes.append(to_numpy(gradient[:, 0]))
            model.adapter.module.zero_grad()
        slopes_SO = np.array(slopes) - np.mean(slopes, axis=0)
        min_slope = min_slope or _MIN_SLOPE_SHARE * float(np.linalg.norm(slopes_SO))
        if not np.linalg.norm(slopes_SO) > min_slope:
            break
        step_S = missing_S * min(1, _MAX_SHIFT_STEP / np.ptp(missing_S))
        shift_O += np.linalg.lstsq(slopes_SO, step_S, rcond=0.01)[0]
    return {name: shift_O.tolist()}


def _whiten(inputs_NI: Tensor, rank: int) -> Tensor:
    if min(inputs_NI.shape) < rank:
        raise InvalidInputError(
            f"a layer has {inputs_NI.shape[1]} inputs, and the texts give {len(inputs_NI)} samples of "
            f"them; both must be at least adapter.rank ({rank})"
        )
    _, strengths, directions = torch.linalg.svd(inputs_NI.float(), full_matrices=False)
    # In the first block of a classifier, every text ends in the same token, and so in one direction.
    floor = _DAMPING * max(float(strengths[rank - 1]), 1e-3 * float(strengths[0]))
    a_RI: Tensor = directions[:rank] / (strengths[:rank, None].square() + floor**2).sqrt()
    return a_RI / (inputs_NI.float() @ a_RI.T).square().mean().sqrt()
