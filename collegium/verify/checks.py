"""Verifies a task. ``verify_task`` is the function to call; ``verify_facts`` computes, without a chain."""

from collections.abc import Sequence
from pathlib import Path

from collegium.verify.artifact_source import ArtifactSource, open_source
from collegium.verify.cache import Cache
from collegium.verify.comparison import Comparison, MismatchError
from collegium.verify.endpoints import CrossCheckedChain
from collegium.verify.facts import TaskFacts
from collegium.verify.replay import Replay
from collegium.verify.signers import PinnedSigners, parse_signers
from collegium.verify.verdict import Verdict, WrongFact
from contracts.protocol.deployment import Deployment


def verify_task(
    rpc_urls: str | Sequence[str],
    artifacts: str | Path | ArtifactSource,
    deployment: str | Path | Deployment,
    task: int,
    signers: str | Path | PinnedSigners | None = None,
    list_facts: bool = False,
    *,
    token: str | None = None,
) -> Verdict:
    """Recompute everything about a task that follows from public data.

    The verdict is ok, or it names the first fact that is wrong in the order in which things happened. Several
    endpoints have to say the same. ``signers`` are the keys that the validator knows, if it does.

    Raises:
        ChainError, VerificationError: an endpoint or the artifact source failed, or there is no such task.
    """
    if isinstance(artifacts, str | Path):
        artifacts = open_source(str(artifacts), token=token)
    if isinstance(deployment, str | Path):
        deployment = Deployment.parse(Path(deployment).read_bytes())
    if isinstance(signers, str | Path):
        signers = parse_signers(Path(signers).read_text("utf-8"))
    chain = CrossCheckedChain([rpc_urls] if isinstance(rpc_urls, str) else rpc_urls, deployment)
    return verify_at(chain, artifacts, task, signers, Comparison(list_facts=list_facts), Cache())


def verify_at(
    endpoints: CrossCheckedChain,
    source: ArtifactSource,
    task: int,
    signers: PinnedSigners | None,
    compare: Comparison,
    cache: Cache,
) -> Verdict:
    """As ``verify_task``, at the endpoints' block, and without the work on artifacts that ``cache`` holds."""
    try:
        facts = endpoints.read_task(task, compare)
    except MismatchError as found:
        return Verdict(
            task=task,
            block=endpoints.block,
            block_time_unix_s=endpoints.block_time_unix_s,
            pinned=signers.pins if signers else (),
            wrong=found.wrong,
            facts_compared=compare.facts_compared,
            facts=tuple(compare.facts),
        )
    return verify_facts(facts, source, compare, signers, cache)


def verify_facts(
    task: TaskFacts,
    source: ArtifactSource,
    compare: Comparison | None = None,
    signers: PinnedSigners | None = None,
    cache: Cache | None = None,
) -> Verdict:
    """As ``verify_task``, for facts already read from a chain."""
    compare = compare or Comparison()
    signers = signers or PinnedSigners()
    replay = Replay(task, source, signers, compare, cache)
    wrong: WrongFact | None = None
    try:
        replay.run()
    except MismatchError as found:
        wrong = found.wrong
    return Verdict(
        task=task.task,
        block=task.block,
        block_time_unix_s=task.blocks[task.block].time_unix_s,
        pinned=signers.pins,
        actions=compare.actions,
        signatures=compare.signatures,
        facts_compared=compare.facts_compared,
        facts_unchecked=len(compare.notes),
        rounds=replay.rounds,
        unconfirmed_rounds=replay.unconfirmed_rounds,
        checkpoints=task.checkpoints,
        facts=tuple(compare.facts),
        wrong=wrong,
        notes=tuple(compare.notes),
    )
