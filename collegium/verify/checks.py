"""The verifier's entry points: ``verify_task`` reads a chain, ``verify_facts`` checks data already read."""

from collections.abc import Sequence
from pathlib import Path

from collegium.common.system.retry import build_retrying
from collegium.verify.artifact_source import ArtifactSource, open_source
from collegium.verify.cache import Cache
from collegium.verify.comparison import Comparison, MismatchError
from collegium.verify.endpoints import CrossCheckedChain
from collegium.verify.errors import IncompleteReadError
from collegium.verify.facts import TaskFacts
from collegium.verify.replay import Replay
from collegium.verify.signers import PinnedSigners, parse_signers
from collegium.verify.verdict import Suspect, Verdict, WrongFact
from contracts.protocol.deployment import Deployment

_MAY_BE_THE_ENDPOINT = (Suspect.ENDPOINT, Suspect.DEPLOYMENT, Suspect.SIGNERS)
"""The other suspects' faults are in files or signed messages, whatever else an endpoint omits."""
_MAX_READS = 10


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
    """Recompute a task from public data, and return whether everything agrees.

    Checks the contracts' code, all signatures, draws, tallies, points and payments, and recomputes every
    aggregate bit for bit. A mismatch is not an exception: the verdict names the earliest wrong fact.

    Args:
        rpc_urls: One JSON-RPC URL of the chain, or several that must agree.
        artifacts: A folder of artifacts, the URL of a hub that serves them, or an ``ArtifactSource``.
        deployment: The deployment file's path, or its parsed content.
        task: The task's number on chain.
        signers: The path of a signers file, or its parsed content. It pins the council or node keys that you
            know independently. Without it, all keys are taken from the endpoint.
        list_facts: Also list every fact that agrees in ``Verdict.facts``.
        token: The API token for the hub, if ``artifacts`` is a URL.

    Returns:
        The verdict. Check ``ok`` first, then ``wrong`` and ``condition``.

    Raises:
        ChainError: An endpoint failed or returned unusable data.
        VerificationError: The task does not exist, or the artifact source or signers file is unusable.
        ProtocolError: The deployment file is invalid, or names another contract version.
        OSError: A file cannot be read.

    Example:
        ```python
        from collegium import verify_task

        verdict = verify_task("https://rpc.example.org", "artifacts/", "deployment.json", task=1)
        print(verdict.ok, verdict.facts_compared)
        ```
    """
    if isinstance(artifacts, str | Path):
        artifacts = open_source(str(artifacts), token=token)
    if isinstance(deployment, str | Path):
        deployment = Deployment.parse(Path(deployment).read_bytes())
    if isinstance(signers, str | Path):
        signers = parse_signers(Path(signers).read_text("utf-8"))
    chain = CrossCheckedChain([rpc_urls] if isinstance(rpc_urls, str) else rpc_urls, deployment)
    return verify_at(chain, artifacts, task, signers, Cache(), list_facts=list_facts)


def verify_at(
    endpoints: CrossCheckedChain,
    source: ArtifactSource,
    task: int,
    signers: PinnedSigners | None,
    cache: Cache,
    *,
    list_facts: bool = False,
) -> Verdict:
    """Read a task at the block that ``endpoints`` is set to, recompute it, and return the verdict.

    Checks the contracts' code, that the endpoints agree, and all signatures, results and aggregates. A
    mismatch is not raised but returned in ``Verdict.wrong``, unless an endpoint has omitted data.

    Args:
        endpoints: The RPC endpoints.
        source: Where the artifacts are read from.
        task: The task's number on chain.
        signers: Council and node keys that the validator knows independently of the endpoints, if any.
        cache: Results of earlier runs, whose artifacts are not read again. New results are added.
        list_facts: Also list every fact that agrees.

    Raises:
        ChainError: An endpoint failed, is pruned, lags behind or returned unusable data.
        VerificationError: The task does not exist, or the artifact source cannot be read.
    """

    def attempt() -> Verdict:
        verdict = _read_and_verify(endpoints, source, task, signers, Comparison(list_facts=list_facts), cache)
        if verdict.wrong is not None and verdict.wrong.suspect in _MAY_BE_THE_ENDPOINT:
            endpoints.require_complete(verdict.replayed_block)
        return verdict

    retrying = build_retrying(
        lambda error: isinstance(error, IncompleteReadError), max_attempts=_MAX_READS, initial_s=0
    )
    return retrying(attempt)


def _read_and_verify(
    endpoints: CrossCheckedChain,
    source: ArtifactSource,
    task: int,
    signers: PinnedSigners | None,
    compare: Comparison,
    cache: Cache,
) -> Verdict:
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
    """Replay a task from on-chain data that has already been read, and return the verdict.

    Checks all signatures, draws, votes, points and payments, and recomputes the aggregates. The contracts'
    code is not checked here. A mismatch is not raised but returned in ``Verdict.wrong``.

    Args:
        task: The on-chain data.
        source: Where the artifacts are read from.
        compare: Counts the compared values, and notes those that cannot be checked.
        signers: Council and node keys that the validator knows independently of the endpoints, if any.
        cache: Results of earlier runs, if any. New results are added.

    Raises:
        ArtifactSourceError: The artifact source cannot be read.
    """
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
        early_ends=replay.early_ends,
        withheld=replay.withheld,
        work_evidence=None if wrong else replay.work_evidence,
        checkpoints=task.checkpoints,
        discarded_rounds=task.discarded_rounds,
        facts=tuple(compare.facts),
        wrong=wrong,
        replayed_block=replay.block,
        notes=tuple(compare.notes),
    )
