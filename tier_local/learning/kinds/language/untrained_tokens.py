"""Detection of tokens that were added to a vocabulary but never trained, such as a base model's end of turn.

Their embeddings are zero, the mean of the others, or all alike. An adapter that leaves them frozen cannot
learn to tell them apart, and so may never learn to stop.

Shapes: V vocabulary size, H hidden size.
"""

from collections.abc import Collection
from pathlib import Path

import torch
from safetensors import safe_open

from tier_local.learning.models.auto_class import load_config

_MIN_RELATIVE_DISTANCE = 0.1
"""From zero, the mean and any other row, as a fraction of the rows' median distance from their mean."""


def find_untrained_tokens(folder: Path, candidates: Collection[int]) -> list[int]:
    """Return those of these token ids that look untrained in the model's embeddings or output head."""
    config, found = load_config(folder).get_text_config(), set()
    for file in folder.glob("*.safetensors") if candidates else ():
        with safe_open(file, framework="pt") as weights:
            for name in weights.keys():  # noqa: SIM118
                if weights.get_slice(name).get_shape() != [config.vocab_size, config.hidden_size]:
                    continue
                rows_VH = weights.get_tensor(name).float()
                mean_1H = rows_VH.mean(dim=0, keepdim=True)
                limit = _MIN_RELATIVE_DISTANCE * torch.cdist(mean_1H, rows_VH).median()
                for token in (each for each in candidates if each < len(rows_VH)):
                    row_1H = rows_VH[token : token + 1]
                    nearest = torch.cdist(row_1H, rows_VH)[0].kthvalue(2).values
                    if min(nearest, row_1H.norm(), (row_1H - mean_1H).norm()) < limit:
                        found.add(token)
    return sorted(found)
