"""What a site tells its server about an error. The cause stays in the hospital's local log."""

import logging
import traceback

from contracts.errors import ProtocolError
from tier_local.common.errors import (
    InnerRoundError,
    InvalidInputError,
    JobFailedError,
    ModelNotFoundError,
    PluginError,
    PolicyRefusalError,
    redact_error,
)
from tier_local.common.rules import Rule
from tier_local.site.policy.budgets import DAY_S, require_replies
from tier_local.site.policy.egress import EgressEvent, Payload, lock_egress_log, select_events
from tier_local.site.policy.resources import to_memory_refusal
from tier_local.site.policy.schema import Policy, read_policy
from tier_local.site.scope import RequestScope

MAX_LOGGED_FAILURES_PER_DAY = 100
"""A server can provoke any number of errors that depend on no record. Beyond this many in 24 hours, they have
fixed messages, and only the first reply with each message is logged."""
_WORK_FAILED = "the work failed at the hospital; see its local log for the cause"
_log = logging.getLogger(__name__)


def log_failure(scope: RequestScope, cause: Exception) -> tuple[InnerRoundError, bool]:
    """Log an error locally, and return a version that may be sent, after writing that to the egress log.

    A refusal names only its rule. Other errors keep their message only if the policy shares error messages
    and no record was opened. If the egress log is unusable, or the daily limit of replies was reached during
    the work, that refusal is returned instead.

    Returns:
        The error to send, and whether it got a row in the egress log (see `MAX_LOGGED_FAILURES_PER_DAY`).
    """
    site, error = scope.settings, _translate(cause)
    site.log_locally(error.detail if isinstance(error, PolicyRefusalError) else str(error))
    try:
        policy = read_policy(site.policy_file)
    except PolicyRefusalError:
        policy = None
    if isinstance(error, PolicyRefusalError):
        if error.rule is Rule.EGRESS_LOG:
            # This refusal cannot be logged. It reveals nothing else.
            return error, False
    elif scope.has_opened_records:
        # One error for all causes: its class or its place in the code could depend on a record.
        error = JobFailedError(_WORK_FAILED)
    elif policy is None or not policy.share_error_messages or isinstance(error, PluginError):
        error = strip_error_details(error)
    try:
        return _append(scope, policy, error)
    except PolicyRefusalError as refusal:
        site.log_locally(refusal.detail)
        return refusal, False


def strip_error_details(error: InnerRoundError) -> InnerRoundError:
    """Return a replacement for an error, with a fixed message that reveals nothing about the hospital.

    A `ModelNotFoundError` or `InvalidInputError` keeps that class; all others become `JobFailedError`.
    """
    if isinstance(error, ModelNotFoundError):
        return ModelNotFoundError(
            "the base model is missing; at the hospital run `collegium hospital fetch-model`"
        )
    if isinstance(error, InvalidInputError):
        return InvalidInputError("the hospital's input is invalid; see its local log for the cause")
    return JobFailedError(_WORK_FAILED)


def _translate(error: Exception) -> InnerRoundError:
    if isinstance(error, InnerRoundError):
        return error
    if isinstance(error, ProtocolError):
        return InvalidInputError(str(error))
    if isinstance(error, OSError):
        # Omit the file name, which is private to the hospital.
        return JobFailedError(f"a file cannot be read or written: {error.strerror or type(error).__name__}")
    # A library's message may quote a record.
    frames = "".join(traceback.format_tb(error.__traceback__))
    _log.error("the work failed with %s:\n%s", type(error).__name__, frames)
    return to_memory_refusal(error) or redact_error("the work", error)


def _append(
    scope: RequestScope, policy: Policy | None, error: InnerRoundError
) -> tuple[InnerRoundError, bool]:
    # Not `scope.lock_log`: the refusal of a clock that was set back is logged too.
    with lock_egress_log(scope.settings.state_folder) as log:
        now_unix_s = max(int(scope.clock()), log.newest_unix_s)
        is_counted = scope.has_opened_records
        if is_counted and policy is not None:
            try:
                require_replies(policy, log.rows, now_unix_s)
            except PolicyRefusalError as refusal:
                # Concurrent jobs used up the quota, so the outcome of this job must not be revealed.
                error, is_counted = refusal, False
        recent = [
            each.payloads[0]
            for each in select_events(log.rows, EgressEvent)
            if each.time_unix_s > now_unix_s - DAY_S and each.payloads[0].kind in ("refusal", "failure")
        ]
        if not is_counted and len(recent) >= MAX_LOGGED_FAILURES_PER_DAY:
            error = error if isinstance(error, PolicyRefusalError) else strip_error_details(error)
            if _describe(error) in recent:
                return error, False
        event = scope.build_event(policy, now_unix_s, [_describe(error)])
        log.append(event.model_copy(update={"depends_on_records": is_counted}))
    return error, True


def _describe(error: InnerRoundError) -> Payload:
    body = {"exit_code": int(error.exit_code), "message": str(error)}
    return Payload.from_json("refusal" if isinstance(error, PolicyRefusalError) else "failure", body)
