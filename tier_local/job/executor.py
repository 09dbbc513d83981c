"""NVFlare's side of a hospital: hands the server's task to the trainer, and the answer back.

This class is named in the site's list of allowed classes; a job names it and brings no code of its own.
"""

import os
from typing import Any

from nvflare.apis.event_type import EventType
from nvflare.apis.executor import Executor
from nvflare.app_common.abstract.fl_model import FLModel
from nvflare.app_common.utils.fl_model_utils import FLModelUtils

from tier_local.errors import InvalidInputError
from tier_local.job import trainer
from tier_local.job.exchange import Meta, encode_failure, load_site_file
from tier_local.job.transfers import CellTransport
from tier_local.policy.enforcer import strip_error_details

_CHUNK_TIMEOUT_SECONDS = 30.0
"""How long the server may take for one piece of an adapter; it has other sites to serve."""


class HospitalExecutor(Executor):  # type: ignore[misc] # NVFlare ships no types
    """Answers every task of a job with the hospital's trainer."""

    def __init__(self) -> None:
        super().__init__()
        self._transports: list[CellTransport] = []

    def handle_event(self, event_type: str, fl_ctx: Any) -> None:
        """Say which process works for the site, as soon as it does; offer nothing any more at the end."""
        if event_type == EventType.START_RUN:
            site = load_site_file(fl_ctx.get_identity_name())
            site.process_file.write_text(str(os.getpid()))
        elif event_type == EventType.END_RUN:
            for transport in self._transports:
                transport.close()

    def execute(self, task_name: str, shareable: Any, fl_ctx: Any, abort_signal: Any) -> Any:
        """The hospital's answer; what goes wrong at the hospital is an answer too."""
        try:
            site = load_site_file(fl_ctx.get_identity_name())
        except InvalidInputError as error:
            # The words name the hospital's folders, and without its file nothing permits them to leave.
            self.log_error(fl_ctx, str(error))
            return _to_shareable(encode_failure(strip_error_details(error)))
        transport = CellTransport(fl_ctx.get_engine().get_cell(), abort_signal, _CHUNK_TIMEOUT_SECONDS)
        self._transports.append(transport)
        return _to_shareable(
            trainer.handle_assignment(site, FLModelUtils.from_shareable(shareable).meta, transport)
        )


def _to_shareable(meta: Meta) -> Any:
    # NVFlare wants parameters or metrics in every message.
    return FLModelUtils.to_shareable(FLModel(metrics={}, meta=meta))
