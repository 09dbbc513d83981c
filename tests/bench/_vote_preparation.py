"""Measures how a hospital's work before a vote grows with the number of proposals.

A node that has proposed plans its vote, and a site's `AdapterLoader` serves the request: it downloads the
proposals, and computes, hashes and validates each adapter to evaluate. Only the site's part is timed. The
task is a language model's unedited draft, with the tensors that its LoRA has on Llama 3.1 8B. The benchmark
needs 4 GB of disk.
"""

import tempfile
import time
from collections.abc import Sequence
from io import BytesIO
from pathlib import Path

import numpy as np

import collegium
from contracts.adapter.manifest import Manifest, Tensors
from contracts.digests import sha256_digest
from contracts.job import PARENT
from contracts.task import TaskSpec
from contracts.task.parent import Parent, read_parent
from contracts.task.recipe import list_proposals
from deploy.demo import random_llama
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.support.site_requests import build_request
from tests.support.task_specs import changed, encode_proposal
from tests.support.transport_double import TransportDouble
from tier_global.rounds.files import RoundFiles
from tier_global.rounds.scoring import Candidate, LossByDigest, load_proposal_entry, score_proposals
from tier_local.site.adapters import AdapterCache, AdapterLoader
from tier_local.site.settings import SiteFile

FEW, MANY = (2, 3) if TINY else (4, 16)
BLOCKS = 1 if TINY else 32
WIDTHS = {
    "q_proj": (4096, 4096),
    "k_proj": (4096, 1024),
    "v_proj": (4096, 1024),
    "o_proj": (4096, 4096),
    "gate_proj": (4096, 14336),
    "up_proj": (4096, 14336),
    "down_proj": (14336, 4096),
}
"""Inputs and outputs of a block's linear layers (Grattafiori et al. 2024, arXiv:2407.21783)."""


def rows() -> list[Row]:
    """Return the row ``gpu.vote_preparation_growth``."""
    # Avoid /tmp, which may be a tmpfs that is too small.
    with tempfile.TemporaryDirectory(prefix="collegium-bench-", dir="/var/tmp") as name:
        folder = Path(name)
        spec, parent = _draft_task(folder)
        files = RoundFiles(folder / "round", store=None)
        # Compressing takes seconds, and the values do not affect the cost. Any last byte is valid.
        proposal = encode_proposal(spec, parent.adapter, _perturb(parent.adapter, seed=1), records=1000)
        digests = [files.write_bytes(proposal[:-1] + bytes([number])) for number in range(MANY)]
        # The short vote runs before and after the long one, so that a change in the machine's load cancels.
        before_s, many_s, after_s = (
            _time_vote(folder, files, spec, parent, digests[:count]) for count in (FEW, MANY, FEW)
        )
    few_s = (before_s + after_s) / 2
    how = (
        f"a site's CPU time for {MANY} proposals of {spec.manifest.file_bytes / 1e6:.0f} MB, {many_s:.1f} s, "
        f"÷ that for {FEW}, {few_s:.1f} s"
    )
    return [Row.at_most("gpu.vote_preparation_growth", many_s / few_s, "ratio", 4.5, how)]


def _draft_task(folder: Path) -> tuple[TaskSpec, Parent]:
    random_llama.write(folder / "model")
    records = [{"prompt": f"{number}?", "completion": f"{7 * number}"} for number in range(100)]
    drafted = collegium.draft(
        records,
        folder / "model",
        private=False,
        one_row_per_person=True,
        model_cache=folder / "models",
        warn=len,
    ).spec
    rank = drafted.adapter.rank
    zeros = {
        f"layers.{block}.{module}.lora_{factor}.weight": np.zeros(shape, np.float32)
        for block in range(BLOCKS)
        for module, (inputs, outputs) in WIDTHS.items()
        for factor, shape in (("A", (rank, inputs)), ("B", (outputs, rank)))
    }
    manifest = Manifest.from_tensors(zeros)
    digest = sha256_digest(data := manifest.encode(_perturb(zeros, seed=0)))
    spec = changed(drafted, manifest=manifest.model_dump(mode="json"), initial_adapter_digest=digest)
    return spec, read_parent(spec, digest, data)


def _perturb(adapter: Tensors, seed: int) -> Tensors:
    random = np.random.default_rng(seed)
    return {name: each + (random.random(each.shape, np.float32) - 0.5) / 50 for name, each in adapter.items()}


def _time_vote(
    folder: Path, files: RoundFiles, spec: TaskSpec, parent: Parent, digests: Sequence[str]
) -> float:
    """Return a site's CPU seconds for the vote of the first proposer."""
    paths = dict.fromkeys(("data_folder", "model_cache", "policy_file", "state_folder"), folder)
    site = SiteFile(site="hospital-1", threads=1, progress_file=folder / "progress", **paths)
    transport, cache, cpu_s = TransportDouble(), AdapterCache(), []
    adapters = {PARENT: transport.publish(BytesIO(parent.data))}
    # The site has trained in this round, so it has the parent already.
    training = build_request(spec, "train", adapters=adapters)
    AdapterLoader(site, training, spec, transport, cache).load(lambda: None)

    def evaluate(candidates: Sequence[Candidate]) -> LossByDigest:
        request = build_request(
            spec,
            "evaluate",
            adapters=adapters,
            recipes={each.name: each.recipe.model_dump() for each in candidates},
            proposals={
                digest: transport.publish(BytesIO(files.path(digest).read_bytes()))
                for digest in list_proposals(each.recipe for each in candidates)
            },
        )
        start_s = time.process_time()
        loaded = AdapterLoader(site, request, spec, transport, cache).load(lambda: None)
        cpu_s.append(time.process_time() - start_s)
        if len(loaded.distinct) != 1 + len(candidates):
            raise RuntimeError(f"the site has prepared only {', '.join(loaded.distinct)}")
        return {each.digest: 1.0 for each in (parent, *candidates)}

    entries = [
        load_proposal_entry(files, spec, parent, f"0x{number:040x}", digest)
        for number, digest in enumerate(digests, start=1)
    ]
    score_proposals(files, spec, parent, entries, entries[0].node, evaluate)
    return sum(cpu_s)
