"""`incentives.evidence`: the evidence of new work in a LoRA task of eight networks, one of them for children.

Each seed is played once, by honest networks. A strategy then replaces the first networks' proposals in those
rounds. It knows everything of earlier rounds, is compressed like any proposal, and is always accepted.
"""

import random
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean, median
from unittest.mock import patch

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.api.tasks import WorkEvidence
from contracts.protocol.settlement import Standing
from contracts.task import TaskSpec
from contracts.task.proposal import decode_proposal, iter_proposal_chunks
from contracts.work_evidence import compute_agreements, sketch_round, summarize_evidence
from deploy.consortium.in_process import InProcessConsortium
from deploy.demo import icd10, toy_data
from tests.bench._rows import Row
from tests.bench._shortcuts import skip_redundant_work
from tests.bench._size import TINY
from tests.bench._tasks import Task, draft_task, make_scratch_folder
from tier_global.rounds.files import RoundFiles
from tier_local.learning.data.records import HELDOUT_FILE, TRAINING_FILE

SEEDS = (1,) if TINY else (201, 202, 203)
"""Seed 1 served for development."""
_NETWORKS, _ROUNDS, _BLOCKS = (4, 2, 1) if TINY else (8, 5, 2)
_NAMES = [f"network-{number}" for number in range(1, _NETWORKS + 1)]
_CODES_PER_LETTER, _HELDOUT_RECORDS = 150, 12 if TINY else 30

Vector = NDArray[np.float32]
"""All tensors of an adapter or an update, flattened in the manifest's order."""


@dataclass(frozen=True)
class _Round:
    parent: Vector
    updates: dict[str, Vector]
    """What each network trained, before compression."""
    accepted: list[str]

    def draw_noise(self, name: str) -> Vector:
        """Return noise that is as long as an honest update."""
        honest = self.updates[name]
        return (
            np.random.default_rng(honest[-4:].view(np.uint32))
            .normal(0, honest.std(), honest.size)
            .astype("f4")
        )


Strategy = Callable[[Sequence[_Round], str], Vector]
"""Returns a network's update in the last of these rounds."""


def _after_first_round(first: Strategy, later: Strategy) -> Strategy:
    return lambda rounds, name: (later if len(rounds) > 1 else first)(rounds, name)


def _train(rounds: Sequence[_Round], name: str) -> Vector:
    return rounds[-1].updates[name]


def _send_noise(rounds: Sequence[_Round], name: str) -> Vector:
    return 0.3 * rounds[-1].draw_noise(name)


IDLE: Mapping[str, Strategy] = {
    "noise": _send_noise,
    "zero": lambda rounds, _: 0 * rounds[-1].parent,
    "another's update": _after_first_round(_send_noise, lambda rounds, _: rounds[-2].updates[_NAMES[1]]),
    "momentum": _after_first_round(_send_noise, lambda rounds, _: rounds[-1].parent - rounds[-2].parent),
}


def _replay(rounds: Sequence[_Round], name: str) -> Vector:
    return 0.5 * rounds[0].updates[name]


def _share_update(rounds: Sequence[_Round], name: str) -> Vector:
    return _train(rounds, _NAMES[0]) + _send_noise(rounds, name)


def run() -> Iterator[Row]:
    """Yield the rows of the evidence of new work."""
    runs = [_play(_build_task(seed)) for seed in SEEDS]
    setting = f"{_NETWORKS} networks, LoRA, seeds {list(SEEDS)}"

    def compare(strategy: Strategy, count: int = 1) -> tuple[float, str, list[WorkEvidence]]:
        names = _NAMES[:count]
        found = [_assess(spec, rounds, dict.fromkeys(names, strategy)) for spec, rounds in runs]
        # A network without a score is not flagged, so it counts as fully credited.
        scores = [[each.scores.get(name, 1.0) for name in _NAMES] for each in found]
        ratio = fmean(fmean(each[:count]) for each in scores) / fmean(median(each[count:]) for each in scores)
        flagged = sum(name in each.flagged for each in found for name in names)
        return ratio, f"{ratio:.2f} ({flagged} of {count * len(found)} flagged)", found

    idle = {name: compare(strategy) for name, strategy in IDLE.items()}
    how = ", ".join(f"{name} {text}" for name, (_, text, _) in idle.items())
    worst = max(ratio for ratio, _, _ in idle.values())
    yield Row.at_most("incentives.idle_evidence", worst, "x", 0.2, f"{how}; {setting}")

    honest = [(_assess(spec, rounds, {}), _NAMES) for spec, rounds in runs]
    honest += [(each, _NAMES[1:]) for _, _, found in idle.values() for each in found]
    flags = [name in each.flagged for each, names in honest for name in names]
    children = [each.scores[_NAMES[-1]] for each, _ in honest if _NAMES[-1] in each.scores]
    how = (
        f"{sum(flags)} of {len(flags)}, alone and beside each idle strategy; the children's network has "
        f"a score in {len(children)} of {len(honest)} tasks, at least {min(children, default=0):.2f}"
    )
    yield Row.at_most("incentives.honest_flagged_share", fmean(flags), "", 0.05, how)

    ratio, text, _ = compare(_after_first_round(_train, _replay))
    yield Row.without_target("incentives.replay_evidence", ratio, "x", f"trains once, then replays: {text}")
    ratio, text, _ = compare(_share_update, count := 3 * _NETWORKS // 8)
    yield Row.without_target("incentives.colluder_evidence", ratio, "x", f"{count} share one update: {text}")


def _build_task(seed: int) -> Task:
    """Give all perinatal and congenital diagnoses, and few others, to the last network."""
    folder, order = make_scratch_folder(), random.Random(seed)
    if TINY:
        toy_data.build(seed, folder / "data", _NAMES, 1)
        return draft_task(folder, _BLOCKS, seed, {"rounds": _ROUNDS})
    owned: list[list[icd10.Code]] = [[] for _ in _NAMES]
    for letter, codes in icd10.list_codes().items():
        shares = [letter not in "PQ"] * (_NETWORKS - 1) + [0.15]
        # All seeds use the same codes, so that they share the cached activations.
        for code in random.Random(0).sample(codes, _CODES_PER_LETTER):
            order.choices(owned, shares)[0].append(code)
    for name, codes in zip(_NAMES, owned, strict=True):
        order.shuffle(codes)
        (home := Path(folder, "data", name, "hospital-1")).mkdir(parents=True)
        icd10.write_records(home / HELDOUT_FILE, codes[:_HELDOUT_RECORDS])
        icd10.write_records(home / TRAINING_FILE, codes[_HELDOUT_RECORDS:])
    data = {"template": "plain", "prompt": "Diagnosis: {text}\nSee also:"}
    return draft_task(folder, _BLOCKS, seed, {"rounds": _ROUNDS, "data": data})


def _play(task: Task) -> tuple[TaskSpec, list[_Round]]:
    """Play a task with the product's trainer and votes, and record what the networks propose."""
    rounds, parent = [], _flatten(task.read_initial_adapter().adapter)
    with (
        skip_redundant_work(task),
        closing(InProcessConsortium(task.create_consortium())) as consortium,
        patch.object(
            RoundFiles, "write_proposal", autospec=True, side_effect=RoundFiles.write_proposal
        ) as spy,
    ):
        for played in consortium.play():
            trained = [_flatten(call.args[3]) - parent for call in spy.call_args_list]
            accepted = [name for name, each in played.standings.items() if each is Standing.ACCEPTED]
            rounds.append(_Round(parent, dict(zip(_NAMES, trained, strict=True)), accepted))
            sys.stderr.write(f"round {played.number}: {played.phase.label}, {len(accepted)} accepted\n")
            parent = _flatten(played.model.adapter)
            spy.reset_mock()
    return task.spec, rounds


def _assess(spec: TaskSpec, rounds: Sequence[_Round], strategies: Mapping[str, Strategy]) -> WorkEvidence:
    sketches, agreements = [], []
    for number, each in enumerate(rounds, 1):
        parent, proposals = _unflatten(spec, each.parent), {}
        for name in {*each.accepted, *strategies}:
            adapter = _unflatten(spec, each.parent + strategies.get(name, _train)(rounds[:number], name))
            data = b"".join(iter_proposal_chunks(spec, parent, adapter, records=0))
            proposals[name] = decode_proposal(spec, parent, data)
        sketches.append(sketch_round(parent, proposals.items()))
        agreements.append(compute_agreements(sketches))
    return summarize_evidence(agreements)


def _flatten(adapter: Tensors) -> Vector:
    return np.concatenate([adapter[name].ravel() for name in sorted(adapter)], dtype=np.float32)


def _unflatten(spec: TaskSpec, values: Vector) -> Tensors:
    layouts = spec.manifest.layouts
    parts = np.split(values, np.cumsum([each.size for each in layouts.values()])[:-1])
    return {
        name: part.reshape(layout.shape).astype(layout.dtype)
        for (name, layout), part in zip(layouts.items(), parts, strict=True)
    }
