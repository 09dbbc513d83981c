"""When NVFlare's server starts a job, and when it ends one on which nobody works any more.

A site that dies does not end a job that can do without it. A job that cannot, and one whose server died, end
as soon as that shows, so that whoever wants it can ask again; NVFlare would have them run for ever.

Named in the server's own kit (``kit``), not in a job.
"""

import contextlib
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
from nvflare.private.defs import JobFailureMsgKey
from nvflare.private.fed.server import job_runner
from nvflare.private.fed.utils.fed_utils import extract_participants
from nvflare.private.scheduler_constants import ShareableHeader

_MAX_REPLY_CHARACTERS = 200
"""Of a site's answer; NVFlare keeps them with the job."""


class InnerJobScheduler(DefaultJobScheduler):  # type: ignore[misc] # NVFlare ships no types
    """NVFlare's scheduler, for jobs that can do without some of their sites."""

    def _check_client_resources(
        self, job: Job, resource_reqs: dict[str, dict[str, Any]], fl_ctx: FLContext
    ) -> dict[str, tuple[bool, str]]:
        """Ask the sites as NVFlare does, but no longer than it waits for them elsewhere; here it takes 15 s.

        A site that does not answer is left out of the job from its start.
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
        """At the server's start and whenever a site shows itself, end what nobody works on any more."""
        super().handle_event(event_type, fl_ctx)
        if event_type in (EventType.CLIENT_REGISTER_PROCESSED, EventType.CLIENT_HEARTBEAT_PROCESSED):
            _remove_stale_sessions(fl_ctx.get_engine().server)
        if event_type == EventType.SYSTEM_BOOTSTRAP:
            # Whatever runs according to the store ran under a server that died.
            fl_ctx.get_engine().job_runner.update_abnormal_finished_jobs((), fl_ctx)
        elif event_type == EventType.SYSTEM_START:
            _tolerate_missing_sites_at_start(fl_ctx.get_engine())
            fl_ctx.get_engine().server.cell.register_request_cb(
                channel=CellChannel.SERVER_MAIN,
                topic=CellChannelTopic.REPORT_JOB_FAILURE,
                cb=_handle_failure_report,
                engine=fl_ctx.get_engine(),
            )
        elif event_type == EventType.JOB_STARTED:
            _tolerate_site_failures(get_event_job_id(fl_ctx), fl_ctx)
        elif event_type == EventType.CLIENT_HEARTBEAT_PROCESSED:
            _fail_jobs_of_restarted_site(fl_ctx.get_peer_context().get_identity_name(), fl_ctx)


def _tolerate_missing_sites_at_start(engine: Any) -> None:
    """Have a job start without a site that signs out meanwhile; NVFlare would give up the job for all."""
    find = engine.validate_targets
    engine.validate_targets = lambda sites: (find(sites)[0], [])
    # It counts the answers. Who gave none is left out after it, and too few sites end the job themselves.
    job_runner.check_client_replies = lambda **_asked: []


def _remove_stale_sessions(server: Any) -> None:
    """A site that signs in again has a new one; NVFlare would keep all for ever."""
    known = {*server.tokens, *server.admin_server.get_client_tokens()}
    for token in known - {*server.client_manager.clients}:
        server.remove_client_data(token)
        server.admin_server.client_dead(token)


def _tolerate_site_failures(job_id: str, fl_ctx: FLContext) -> None:
    """Stop counting the ends of a job's sites, if fewer than all of them must answer.

    NVFlare would end a job whose process died at any one site. One that too few sites can start ends here.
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
    """A site says how its process of a job ended: taken as NVFlare does, if all sites have to answer.

    Otherwise one site could end the job in the moment before ``_tolerate_site_failures``.
    """
    with contextlib.suppress(AttributeError, TypeError):
        job = _get_job(str(report.payload.get(JobFailureMsgKey.JOB_ID)), engine)
        if job.min_sites < len(_job_sites(job)):
            return make_reply(CellReturnCode.OK)
    return engine.server.process_job_failure(report)


def _get_job(job_id: str, engine: Any) -> Job:
    with engine.new_context() as fl_ctx:
        return engine.get_component(SystemComponents.JOB_MANAGER).get_job(job_id, fl_ctx)


def _fail_jobs_of_restarted_site(site: str, fl_ctx: FLContext) -> None:
    """End the jobs that need a site which was started again since, and so knows nothing of them."""
    engine = fl_ctx.get_engine()
    present = engine.get_client_from_name(site)
    for job_id, process in list(engine.run_processes.items()):
        participants = {client.name: token for token, client in process[RunProcessKey.PARTICIPANTS].items()}
        job = engine.job_runner.running_jobs.get(job_id)
        is_lost = present is not None and participants.get(site, present.token) != present.token
        if is_lost and job is not None and job.min_sites == len(_job_sites(job)):
            engine.job_runner.fail_run(job_id, ProcessExitCode.EXCEPTION, fl_ctx)


def _job_sites(job: Job) -> set[str]:
    """Those that a job is for, without the server."""
    return {site for part in job.deploy_map.values() for site in extract_participants(part)} - {
        SERVER_SITE_NAME
    }


def _parse_resource_reply(reply: Message | None) -> tuple[bool, str]:
    """Whether the site has what is asked, and under which token it reserved that."""
    if reply is None:
        return False, "no answer"
    try:
        if reply.get_header(MsgHeader.RETURN_CODE, ReturnCode.OK) != ReturnCode.OK:
            return False, str(reply.body)[:_MAX_REPLY_CHARACTERS]
        return (
            bool(reply.body.get_header(ShareableHeader.IS_RESOURCE_ENOUGH, False)),
            str(reply.body.get_header(ShareableHeader.RESOURCE_RESERVE_TOKEN, ""))[:_MAX_REPLY_CHARACTERS],
        )
    except (AttributeError, TypeError, ValueError):
        # A site can answer anything, and after an error here NVFlare would never schedule a job again.
        return False, "its answer makes no sense"
