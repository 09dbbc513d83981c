"""Job scheduler that tolerates failing sites and ends jobs that can no longer finish.

Replaces: `DefaultJobScheduler` (the server's kit names this subclass; a job cannot), and the callback for
job failure reports.

Why: NVFlare ends a job when any one site fails, even if enough others remain. Conversely, a job whose
required site or server was restarted runs forever. Here such a job fails promptly, so that it can be
resubmitted. NVFlare also waits ten minutes for a silent site, and forever for one that has logged in anew.

Tests: `tests/unit/tier_local/nvflare/test_scheduler.py` and
`tests/integration/tier_local/nvflare/runners/test_crashes.py`.
"""

import contextlib
import time
from typing import Any

from nvflare.apis.event_type import EventType
from nvflare.apis.fl_constant import RunProcessKey, SystemComponents
from nvflare.apis.fl_context import FLContext
from nvflare.apis.job_def import SERVER_SITE_NAME, Job
from nvflare.apis.utils.job_utils import get_event_job_id
from nvflare.app_common.job_schedulers.job_scheduler import DefaultJobScheduler
from nvflare.fuel.common.exit_codes import ProcessExitCode
from nvflare.fuel.f3.cellnet.defs import CellChannel, CellChannelTopic
from nvflare.fuel.f3.cellnet.defs import ReturnCode as CellReturnCode
from nvflare.fuel.f3.cellnet.utils import make_reply
from nvflare.fuel.f3.message import Message as CellMessage
from nvflare.private.admin_defs import Message, MsgHeader, ReturnCode
from nvflare.private.defs import CellMessageHeaderKeys, JobFailureMsgKey
from nvflare.private.fed.utils.fed_utils import extract_participants
from nvflare.private.scheduler_constants import ShareableHeader

from collegium.common.system.patching import patch
from tier_local.common.network import MAX_SILENCE_S
from tier_local.nvflare.patches.job_start import tolerate_missing_sites

_CHECK_INTERVAL_S = 5.0
_MAX_REPLY_CHARACTERS = 200
"""Maximum length of a site's reply text, which NVFlare stores with the job."""


class InnerJobScheduler(DefaultJobScheduler):  # type: ignore[misc] # NVFlare ships no types
    """NVFlare's scheduler, adapted to jobs that do not need all of their sites."""

    _next_check_s = 0.0

    @patch(DefaultJobScheduler, "_check_client_resources", "65ce6ebb5468").override
    def _check_client_resources(
        self, job: Job, resource_reqs: dict[str, dict[str, Any]], fl_ctx: FLContext
    ) -> dict[str, tuple[bool, str]]:
        """Query the sites as NVFlare does, but with the admin timeout instead of its fixed 15 s.

        A site that does not reply is left out of the job.
        """
        engine = fl_ctx.get_engine()
        admin_server = engine.server.admin_server
        requests = {
            client.token: engine._make_message_for_check_resource(job, wanted, fl_ctx)
            for site, wanted in resource_reqs.items()
            if (client := engine.get_client_from_name(site)) is not None
        }
        engine.server.cell.core_cell.failed_site_cells.clear()
        replies = admin_server.send_requests(requests, fl_ctx, timeout_secs=admin_server.timeout)
        return {reply.client_name: _parse_resource_reply(reply.reply) for reply in replies}

    def handle_event(self, event_type: str, fl_ctx: FLContext) -> None:
        """Handle an NVFlare server event, so that a job survives failing sites unless it needs them.

        * At server start: marks jobs left by a dead server as finished, and monkey-patches NVFlare so that
          one missing or failed site does not abort a job that can do without it.
        * At job start: fails the job if too few sites could start it.
        * When a site registers or sends a heartbeat: removes stale sessions. On a heartbeat, also stops jobs
          from waiting for sites that have restarted or gone silent.
        """
        super().handle_event(event_type, fl_ctx)
        if event_type in (EventType.CLIENT_REGISTER_PROCESSED, EventType.CLIENT_HEARTBEAT_PROCESSED):
            _remove_stale_sessions(fl_ctx.get_engine().server)
        if event_type == EventType.SYSTEM_BOOTSTRAP:
            # Any job that the store lists as running belonged to a server that died.
            fl_ctx.get_engine().job_runner.update_abnormal_finished_jobs((), fl_ctx)
        elif event_type == EventType.SYSTEM_START:
            tolerate_missing_sites()
            fl_ctx.get_engine().server.cell.register_request_cb(
                channel=CellChannel.SERVER_MAIN,
                topic=CellChannelTopic.REPORT_JOB_FAILURE,
                cb=_handle_failure_report,
                engine=fl_ctx.get_engine(),
            )
        elif event_type == EventType.JOB_STARTED:
            _tolerate_site_failures(get_event_job_id(fl_ctx), fl_ctx)
        elif event_type == EventType.CLIENT_HEARTBEAT_PROCESSED and time.monotonic() >= self._next_check_s:
            self._next_check_s = time.monotonic() + _CHECK_INTERVAL_S
            _drop_lost_sites(fl_ctx)


def _remove_stale_sessions(server: Any) -> None:
    """Remove the old sessions of sites that registered again; NVFlare would keep them forever."""
    known = {*server.tokens, *server.admin_server.get_client_tokens()}
    for token in known - {*server.client_manager.clients}:
        server.remove_client_data(token)
        server.admin_server.client_dead(token)


def _tolerate_site_failures(job_id: str, fl_ctx: FLContext) -> None:
    """Stop tracking the sites' exit status if the job does not need all of them.

    NVFlare would end the job when its process dies at any site. A job that too few sites could start is
    failed here.
    """
    engine = fl_ctx.get_engine()
    job, runner = _get_job(job_id, engine), engine.job_runner
    sites = _job_sites(job)
    if len(sites - engine.server.cell.core_cell.failed_site_cells) < job.min_sites:
        runner.fail_run(job_id, ProcessExitCode.EXCEPTION, fl_ctx)
    elif job.min_sites < len(sites):
        for site in sites:
            runner.resolve_client_outcome(job_id, site)


def _handle_failure_report(report: CellMessage, engine: Any) -> CellMessage:
    """Pass a site's job failure report to NVFlare only if the job needs all of its sites.

    Otherwise one site could end the job just before `_tolerate_site_failures` runs. Such a job is only told
    not to wait for the site: NVFlare would miss a process that died before the site's next heartbeat.
    """
    with contextlib.suppress(AttributeError, TypeError):
        job = _get_job(str(report.payload.get(JobFailureMsgKey.JOB_ID)), engine)
        if job.min_sites < len(_job_sites(job)):
            site = engine.server.client_manager.clients.get(report.get_header(CellMessageHeaderKeys.TOKEN))
            if site is not None and report.payload.get(JobFailureMsgKey.CODE):
                engine.notify_dead_job(job.job_id, site.name, "its job process failed")
            return make_reply(CellReturnCode.OK)
    return engine.server.process_job_failure(report)


def _get_job(job_id: str, engine: Any) -> Job:
    with engine.new_context() as fl_ctx:
        return engine.get_component(SystemComponents.JOB_MANAGER).get_job(job_id, fl_ctx)


def _drop_lost_sites(fl_ctx: FLContext) -> None:
    """Tell each job which sites it need not wait for, or fail it if too few can still reply.

    A restarted site has a new token, and has forgotten its jobs. A silent one may still be working, so a job
    that needs it keeps waiting. NVFlare takes a dropped site back if it contacts the job in time.
    """
    engine, now_unix_s = fl_ctx.get_engine(), time.time()
    silence_s = {client.token: now_unix_s - client.last_connect_time for client in engine.get_clients()}
    for job_id, process in list(engine.run_processes.items()):
        if (job := engine.job_runner.running_jobs.get(job_id)) is None:
            continue
        participants = dict(process[RunProcessKey.PARTICIPANTS])
        logged_in = participants.keys() & silence_s.keys()
        responsive = {token for token in logged_in if silence_s[token] < MAX_SILENCE_S}
        if len(logged_in) < job.min_sites:
            engine.job_runner.fail_run(job_id, ProcessExitCode.EXCEPTION, fl_ctx)
        elif len(responsive) >= job.min_sites:
            for token in participants.keys() - responsive:
                engine.notify_dead_job(job_id, participants[token].name, "restarted or silent")


def _job_sites(job: Job) -> set[str]:
    """Return the sites that a job is deployed to, excluding the server."""
    return {site for part in job.deploy_map.values() for site in extract_participants(part)} - {
        SERVER_SITE_NAME
    }


def _parse_resource_reply(reply: Message | None) -> tuple[bool, str]:
    """Return whether a site has the resources, and its reservation token or reason for declining."""
    if reply is None:
        return False, "no reply"
    try:
        if reply.get_header(MsgHeader.RETURN_CODE, ReturnCode.OK) != ReturnCode.OK:
            return False, str(reply.body)[:_MAX_REPLY_CHARACTERS]
        return (
            bool(reply.body.get_header(ShareableHeader.IS_RESOURCE_ENOUGH, False)),
            str(reply.body.get_header(ShareableHeader.RESOURCE_RESERVE_TOKEN, ""))[:_MAX_REPLY_CHARACTERS],
        )
    except (AttributeError, TypeError, ValueError):
        # A site can send anything, and an exception here would stop NVFlare's scheduler for good.
        return False, "malformed reply"
