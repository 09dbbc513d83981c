"""A site that replies without a model; everything else is real.

``install`` copies this file into a site's kit. ``Launcher`` starts it as a script, which runs
``tier_local.nvflare.job_process`` with the handlers replaced.
"""

import json
import shlex
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np
from nvflare.apis.fl_context import FLContext

from contracts.adapter.delta_file import DeltaFormat
from contracts.adapter.slices import iter_named_slices
from contracts.job import PARENT
from contracts.task import TaskSpec
from contracts.task.communication import get_inner_format
from contracts.task.data import get_strata
from tier_local.common.files import mmap_chunks
from tier_local.messages import (
    AcceptanceReply,
    Evaluate,
    LossSums,
    Train,
    UpdateReply,
    VoteReply,
    decode_request,
    encode_reply,
)
from tier_local.nvflare import job_process
from tier_local.nvflare.launchers import SiteJobLauncher
from tier_local.site import handlers
from tier_local.site.adapters import AdapterLoader
from tier_local.site.cache import SiteCache
from tier_local.site.settings import SiteFile
from tier_local.transfers import FileTransport, publish_chunks


class Launcher(SiteJobLauncher):
    """Starts this module as a site's job process."""

    def get_command(self, job_meta: dict[str, Any], fl_ctx: FLContext) -> str:
        """Return the job's command line with the module replaced."""
        return str(super().get_command(job_meta, fl_ctx)).replace(
            "-m tier_local.nvflare.job_process", shlex.quote(__file__)
        )


def install(kit: Path) -> None:
    """Make the site with this kit run its jobs through this module."""
    resources = kit / "local" / "resources.json"
    # A sandboxed site cannot read the tests, but NVFlare imports from this folder of its kit.
    (custom := resources.with_name("custom")).mkdir(exist_ok=True)
    shutil.copy(__file__, custom)
    fields = json.loads(resources.read_bytes())
    for component in fields["components"]:
        if component["id"] == "process_launcher":
            component["path"] = "_prepared_site.Launcher"
    resources.write_text(json.dumps(fields))


def _handle_request(
    site: SiteFile,
    task: Mapping[str, Any],
    transport: FileTransport,
    cache: SiteCache | None = None,
    *_: object,
    **__: object,
) -> Any:
    """Train by adding random values from [0, 1). The loss is |1 - mean| of the first slice."""
    request = decode_request(task)
    if not isinstance(request, Train | Evaluate):
        return encode_reply(AcceptanceReply())
    spec, cache = TaskSpec.parse(request.job.spec.encode()), cache or SiteCache()
    adapters = AdapterLoader(site, request, spec, transport, cache.adapters).load(lambda: None)
    if request.job.kind == "evaluate":
        sums, strata = {}, len(get_strata(spec.data))
        for name, alias in adapters.aliases.items():
            loss_nats = abs(1 - float(next(iter_named_slices(adapters.distinct[alias or PARENT]))[1].mean()))
            sums[name] = LossSums(loss_sums_nats=(loss_nats,) * strata, records=(1,) * strata)
        return encode_reply(VoteReply(sums=sums))
    random = np.random.default_rng(list(bytes(site.data_folder)))
    slices = (
        (name, values + random.random(values.shape, np.float32))
        for name, values in iter_named_slices(adapters.distinct[PARENT])
    )
    chunks, folder = spec.manifest.encode_slices(slices), site.work_folder
    if isinstance(file_format := get_inner_format(spec), DeltaFormat):
        trained = spec.manifest.views(mmap_chunks(chunks, folder))
        chunks = file_format.iter_chunks(adapters.distinct[PARENT], trained)
    reference = publish_chunks(transport, chunks, folder)
    return encode_reply(UpdateReply(adapter=reference, records=1, first_loss_nats=1.0, last_loss_nats=1.0))


if __name__ == "__main__":
    handlers.handle_request = _handle_request
    job_process._preload_learner = lambda site: None
    sys.exit(job_process.main())
