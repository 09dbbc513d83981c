"""Initialization of LoRA's A matrices from public texts.

Each A becomes the whitened principal directions of its layer's inputs, much as in EVA (arXiv:2410.07170).
DP-SGD adds the same noise in every direction, so the directions that B sees should be few, informative and
equally strong.

Shapes: N positions, I inputs of a layer, R rank.
"""

from collections.abc import Sequence
from pathlib import Path

import torch
from torch import Tensor

from contracts.adapter.manifest import Tensors
from contracts.task.data import ChatData, Data
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import read_user_text
from tier_local.learning.data.records import Message, Record, read_records
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.kinds.language.model import CausalLmModel
from tier_local.learning.training.attached_adapter import to_numpy

_MAX_FILE_BYTES = 16 << 20
_MAX_POSITIONS = 2048
_DAMPING = 2.0
"""Directions up to this multiple of the weakest one are poorly estimated, and are not fully amplified."""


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


def _whiten(inputs_NI: Tensor, rank: int) -> Tensor:
    if min(inputs_NI.shape) < rank:
        raise InvalidInputError(
            f"a layer has {inputs_NI.shape[1]} inputs, and the public texts give {len(inputs_NI)} samples of "
            f"them; both must be at least adapter.rank ({rank})"
        )
    _, strengths, directions = torch.linalg.svd(inputs_NI.float(), full_matrices=False)
    # In the first block of a classifier, every text ends in the same token, and so in one direction.
    floor = _DAMPING * max(float(strengths[rank - 1]), 1e-3 * float(strengths[0]))
    a_RI: Tensor = directions[:rank] / (strengths[:rank, None].square() + floor**2).sqrt()
    return a_RI / (inputs_NI.float() @ a_RI.T).square().mean().sqrt()
