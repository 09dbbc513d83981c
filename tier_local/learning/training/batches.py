"""The order of a site's batches."""

import hashlib
import random
from collections.abc import Iterator, Sequence

from tier_local.learning.training.task_model import ExampleT

_LENGTH_POOL_BATCHES = 8
"""Number of batches whose shuffled examples are sorted by length together."""


def batch_seed(task_seed: int, site: str, parent_digest: str, round_number: int) -> str:
    """Derive the seed for a site's batch order, which differs between sites and rounds.

    Args:
        task_seed: The task's `training.seed`.
        site: The site's name.
        parent_digest: Digest of the adapter from which the round starts.
        round_number: The round. After a rejected round the parent is the same, but the batches must differ.

    Returns:
        A hexadecimal SHA-256 digest.
    """
    return hashlib.sha256(f"{task_seed}\n{site}\n{parent_digest}\n{round_number}".encode()).hexdigest()


def infinite_batches(
    examples: Sequence[ExampleT], batch_size: int, seed: str
) -> Iterator[Sequence[ExampleT]]:
    """Yield shuffled batches forever, using every example once per epoch.

    Examples of similar length are batched together to reduce padding; the order of batches stays random.

    Args:
        examples: The examples to draw from.
        batch_size: Examples per batch, capped at `len(examples)`.
        seed: Seed for shuffling.
    """
    order = random.Random(seed)
    pending: list[ExampleT] = []
    batch_size = min(batch_size, len(examples))
    while True:
        # What is left of an epoch is less than a batch. Complete that batch before starting on the next.
        is_between_epochs = 0 < len(pending) < batch_size
        if len(pending) < batch_size:
            pending += order.sample(examples, len(examples))
        # Keep the pool within one epoch, or sorting would put repeats of an example into one batch.
        pool_batches = 1 if is_between_epochs else min(_LENGTH_POOL_BATCHES, len(pending) // batch_size)
        pool_size = batch_size * pool_batches
        pool = sorted(pending[:pool_size], key=lambda example: example.length)
        pending = pending[pool_size:]
        starts = range(0, pool_size, batch_size)
        for start in order.sample(starts, len(starts)):
            yield pool[start : start + batch_size]
