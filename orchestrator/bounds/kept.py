"""What stays after a request: rows and files."""

from orchestrator.adapters.artifacts.folder import MOST_PARTS
from orchestrator.api.observation import MOST_STRANGERS_LINES
from orchestrator.bounds.table import Bound, duration, size
from orchestrator.database.projection import KEPT_BLOCKS
from orchestrator.domain.absences import WORKING_PHASES
from orchestrator.domain.idempotency import KEPT_S, MOST_KEYS
from orchestrator.domain.refusals import MOST_TOLD_APART, WINDOW_S
from orchestrator.domain.usage import MOST_CHANGES
from orchestrator.options import ARTIFACT_DAILY_BYTES
from orchestrator.services.declarations import MOST_POLICY_BYTES, MOST_POLICY_VERSIONS
from orchestrator.services.evaluations import MOST_OF_A_ROUND
from orchestrator.services.housekeeping import EVENTS_KEPT_S, INVITES_KEPT_S
from orchestrator.services.retention import UNFINISHED_KEPT_S
from orchestrator.services.sessions import SESSION_S
from orchestrator.services.tokens import MOST_TOKENS_OF_A_NODE
from orchestrator.services.webhooks import DELIVERIES_KEPT_S, MOST_SUBSCRIPTIONS
from orchestrator.settings import Settings

_STORED = "tests/integration/test_orchestrator_stored_bounds.py"
_DAILY = "429 `daily_limit`, `Retry-After`"
_ARTIFACT_LIMIT = size(Settings.model_fields["artifact_limit_bytes"].default)
_ARTIFACT_RESERVE = size(Settings.model_fields["artifact_reserve_bytes"].default)


KEPT = (
    Bound(
        what="Notes of who did not take part in a round",
        who="the conductor",
        bound=f"one for each drawn node in each of {len(WORKING_PHASES)} phases, without text of a node's",
        past_it="403 `not_drawn`",
        test="tests/integration/test_orchestrator_absences.py::test_only_drawn_nodes_are_noted_once_each",
        operations=frozenset({"note_absences"}),
        tables=frozenset({"absence_notes"}),
    ),
    Bound(
        what="Audit rows of refusals",
        who="anybody",
        bound=f"one of a kind in {duration(WINDOW_S)}; by what it is about, {MOST_TOLD_APART} of one caller",
        past_it="counted, and the count is a row when that time is over",
        test="tests/integration/test_orchestrator_audit.py::test_strangers_cannot_fill_the_disk",
        tables=frozenset({"audit_refusals"}),
    ),
    Bound(
        what="Changes, each of which is an audit row",
        who="whoever has a token",
        bound=", ".join(f"{role} {most:,}" for role, most in MOST_CHANGES.items())
        + " a day; the tokens of a node's operators count together",
        past_it=f"{_DAILY}; tokens and sessions can still be ended",
        test=f"{_STORED}::test_a_callers_changes_of_a_day_are_bounded",
        operations=frozenset(
            {
                *("declare_sites", "rotate_token", "revoke_token", "revoke_current_token", "end_session"),
                *("delete_webhook", "replay_delivery", "approve_enrolment", "refuse_enrolment"),
            }
        ),
        tables=frozenset({"audit_log", "audit_epochs", "daily_usage", "sites"}),
    ),
    Bound(
        what="Bytes of artifacts",
        who="the conductor, an admin",
        bound=f"{size(ARTIFACT_DAILY_BYTES)} a day for each caller, {_ARTIFACT_LIMIT} in one",
        past_it=f"{_DAILY}; 413 `too_large`",
        test=f"{_STORED}::test_a_callers_bytes_of_a_day_are_bounded",
        operations=frozenset({"put_artifact"}),
        settings=frozenset({"artifact_daily_bytes", "artifact_limit_bytes"}),
    ),
    Bound(
        what="Bytes of all artifacts together",
        who="the conductor, an admin",
        bound=f"the quota, if one is set, and all but {_ARTIFACT_RESERVE} of the disk",
        past_it="507 `storage_full`; what nothing names is removed after a while",
        test="tests/integration/test_orchestrator_artifacts.py::test_a_quota_is_never_exceeded_and_nothing_is_left_half_stored",
        settings=frozenset({"artifact_quota_bytes", "artifact_reserve_bytes", "artifact_retention_days"}),
    ),
    Bound(
        what="Uploads in pieces that were begun",
        who="the conductor, an admin",
        bound=f"{MOST_PARTS} for each caller, for {duration(UNFINISHED_KEPT_S)} after the last piece",
        past_it="409 `too_many_uploads`",
        test=f"{_STORED}::test_uploads_that_were_begun_are_bounded",
    ),
    Bound(
        what="Lines of the log about requests",
        who="strangers",
        bound=f"{MOST_STRANGERS_LINES} a minute and process, of one length",
        past_it="counted, and the count stands in a later line",
        test="tests/integration/test_orchestrator_logs.py::test_strangers_cannot_fill_the_log",
    ),
    Bound(
        what="Tokens",
        who="an operator",
        bound=f"{MOST_TOKENS_OF_A_NODE} for each node, and as many by signing in",
        past_it="409 `conflict`; of those by signing in, the oldest ends",
        test=f"{_STORED}::test_a_nodes_tokens_are_bounded_and_its_key_still_signs_in",
        operations=frozenset({"create_token", "sign_in_node"}),
        tables=frozenset({"api_tokens"}),
    ),
    Bound(
        what="Sessions of browsers, and links that open one",
        who="whoever may look at the dashboard",
        bound=f"as many as the caller's changes of a day; each ends after {duration(SESSION_S)}",
        past_it=_DAILY,
        test=f"{_STORED}::test_a_callers_changes_of_a_day_are_bounded",
        operations=frozenset({"createDashboardTicket"}),
        tables=frozenset({"sessions"}),
    ),
    Bound(
        what="Answers kept under an `Idempotency-Key`",
        who="whoever has a token",
        bound=f"{MOST_KEYS:,} for each caller, for {duration(KEPT_S)}",
        past_it="429 `too_many_idempotency_keys`",
        test=f"{_STORED}::test_kept_idempotency_keys_are_bounded",
        tables=frozenset({"idempotency_keys"}),
    ),
    Bound(
        what="Versions of a policy",
        who="an operator",
        bound=f"{MOST_POLICY_VERSIONS} of {size(MOST_POLICY_BYTES)}, beside those that approvals name",
        past_it="the oldest goes",
        test=f"{_STORED}::test_versions_of_a_policy_are_bounded",
        operations=frozenset({"declare_policy"}),
        tables=frozenset({"policies"}),
    ),
    Bound(
        what="Evaluations",
        who="an admin",
        bound=f"{MOST_OF_A_ROUND} for each round",
        past_it="409 `conflict`",
        test=f"{_STORED}::test_evaluations_of_a_round_are_bounded",
        operations=frozenset({"record_evaluation"}),
        tables=frozenset({"evaluations"}),
    ),
    Bound(
        what="Invites and statements of networks",
        who="an admin, and whom it invited",
        bound=f"one statement for each invite; unused invites go {duration(INVITES_KEPT_S)} after their end",
        past_it="409 `invite_used`",
        test="tests/integration/test_orchestrator_enrolment.py::test_an_invite_works_once_and_until_it_expires",
        operations=frozenset({"invite_network", "enrol"}),
        tables=frozenset({"enrolment_invites", "enrolments"}),
    ),
    Bound(
        what="Webhooks",
        who="an admin",
        bound=f"{MOST_SUBSCRIPTIONS}; deliveries are kept for {duration(DELIVERIES_KEPT_S)}",
        past_it="422 `unacceptable`",
        test=f"{_STORED}::test_webhooks_are_bounded",
        operations=frozenset({"create_webhook"}),
        tables=frozenset({"webhooks", "webhook_deliveries"}),
    ),
    Bound(
        what="Events of the stream, and runs of conductors",
        who="whatever changes something",
        bound=f"{duration(EVENTS_KEPT_S)}",
        past_it="the oldest go",
        test=f"{_STORED}::test_what_is_old_is_forgotten",
        tables=frozenset({"event_stream", "flower_runs"}),
    ),
    Bound(
        what="What the hub knows of the chain",
        who="whoever pays for a transaction",
        bound=f"what the contracts emitted; its earlier versions for {KEPT_BLOCKS} blocks",
        past_it="the chain's fees",
        test="tests/integration/test_orchestrator_reorganisation.py::test_old_versions_go_with_the_hashes_of_their_blocks",
        tables=frozenset({"chain_cursor", "chain_blocks", "chain_documents", "chain_labels"}),
    ),
    Bound(
        what="What the hub notes of itself and of RPC endpoints",
        who="the hub alone",
        bound="one lease, one key for challenges, one row for each endpoint",
        past_it="replaced",
        test="tests/integration/test_orchestrator_lease.py::test_who_gets_the_lease",
        tables=frozenset({"worker_lease", "chain_witnesses", "challenge_key"}),
    ),
)
