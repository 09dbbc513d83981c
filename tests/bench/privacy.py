"""The benefit and the cost of differential privacy and secure aggregation.

Settings were chosen on the validation split, and on the records of seed 0; no row uses either. DP-SGD's
sampling and noise have no seed, so its rows vary between runs.
"""

import os
from collections.abc import Iterator, Sequence
from statistics import mean

import numpy as np
from cryptography.hazmat.primitives.asymmetric import rsa
from torch.utils.flop_counter import FlopCounterMode

from tests.bench import _leakage, _private_lora, _private_tables, _steering
from tests.bench._private_accuracy import measure_accuracy
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.bench._tasks import build_demo_task
from tests.support.local_policies import make_private
from tier_local.aggregation import masked_sums
from tier_local.common.compute import ComputeOptions
from tier_local.learning.data.records import TRAINING_FILE
from tier_local.learning.evaluation.leakage_audit import AuditResult
from tier_local.learning.kinds import load_kind
from tier_local.learning.training.learner import Learner
from tier_local.messages import (
    FileReference,
    Mask,
    MaskedValuesReply,
    MaskingKeyReply,
    MaskSeedReply,
    Unmask,
)
from tier_local.privacy.keys import Identity
from tier_local.privacy.masking import MaskingSession

SEEDS = range(1, 2 if TINY else 1 + int(os.environ.get("SEEDS") or 3))


def run() -> Iterator[Row]:
    for part in PARTS.values():
        yield from part()


def measure_leakage() -> Iterator[Row]:
    default, private = _leakage.draft_task(None), _leakage.draft_task(8)
    plain = [_leakage.audit(default, seed) for seed in SEEDS]
    yield from _report_attack("default", plain, 0.65)
    noisy = [_leakage.audit(private, seed) for seed in SEEDS]
    yield from _report_attack("dp", noisy, 0.56)
    # The lowest validation loss without privacy: whole epochs at the full rate, stopped after three.
    tuned = default | {"training": default["training"] | _leakage.BEST_TRAINING}
    best = [_leakage.audit(tuned, seed, rounds=3) for seed in SEEDS]
    yield Row.without_target(
        "privacy.attack_auc_best_loss", mean(each.auc for each in best), "AUC", _describe(best)
    )
    gap = _mean_loss(noisy) - min(_mean_loss(best), _mean_loss(plain))
    yield Row.at_most("privacy.loss_gap_dp", gap, "nats", 0.5, "held-out loss over the best without privacy")


def measure_accuracies() -> Iterator[Row]:
    for name, target, epsilon, hospitals, learning_rate in (
        ("federated_accuracy_eps8", 0.60, 8, 7, 0.012),
        ("accuracy_eps8", 0.75, 8, 1, 0.008),
        ("accuracy_eps3", 0.68, 3, 1, 0.008),
    )[: 1 if TINY else None]:
        values = [measure_accuracy(epsilon, hospitals, learning_rate) for _ in SEEDS]
        yield Row.at_least(f"privacy.{name}", mean(values), "", target, _format(values))


def measure_steering() -> Iterator[Row]:
    for private in (False, True):
        results = [_steering.steer(seed, private=private) for seed in SEEDS]
        recovered = [each.recovered for each in results]
        how = (
            f"{recovered} of {mean(each.trained for each in results):.0f} honest rows, exactly; 1 of "
            f"{_steering.NETWORKS} networks attacks; "
            f"its accepted proposals: {[each.accepted for each in results]}; "
            f"rounds from the trap: {[each.armed_rounds for each in results]}"
        )
        if private:
            yield Row.at_most("privacy.steered_rows_eps8", mean(recovered), "rows", 0, how)
        else:
            yield Row.without_target("privacy.steered_rows_waived", mean(recovered), "rows", how)


def measure_costs() -> Iterator[Row]:
    cold, warm = zip(*map(_count_operations, SEEDS), strict=True)
    yield Row.at_most(
        "privacy.step_cost", mean(cold), "x", 1.5, f"the demo's task, new records: {_format(cold)}"
    )
    yield Row.without_target(
        "privacy.step_cost_cached", mean(warm), "x", "with the frozen blocks' activations cached"
    )
    how = "a site's uploads for the refit and all keys and signatures, 8 sites"
    yield Row.at_most("privacy.masking_bytes", mean(map(_count_masking_bytes, SEEDS)), "x", 1.01, how)


def _report_attack(name: str, results: Sequence[AuditResult], max_auc: float) -> Iterator[Row]:
    yield Row.at_most(
        f"privacy.attack_auc_{name}", mean(each.auc for each in results), "AUC", max_auc, _describe(results)
    )
    extracted, planted = (
        sum(each.extracted_canaries for each in results),
        sum(each.canaries for each in results),
    )
    yield Row.at_most(f"privacy.secrets_{name}", extracted, "", 0, f"extracted word for word, of {planted}")


def _describe(results: Sequence[AuditResult]) -> str:
    return (
        f"{_format([each.auc for each in results])}; held-out loss {_mean_loss(results):.2f} "
        f"(base {mean(each.base_loss_nats for each in results):.2f}); "
        f"{sum(each.extracted_canaries for each in results)} secrets extracted"
    )


def _mean_loss(results: Sequence[AuditResult]) -> float:
    return mean(each.heldout_loss_nats for each in results)


def _format(values: Sequence[float]) -> str:
    return ", ".join(f"{each:.3f}" for each in values)


def _count_operations(seed: int) -> list[float]:
    """Return a private step's FLOPs over a plain one's on the same batch: at first, and when repeated."""
    task = build_demo_task(seed).with_training(steps=1, inner_rounds=1)
    batch = task.read_examples(min(task.data.rglob(TRAINING_FILE)))[: task.spec.training.batch_size]
    parent, patients, counts = task.read_initial_adapter().adapter, [[at] for at in range(len(batch))], []
    for spec in (task.spec, make_private(task.spec, sample_rate=1)):
        # The counter does not see into the CPU's fused attention.
        learner = Learner(
            load_kind(spec.data, task.model), spec, ComputeOptions(threads=1, attn_implementation="eager")
        )
        for _ in range(2):
            with FlopCounterMode(display=False) as counter:
                learner.train(parent, batch, "", 1, lambda *_: None, patients=patients)
            counts.append(counter.get_total_flops())
    return np.divide(counts[2:], counts[:2]).tolist()


def _count_masking_bytes(seed: int) -> float:
    task = build_demo_task(seed)
    identities = [Identity(f"hospital-{at}", rsa.generate_private_key(65537, 2048)) for at in range(8)]
    sessions, pins = (
        {each.site: MaskingSession(each, "", 400) for each in identities},
        {each.site: each.fingerprint for each in identities},
    )
    keys, own = {site: each.signed_key for site, each in sessions.items()}, sessions["hospital-0"]
    adapter, messages, size_bytes = (
        task.read_initial_adapter().adapter,
        [MaskingKeyReply(key=own.signed_key)],
        0,
    )
    for part in masked_sums.list_parts(task.spec):
        signatures = {site: each.join(keys, part, pins, 8) for site, each in sessions.items()}
        terms = masked_sums.iter_update_terms(task.spec, part, adapter, adapter, adapter)
        size_bytes += sum(map(len, own.mask(terms, masked_sums.UPDATE_RESOLUTION)))
        messages += [
            Mask.model_construct(part=part, keys=keys),
            MaskedValuesReply(
                values=FileReference(owner_cell="", reference=""), cohort_signature=signatures["hospital-0"]
            ),
            Unmask.model_construct(signatures=signatures),
            MaskSeedReply(seed=own.reveal(signatures)),
        ]
    return (
        size_bytes + sum(len(each.model_dump_json()) for each in messages)
    ) / task.spec.manifest.file_bytes


PARTS = {
    "cost": measure_costs,
    "accuracy": measure_accuracies,
    "lora": _private_lora.run,
    "leakage": measure_leakage,
    "tables": _private_tables.run,
    "steering": measure_steering,
}
