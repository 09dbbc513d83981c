"""NVFlare executor that passes a site's tasks to `handlers`.

The site's kit allow-lists this class. A job refers to it by name and brings no code.
"""

from typing import Any

from nvflare.apis.event_type import EventType
from nvflare.apis.executor import Executor
from nvflare.app_common.abstract.fl_model import FLModel
from nvflare.app_common.utils.fl_model_utils import FLModelUtils

from tier_local.common.errors import InvalidInputError, JobFailedError
from tier_local.common.report import JobStage, Progress
from tier_local.nvflare.file_transfer import CellTransport
from tier_local.site import handlers
from tier_local.site.cache import SiteCache
from tier_local.site.failures import strip_error_details
from tier_local.site.permit import Released, reject
from tier_local.site.settings import load_site_file

_CHUNK_TIMEOUT_SECONDS = 60.0
"""Timeout for fetching one chunk of an adapter. Generous, because the server serves all sites."""


class HospitalExecutor(Executor):  # type: ignore[misc] # NVFlare ships no types
    """NVFlare executor that runs every request of a standing job at a hospital, and keeps its model."""

    def __init__(self) -> None:
        super().__init__()
        self._transport: CellTransport | None = None
        self._cache = SiteCache()

    def handle_event(self, event_type: str, fl_ctx: Any) -> None:
        """At the end of the standing job, free the model and close the files offered for download."""
        if event_type == EventType.END_RUN:
            self._close_transport()
            self._cache.close()

    def execute(self, task_name: str, shareable: Any, fl_ctx: Any, abort_signal: Any) -> Any:
        """Train or evaluate under the hospital's policy, as the server's message requests.

        Returns the reply as an NVFlare `Shareable`. Failures are encoded in it, not raised.

        Args:
            task_name: Unused; the request says what to do.
            shareable: The server's message.
            fl_ctx: NVFlare's context, which identifies the site.
            abort_signal: Cancels file transfers, and a wait for the GPU or workers, when triggered.
        """
        try:
            site = load_site_file(fl_ctx.get_identity_name())
        except InvalidInputError as error:
            # The message contains local paths, and without a site file no policy permits sending it.
            self.log_error(fl_ctx, str(error))
            return _to_shareable(reject(strip_error_details(error)))
        transport = CellTransport(fl_ctx.get_engine().get_cell(), abort_signal, _CHUNK_TIMEOUT_SECONDS)
        # The server sends a new task only after it has fetched the previous inner round's adapter.
        self._close_transport()
        self._transport = transport
        task = FLModelUtils.from_shareable(shareable).meta

        def stop_waiting_if_aborted(progress: Progress) -> None:
            if progress.stage is JobStage.LOADING and abort_signal.triggered:
                raise JobFailedError("the server ended the job while the site was waiting to start")

        return _to_shareable(
            handlers.handle_request(site, task, transport, self._cache, stop_waiting_if_aborted)
        )

    def _close_transport(self) -> None:
        if self._transport is not None:
            self._transport.close()


def _to_shareable(meta: Released) -> Any:
    # NVFlare requires parameters or metrics in every message.
    return FLModelUtils.to_shareable(FLModel(metrics={}, meta=meta))
