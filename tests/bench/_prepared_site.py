"""A site that answers with a prepared adapter: no model, no records, but all the rest as it is.

``Launcher`` stands in the kits of a benchmark's sites; it starts this module in place of
``tier_local.nvflare_patches.job_process``, which it runs with another trainer.
"""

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

_MODULE = "tests.bench._prepared_site"


class Launcher(SiteJobLauncher):
    """Starts a site's process of a job."""

    def get_command(self, job_meta: dict[str, Any], fl_ctx: FLContext) -> str:
        """The command line."""
        return str(super().get_command(job_meta, fl_ctx)).replace(
            "tier_local.nvflare_patches.job_process", _MODULE
        )


def _handle_assignment(site: SiteFile, task: Mapping[str, Any], transport: FileTransport) -> Meta:
    """The parent's shapes with numbers of the site's own."""
    assignment = decode_assignment(task)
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
