"""Computes the adapters of an evaluation for fake inner tiers, as hospitals would."""

from contracts.job import Job, JobFiles
from contracts.task.proposal import open_proposal


def build_adapters(job: Job, files: JobFiles) -> dict[str, bytes]:
    """Return the files of the parent and the candidates, by name."""
    spec, data = job.spec, files[job.parent_digest].read_bytes()
    parent = spec.manifest.decode(data)
    proposals = {digest: open_proposal(spec, parent, files[digest]) for digest in job.proposal_digests}
    return {"parent": spec.manifest.encode(parent)} | {
        name: files[each].read_bytes()
        if isinstance(each, str)
        else b"".join(each.iter_chunks(spec, parent, proposals))
        for name, each in job.candidates.items()
    }
