"""Verifies a task: the contracts, its spec and genesis, every round in order, then the books.

``verify_task`` is the function to call; ``verify_facts`` is the part that computes, without a chain, and is
what the benchmark measures.
"""

from collections.abc import Sequence

from contracts.deployment import Deployment
from contracts.events import FaultRecorded
from contracts.verify.adapters import ArtifactChecks
from contracts.verify.artifact_source import ArtifactSource
from contracts.verify.cache import Cache
from contracts.verify.comparison import Comparison, Disagreement, disagreement
from contracts.verify.endpoints import Endpoints
from contracts.verify.facts import TaskFacts
from contracts.verify.ledger import replay
from contracts.verify.round_log import round_logs
from contracts.verify.rounds import RoundChecks
from contracts.verify.signed import SignatureChecks
from contracts.verify.signers import Signers
from contracts.verify.verdict import RoundVerdict, Suspect, Verdict, WrongFact


def verify_task(
    rpc_urls: Sequence[str],
    source: ArtifactSource,
    deployment: Deployment,
    task: int,
    signers: Signers | None = None,
    lists_facts: bool = False,
) -> Verdict:
    """Recompute everything about a task that follows from public data.

    The verdict is ok, or it names the first fact that is wrong in the order in which things happened. Several
    endpoints have to say the same. ``signers`` are the keys that the validator knows, if it does.

    Raises:
        CannotVerify: no verdict: an endpoint or the artifact source failed, or there is no such task.
    """
    compare = Comparison(lists_facts=lists_facts)
    return verify_at(Endpoints(rpc_urls, deployment), source, task, signers, compare, Cache())


def verify_at(
    endpoints: Endpoints,
    source: ArtifactSource,
    task: int,
    signers: Signers | None,
    compare: Comparison,
    cache: Cache,
) -> Verdict:
    """As ``verify_task``, at the endpoints' block, and without the work on artifacts that ``cache`` holds."""
    try:
        facts = endpoints.task(task, compare)
    except Disagreement as found:
        return Verdict(
            task=task,
            block=endpoints.block,
            block_time_unix_s=endpoints.block_time_unix_s,
            signers_known=signers is not None,
            wrong=found.wrong,
            facts_compared=compare.facts_compared,
            facts=tuple(compare.facts),
        )
    return verify_facts(facts, source, compare, signers, cache)


def verify_facts(
    task: TaskFacts,
    source: ArtifactSource,
    compare: Comparison | None = None,
    signers: Signers | None = None,
    cache: Cache | None = None,
) -> Verdict:
    """As ``verify_task``, for facts already read from a chain."""
    compare = compare or Comparison()
    rounds: list[RoundVerdict] = []
    wrong: WrongFact | None = None
    try:
        _verify(task, source, compare, signers, cache, rounds)
    except Disagreement as found:
        wrong = found.wrong
        if wrong.suspect is Suspect.NODE and wrong.round is None and not compare.signatures:
            # Any endpoint can show a broken task that no node has approved.
            wrong = wrong.model_copy(update={"suspect": Suspect.ENDPOINT})
    return Verdict(
        task=task.task,
        block=task.block,
        block_time_unix_s=task.block_time_unix_s,
        token_decimals=task.token_decimals,
        signers_known=signers is not None,
        signatures=compare.signatures,
        facts_compared=compare.facts_compared,
        facts_unchecked=compare.facts_unchecked,
        rounds=tuple(rounds),
        rounds_closed=task.view.rounds_closed,
        closed=task.closed,
        facts=tuple(compare.facts),
        wrong=wrong,
        notes=tuple(compare.notes),
    )


def _verify(
    task: TaskFacts,
    source: ArtifactSource,
    compare: Comparison,
    signers: Signers | None,
    cache: Cache | None,
    rounds: list[RoundVerdict],
) -> None:
    signatures = SignatureChecks(task, signers, compare)
    signatures.approvals()
    config = task.view.config
    artifacts = ArtifactChecks(source, compare, config.spec_digest, cache)
    artifacts.genesis(config.genesis_digest)
    logs = round_logs(task.events)
    played = replay(task, logs)
    parent = config.genesis_digest
    compared = 0
    for checked in task.rounds:
        number = checked.number
        if number not in played.rounds:
            raise disagreement("the request", expected="in the events", found=None, round_number=number)
        played.compare(compare, compared, played.claims_before[number])
        compared = played.claims_before[number]
        log = logs[task.task, number]
        result = RoundChecks(task, checked, log, played.rounds[number], artifacts, signatures, compare).run(
            parent
        )
        faults = sum(
            isinstance(logged.event, FaultRecorded)
            and (logged.event.task, logged.event.round) == (task.task, number)
            for logged in task.events
        )
        rounds.append(result.verdict.model_copy(update={"faults": faults}))
        parent = result.next_parent
    compare.same("the task's parent", expected=parent, found=task.view.parent_digest)
    played.compare(compare, compared, None)
