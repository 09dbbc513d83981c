"""Computes the adapters of an evaluation for fake inner tiers, as hospitals would."""

from collections.abc import Mapping
from pathlib import Path

from contracts.task import TaskSpec
from contracts.task.parent import extract_adapter
from contracts.task.proposal import open_proposal
from contracts.task.recipe import Recipe
from tier_global.node.inner import InnerJob


def build_adapters(job: InnerJob, candidates: Mapping[str, Path | Recipe]) -> dict[str, bytes]:
    """Return the files of the parent and the candidates, by name."""
    spec, data = TaskSpec.parse(job.spec.read_bytes()), job.parent.read_bytes()
    parent = extract_adapter(spec, data)
    proposals = {digest: open_proposal(spec, parent, path) for digest, path in job.proposals.items()}
    return {"parent": data} | {
        name: each.read_bytes()
        if isinstance(each, Path)
        else b"".join(each.iter_chunks(spec, parent, proposals))
        for name, each in candidates.items()
    }
