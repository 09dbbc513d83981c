"""What requests and connections hold while they last, and how often they may come."""

from orchestrator.api import connections, deadlines, downloads, uploads
from orchestrator.api.heads import HEADERS_LIMIT_BYTES, MOST_HEADERS, MOST_PARAMETERS, URL_LIMIT_BYTES
from orchestrator.api.limits import BODY_DEADLINE_S, BODY_LIMIT_BYTES, MOST_VALUES, STRANGERS_BODY_LIMIT_BYTES
from orchestrator.api.paging import MOST_ITEMS
from orchestrator.bounds.table import Bound, duration, size
from orchestrator.dashboard.build import SHOWN_ROUNDS
from orchestrator.domain.terms import MAX_ROUNDS
from orchestrator.services import feed, throttle, turns
from orchestrator.services.audit import MOST_SEARCHED
from orchestrator.services.listings import MOST_ROUNDS
from orchestrator.services.node_sign_in import CHALLENGE_S
from orchestrator.services.pace import MOST_KEYS
from orchestrator.settings import Settings

_USUAL = {name: field.default for name, field in Settings.model_fields.items()}
_THROTTLES = "tests/integration/test_orchestrator_throttles.py"
_CONNECTIONS = "tests/integration/test_orchestrator_connections.py"
_CLIENTS = "tests/integration/test_orchestrator_hostile_clients.py"
_STRANGERS, _MEMBERS, _ANYBODY = "strangers", "members", "anybody"
_LIMITS = throttle.Limits()

HELD = (
    # How often.
    Bound(
        what="Requests",
        who=_MEMBERS,
        bound=(
            f"{_USUAL['request_limit']} of a network or an auditor, "
            f"{throttle.TIMES_FOR_ALL} times as many of an admin or conductor"
        ),
        past_it="429 `too_many_requests`, `Retry-After`",
        test=f"{_THROTTLES}::test_all_tokens_of_a_network_are_one_principal",
        settings=frozenset({"request_limit"}),
    ),
    Bound(
        what="Processor time for reading JSON",
        who=_MEMBERS,
        bound=f"each {size(throttle.BODY_OF_ONE_BYTES)} of a body count as a request",
        past_it="429 `too_many_requests`, `Retry-After`",
        test=f"{_THROTTLES}::test_a_large_body_counts_as_many_requests",
    ),
    Bound(
        what="Looks at wrong tokens",
        who=_STRANGERS,
        bound=(
            f"{throttle.PROMPT_REFUSALS} of an address at once, then one each "
            f"{duration(throttle.REFUSAL_PAUSE_S)}; good tokens do not count"
        ),
        past_it=f"401 comes late, by {duration(throttle.LONGEST_REFUSAL_S)} at most",
        test=f"{_THROTTLES}::test_a_good_token_is_never_refused_for_others_wrong_ones",
    ),
    Bound(
        what="Questions to the chain about signatures of contracts",
        who="members, and strangers who sign in",
        bound=(
            f"{_LIMITS.contract_signatures} of each member, and of all strangers together; of these a "
            f"{throttle.STRANGERS_ADDRESSES}th from one address"
        ),
        past_it="429 `too_many_requests`, `Retry-After`",
        test="tests/integration/test_orchestrator_contract_signers.py::test_questions_of_one_asker_are_bounded",
        operations=frozenset({"check_signature"}),
    ),
    Bound(
        what="Memory of these counts",
        who=_ANYBODY,
        bound=f"{MOST_KEYS:,} names and addresses of each kind",
        past_it="who has not come for the longest time is forgotten",
        test=f"{_THROTTLES}::test_the_throttles_memory_is_bounded",
    ),
    # At a time.
    Bound(
        what="Requests at work",
        who=_MEMBERS,
        bound=(
            f"{turns.MOST_OF_ONE['operator']} of a network or an auditor, "
            f"{turns.MOST_OF_ONE['conductor']} of an admin or conductor, {turns.MOST_OF_MEMBERS} altogether"
        ),
        past_it="waits; places that become free go to each in turn",
        test=f"{_THROTTLES}::test_one_member_at_work_keeps_no_other_waiting",
    ),
    Bound(
        what="Work that goes on after a request's deadline",
        who=_MEMBERS,
        bound="keeps the request's place among those at work",
        past_it="waits, as above",
        test="tests/integration/test_orchestrator_deadlines.py::test_who_asks_again_after_the_deadline_has_no_more_at_work",
    ),
    Bound(
        what="Rows that a search in the audit log looks at",
        who="an auditor, an admin",
        bound=f"{MOST_SEARCHED:,} for a page",
        past_it="`next_cursor` goes on",
        test="tests/integration/test_orchestrator_audit.py::test_a_search_looks_at_so_many_rows_for_a_page",
    ),
    Bound(
        what="Items on a page of a list",
        who=_MEMBERS,
        bound=f"{MOST_ITEMS}; of rounds {MOST_ROUNDS}",
        past_it="`next_cursor` goes on",
        test="tests/integration/test_orchestrator_paging.py::test_a_page_has_few_rounds_whatever_is_asked",
    ),
    Bound(
        what="Rounds that a task's page shows with their votes",
        who=_MEMBERS,
        bound=f"{SHOWN_ROUNDS}",
        past_it="a link leads to earlier ones",
        test="tests/integration/test_dashboard_pages.py::test_many_rounds_show_the_newest_and_a_way_to_the_rest",
    ),
    Bound(
        what="Rounds of a task, all of which its page and its model's card read",
        who="admins",
        bound=f"{MAX_ROUNDS:,}",
        past_it="the order is refused; of a task made on chain, no more planned rounds are drawn",
        test="tests/integration/test_dashboard_pages.py::test_a_task_of_endless_rounds_is_refused_and_else_drawn_in_part",
    ),
    Bound(
        what="Sums over whole tables, for metrics",
        who=_MEMBERS,
        bound="one look at a time",
        past_it="who comes meanwhile shares the next",
        test="tests/integration/test_orchestrator_metrics.py::test_who_scrapes_at_the_same_time_shares_one_look",
    ),
    Bound(
        what="Requests at work, to sign in or enrol",
        who=_STRANGERS,
        bound=(
            f"{turns.MOST_OF_ONE_STRANGER['request']} of an address, "
            f"{turns.MOST_OF_STRANGERS['request']} altogether, in places of their own"
        ),
        past_it="waits; places that become free go to each in turn",
        test=f"{_THROTTLES}::test_strangers_at_work_keep_no_member_waiting",
    ),
    Bound(
        what="Requests that wait for their turn",
        who="anybody",
        bound="one for each connection",
        past_it="ends with the connection",
        test="tests/integration/test_orchestrator_connections.py::test_who_leaves_before_its_turn_is_not_waited_for",
    ),
    Bound(
        what="Challenges to sign in",
        who=_STRANGERS,
        bound=f"none is kept; each ends after {duration(CHALLENGE_S)}",
        past_it="401 `unauthenticated`",
        test="tests/integration/test_orchestrator_node_sign_in.py::test_strangers_keep_no_node_from_signing_in",
        operations=frozenset({"create_challenge"}),
    ),
    Bound(
        what="Streams of events, of the API and of pages",
        who=_MEMBERS,
        bound=(
            f"{feed.MOST_OF_ONE['operator']} of a network or an auditor, "
            f"{feed.MOST_OF_ONE['conductor']:,} of an admin or conductor, {feed.MOST_FOLLOWERS:,} altogether"
        ),
        past_it="429 `too_many_requests`, 503 `unavailable`, `Retry-After`",
        test="tests/integration/test_orchestrator_feed.py::test_one_member_follows_a_bounded_number_of_times",
    ),
    Bound(
        what="Events that are read again, from the database",
        who=_MEMBERS,
        bound=(
            f"{feed.PROMPT_BATCHES * feed.BATCH:,} of a member at once, "
            f"then {feed.BATCH / feed.BATCH_PAUSE_S:,.0f} a second; "
            f"{feed.BATCH} at a time, each member in turn"
        ),
        past_it="the stream goes on more slowly",
        test="tests/integration/test_orchestrator_feed.py::test_who_reads_the_past_again_and_again_waits",
    ),
    Bound(
        what="Artifacts on their way to members",
        who=_MEMBERS,
        bound=(
            f"{downloads.MOST_OF_ONE['operator']} of a network or an auditor, "
            f"{downloads.MOST_OF_ONE['conductor']} of an admin or conductor"
        ),
        past_it="429 `too_many_requests`, `Retry-After`",
        test=f"{_THROTTLES}::test_a_member_that_takes_many_artifacts_slowly_has_a_few",
    ),
    Bound(
        what="Artifacts on their way to the hub",
        who="admins and conductors",
        bound=(
            f"{uploads.MOST_OF_ONE} of one, {uploads.MOST} altogether; "
            f"{duration(uploads.PIECE_DEADLINE_S)} for each {size(uploads.PIECE_BYTES)}"
        ),
        past_it="429 `too_many_requests`, 503 `unavailable`, 408 `too_slow`",
        test=f"{_CLIENTS}::test_slow_uploads_do_not_keep_others_waiting",
    ),
    # Connections.
    Bound(
        what="Connections without a good token",
        who=_STRANGERS,
        bound=f"{connections.MOST_OF_ONE_STRANGER} of an address",
        past_it="the oldest of them ends",
        test=f"{_CONNECTIONS}::test_an_address_with_too_many_connections_keeps_none_of_its_others_out",
    ),
    Bound(
        what="Connections",
        who=_MEMBERS,
        bound=(
            f"{connections.MOST_OF_ONE['operator']} of a network or an auditor, "
            f"{connections.MOST_OF_ONE['conductor']:,} of an admin or conductor"
        ),
        past_it="the oldest of them ends",
        test=f"{_CONNECTIONS}::test_a_member_with_too_many_connections_loses_its_own",
    ),
    Bound(
        what="Connections altogether",
        who=_ANYBODY,
        bound=f"{connections.MOST_CONNECTIONS:,}, or what the system allows; half for a proxy's strangers",
        past_it="the oldest of strangers ends; where there are none, of the member who has most",
        test=f"{_CONNECTIONS}::test_strangers_with_many_addresses_give_way_to_members",
    ),
    Bound(
        what="Connections that say nothing",
        who=_ANYBODY,
        bound=(
            f"{duration(connections.HEAD_DEADLINE_S)} at first, "
            f"{duration(connections.IDLE_S)} after an answer"
        ),
        past_it="the connection ends",
        test=f"{_CONNECTIONS}::test_a_connection_that_says_nothing_is_ended",
    ),
    Bound(
        what="Heads that trickle",
        who=_ANYBODY,
        bound=f"{duration(connections.HEAD_DEADLINE_S)} from the first byte",
        past_it="408 `too_slow`, the connection ends",
        test=f"{_CONNECTIONS}::test_a_head_that_does_not_end_is_told_so",
    ),
    Bound(
        what="Heads, chunks and trailers without end",
        who=_ANYBODY,
        bound=f"{size(HEADERS_LIMIT_BYTES + URL_LIMIT_BYTES)} that are not understood yet",
        past_it="431 `head_too_large`, or the connection ends",
        test=f"{_CONNECTIONS}::test_a_chunk_or_a_trailer_without_end_is_not_kept",
    ),
    Bound(
        what="Bodies that nobody wants",
        who=_ANYBODY,
        bound=f"{duration(connections.IDLE_S + connections.HEAD_DEADLINE_S)} after the answer",
        past_it="the connection ends",
        test=f"{_CONNECTIONS}::test_the_rest_of_a_body_that_nobody_wants_is_not_waited_for",
    ),
    Bound(
        what="Requests that are sent before an answer",
        who=_ANYBODY,
        bound=f"{connections.MOST_PIPELINED} on a connection",
        past_it="the connection ends",
        test=f"{_CONNECTIONS}::test_requests_that_are_sent_ahead_are_few",
    ),
    Bound(
        what="Answers that nobody takes",
        who=_ANYBODY,
        bound=f"{size(deadlines.PIECE_BYTES)} are kept ready, for {duration(deadlines.IDLE_DEADLINE_S)}",
        past_it="the connection ends",
        test=f"{_THROTTLES}::test_a_large_answer_waits_for_its_reader_in_pieces",
    ),
    Bound(
        what="Time of a request that is no stream",
        who=_ANYBODY,
        bound=duration(deadlines.REQUEST_DEADLINE_S),
        past_it="503 `deadline_exceeded`, `Retry-After`",
        test=(
            "tests/integration/test_orchestrator_deadlines.py::"
            "test_what_hangs_is_told_after_its_deadline_and_others_are_served"
        ),
    ),
    # What a request may bring.
    Bound(
        what="Address of a request",
        who=_ANYBODY,
        bound=f"{size(URL_LIMIT_BYTES)}, {MOST_PARAMETERS} parameters",
        past_it="414 `head_too_large`",
        test=f"{_THROTTLES}::test_a_head_has_bounds",
    ),
    Bound(
        what="Headers",
        who=_ANYBODY,
        bound=f"{MOST_HEADERS} with {size(HEADERS_LIMIT_BYTES)}",
        past_it="431 `head_too_large`",
        test=f"{_THROTTLES}::test_a_head_has_bounds",
    ),
    Bound(
        what="Processor time for cookies",
        who=_ANYBODY,
        bound="grows with their length, and not with its square",
        past_it="backslashes, which no cookie of the hub has, are left out",
        test=f"{_THROTTLES}::test_a_cookie_of_backslashes_costs_nothing",
    ),
    Bound(
        what="Bodies",
        who=_STRANGERS,
        bound=f"{size(STRANGERS_BODY_LIMIT_BYTES)} to sign in or enrol, else none is read",
        past_it="413 `too_large`, 401 `unauthenticated`",
        test=f"{_THROTTLES}::test_strangers_send_little",
    ),
    Bound(
        what="Bodies",
        who=_MEMBERS,
        bound=f"{size(BODY_LIMIT_BYTES)}, {MOST_VALUES:,} values",
        past_it="413 `too_large`",
        test=f"{_THROTTLES}::test_a_members_body_has_a_bound",
    ),
    Bound(
        what="Time in which a body arrives",
        who=_ANYBODY,
        bound=duration(BODY_DEADLINE_S),
        past_it="408 `too_slow`, the connection ends",
        test=f"{_THROTTLES}::test_a_body_that_does_not_come_is_given_up",
    ),
)
