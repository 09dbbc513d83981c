"""A site that replies with a random adapter instead of training; everything else is real.

The benchmark copies this file into its sites' kits. ``Launcher`` starts it as a script, which runs
``tier_local.nvflare_patches.job_process`` with the trainer replaced.
"""

import shlex
import sys
from collections.abc import Mapping
from typing import Any

import numpy as np
from nvflare.apis.fl_context import FLContext

from contracts.task import TaskSpec
from tier_local.job import trainer
from tier_local.job.exchange import PARENT, Meta, Reply, SiteFile, decode_assignment, encode_reply
from tier_local.job.transfers import FileTransport, fetch_adapter, publish_adapter
from tier_local.nvflare_patches import job_process
from tier_local.nvflare_patches.launchers import SiteJobLauncher


class Launcher(SiteJobLauncher):
    """Starts this module as a site's job process."""

    def get_command(self, job_meta: dict[str, Any], fl_ctx: FLContext) -> str:
        """Return the job's command line with the module replaced."""
        return str(super().get_command(job_meta, fl_ctx)).replace(
            "-m tier_local.nvflare_patches.job_process", shlex.quote(__file__)
        )


def _handle_assignment(
    site: SiteFile, task: Mapping[str, Any], transport: FileTransport, cache: trainer.SiteCache | None = None
) -> Meta:
    """Reply with random tensors of the parent's shapes, seeded by the site's name."""
    assignment = decode_assignment(task)
    if assignment.is_precheck:
        return encode_reply(Reply())
    manifest = TaskSpec.parse(assignment.spec.encode()).manifest
    random = np.random.default_rng(sum(site.site.encode()))
    adapter = {
        name: random.standard_normal(tensor.shape, dtype=np.float32)
        for name, tensor in fetch_adapter(
            transport, manifest, assignment.adapters[PARENT], site.progress_file.parent
        ).items()
    }
    reference = publish_adapter(transport, manifest, adapter, site.progress_file.parent)
    return encode_reply(Reply(adapter=reference, records=1, first_loss_nats=1.0, last_loss_nats=1.0))


if __name__ == "__main__":
    trainer.handle_assignment = _handle_assignment
    job_process._preload_learner = lambda site: None
    sys.exit(job_process.main())
