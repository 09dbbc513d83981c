"""The verifier on a real chain: an honest story is ok, and every kind of lie about it is named."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import get_args

import pytest

from collegium.verify import Verdict, WrongFact, adapters, verify_task
from collegium.verify.artifact_source import FolderSource
from collegium.verify.cache import Cache
from collegium.verify.chain_source import ChainSource
from collegium.verify.checks import verify_facts
from collegium.verify.facts import SignedEvent, TaskFacts, concerns
from collegium.verify.signers import PinnedSigners, parse_signers
from collegium.verify.verdict import Suspect
from contracts.digests import sha256_digest
from contracts.protocol.events import (
    ActionExecuted,
    Attested,
    Claimed,
    Drawn,
    Event,
    Funded,
    RelaySkipped,
    RoundVoided,
    TaskEnded,
    Waived,
)
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Fault, Standing
from contracts.protocol.terms import DAY_S
from tests.chain import driver as staging
from tests.chain import mutations
from tests.chain.driver import APPEAL_S, COUNCIL_LINE, GIVER, PHASE_S, Acts, Stage
from tests.chain.expected_findings import HARMLESS, is_named
from tests.chain.history import Story

PINNED = parse_signers(COUNCIL_LINE)


def verify(stage: Stage, task: int, *rpc_urls: str, signers: PinnedSigners | None = PINNED) -> Verdict:
    urls = rpc_urls or (stage.anvil.rpc_url,)
    return verify_task(urls, FolderSource(stage.artifacts), stage.deployment, task, signers)


def facts_of(stage: Stage, task: int) -> TaskFacts:
    return ChainSource(stage.anvil.rpc_url, stage.deployment).read_task(task)


@pytest.fixture(scope="module")
def honest(story: Story) -> TaskFacts:
    """The facts of the story's first task."""
    return facts_of(story.stage, story.task)


def wrong_in(stage: Stage, facts: TaskFacts) -> WrongFact:
    wrong = verify_facts(facts, FolderSource(stage.artifacts), signers=PINNED).wrong
    assert wrong is not None
    return wrong


@contextmanager
def changed(path: Path, data: bytes | None) -> Iterator[None]:
    """Other bytes in a file, or no file, for a while."""
    before = path.read_bytes()
    # Not in place: an earlier reader may still have the old file mapped.
    path.unlink()
    if data is not None:
        path.write_bytes(data)
    try:
        yield
    finally:
        path.unlink(missing_ok=True)
        path.write_bytes(before)


def flip_one_byte(path: Path) -> bytes:
    data = bytearray(path.read_bytes())
    data[-1] ^= 1
    return bytes(data)


# Honest


def test_a_story_with_everything_in_it_is_ok(story: Story, honest: TaskFacts) -> None:
    verdict = verify(story.stage, story.task)
    assert (verdict.wrong, verdict.notes) == (None, ())
    assert verdict.rounds == tuple(honest.rounds.values())
    assert [view.phase.label for view in verdict.rounds] == [
        "final",
        "final",
        "rejected",
        "aborted",
        "aborted",
        "final",
    ]
    assert {each.fault for each in honest.rounds[story.faulty].results} == set(Fault)
    assert verdict.actions == sum(isinstance(logged.event, ActionExecuted) for logged in honest.events)
    assert verdict.signatures == sum(
        isinstance(e.event, SignedEvent) and concerns(e.event, story.task) for e in honest.events
    )
    other = verify(story.stage, story.other_task)
    assert (other.wrong, other.notes, len(other.rounds)) == (None, (), 6)


def test_a_gate_that_is_not_the_deployments_treasury_is_counted_as_not_checked(story: Story) -> None:
    stage, without = story.stage, story.stage.deployment.model_copy(update={"treasury": None})
    verdict = verify_task([stage.anvil.rpc_url], FolderSource(stage.artifacts), without, story.task, PINNED)
    assert (verdict.wrong, verdict.facts_unchecked) == (None, 1)
    assert f"the gate {stage.deployment.treasury}" in verdict.notes[0]


def test_an_open_round_of_two_seats_is_checked_as_far_as_it_goes(make_stage: Callable[..., Stage]) -> None:
    stage = make_stage(groups=(1, 2))
    task = stage.create_task(rounds=1)
    number = stage.request_round(task)
    stage.rpc("evm_mine")
    for phase in map(Phase, range(Phase.REQUESTED, Phase.FINAL + 1)):
        verdict = verify(stage, task)
        assert (verdict.wrong, verdict.rounds[-1].phase) == (None, phase)
        if Phase.REQUESTED < phase < Phase.FINAL:
            stage.submit_phase(task, number, Acts())
            assert verify(stage, task).wrong is None
        if not phase.closed:
            stage.rounds("advance", task)


def test_rounds_without_a_quorum_are_ok(make_stage: Callable[..., Stage]) -> None:
    stage = make_stage()
    task = stage.create_task(rounds=2)
    most, at_odds = frozenset(stage.nodes[:2]), {node: sha256_digest(node.encode()) for node in stage.nodes}
    unproposed = Acts(silent_proposers=most)
    for acts in (Acts(hiding_voters=most), Acts(silent_attesters=most), Acts(attested=at_odds), unproposed):
        stage.play(task, stage.open_round(task), acts)
    verdict = verify(stage, task)
    assert verdict.wrong is None
    assert [view.phase.label for view in verdict.rounds] == ["aborted"] * 4


def test_weights_and_an_outer_optimiser_are_recomputed(make_stage: Callable[[], Stage]) -> None:
    stage = make_stage()
    outer = {"name": "momentum", "momentum_millionths": 900_000, "learning_rate_millionths": 700_000}
    spec = {"aggregation": {"rule": "weighted_mean"}, "outer_optimiser": outer}
    task = stage.create_task(rounds=3, spec=spec)
    for _ in range(2):
        stage.play(task, stage.open_round(task), Acts())
    verdict = verify(stage, task)
    assert verdict.ok, verdict.wrong
    assert [checked.phase.label for checked in verdict.rounds] == ["final", "final"]
    parent = stage.path(verdict.rounds[1].parent_digest).read_bytes()
    manifests = stage.specs[task]
    assert len(parent) == manifests.parent_manifest.file_bytes > manifests.manifest.file_bytes


# Artifacts


def test_one_changed_byte_of_any_artifact_is_named(story: Story, honest: TaskFacts) -> None:
    stage = story.stage
    final = stage.view(story.task, story.final)
    terms = stage.views.task(story.task).terms
    reporter = final.proposers[0]
    report = sha256_digest(f"report of {reporter} for {story.task}/{story.final}".encode())
    accepted = [
        (proposal.adapter_digest, "the digest of the accepted adapter", story.final, proposal.node)
        for proposal in final.proposals
    ]
    for digest, fact, number, node in (
        *accepted,
        (terms.spec_digest, "the digest of the task spec", None, None),
        (terms.initial_adapter_digest, "the digest of the initial adapter", None, None),
        (report, "the digest of the report", story.final, reporter),
        (final.aggregate_digest, "the digest of the aggregate's artifact", story.final, None),
    ):
        path = stage.path(digest)
        forged = flip_one_byte(path)
        with changed(path, forged):
            wrong = wrong_in(stage, honest)
        assert (wrong.fact, wrong.round, wrong.node) == (fact, number, node)
        assert (wrong.expected, wrong.found) == (digest, sha256_digest(forged))


def test_a_missing_or_larger_accepted_adapter_is_named(story: Story) -> None:
    proposal = story.stage.view(story.task, story.final).proposals[0]
    path = story.stage.path(proposal.adapter_digest)
    larger = path.read_bytes() + b"\0"
    for data, found in ((None, "missing"), (larger, sha256_digest(larger))):
        with changed(path, data):
            wrong = verify(story.stage, story.task).wrong
        assert wrong is not None
        assert (wrong.round, wrong.node, wrong.found) == (story.final, proposal.node, found)
        assert wrong.suspect is Suspect.STORE


def test_a_missing_report_is_counted_as_not_checked(story: Story) -> None:
    reporter = story.stage.view(story.task, story.final).proposers[0]
    report = sha256_digest(f"report of {reporter} for {story.task}/{story.final}".encode())
    with changed(story.stage.path(report), None):
        verdict = verify(story.stage, story.task)
    assert verdict.ok
    assert verdict.facts_unchecked == 1
    assert verdict.notes == (f"round 1: the report of {reporter} is not among the artifacts",)


def test_an_adapter_that_was_not_accepted_is_checked_if_it_is_there(story: Story) -> None:
    view = story.stage.view(story.task, story.faulty)
    (broken,) = [proposal for proposal in view.proposals if proposal.standing is Standing.BROKEN]
    path = story.stage.path(broken.adapter_digest)
    fact = "the adapter that was not accepted"
    for data in (path.read_bytes() + b"\0", path.read_bytes() + bytes(10_000), b""):
        with changed(path, data):
            wrong = verify(story.stage, story.task).wrong
        assert wrong is not None
        assert (wrong.round, wrong.node) == (story.faulty, broken.node)
        assert (wrong.fact, wrong.found) == (f"the digest of {fact}", sha256_digest(data))
    with changed(path, None):
        verdict = verify(story.stage, story.task)
    assert verdict.ok
    note = f"round {story.faulty}: {fact} of {broken.node} is not among the artifacts"
    assert (verdict.facts_unchecked, verdict.notes) == (1, (note,))


# What voters can do together


def test_a_wrong_aggregate_attested_by_everybody_is_named(make_stage: Callable[[], Stage]) -> None:
    stage = make_stage()
    task = stage.create_task(rounds=2)
    number = stage.open_round(task)
    forged = sha256_digest(b"another aggregate")
    stage.play(task, number, Acts(attested=dict.fromkeys(stage.nodes, forged)))
    assert stage.view(task, number).phase is Phase.FINAL
    wrong = verify(stage, task).wrong
    assert wrong is not None
    assert (wrong.round, wrong.fact) == (number, "the aggregate that the quorum attested")
    assert wrong.suspect is Suspect.NODE
    assert (wrong.expected, wrong.found) == (sha256_digest(stage.aggregate_of_accepted(task, number)), forged)


def test_an_oversized_adapter_that_nodes_signed_is_not_blamed_on_the_store(
    make_stage: Callable[[], Stage], monkeypatch: pytest.MonkeyPatch
) -> None:
    stage = make_stage()
    task = stage.create_task(rounds=2)
    oversized = staging.adapter_file(1) + bytes(64)
    monkeypatch.setattr(staging, "adapter_file", lambda *seed: oversized)
    stage.play(task, stage.open_round(task), Acts(), until=Phase.ATTESTING)
    wrong = verify(stage, task).wrong
    assert wrong is not None
    assert (wrong.suspect, wrong.found) == (Suspect.NODE, f"{len(oversized)} bytes")

    monkeypatch.setattr(adapters, "_SPARE_BYTES", 8)
    wrong = verify(stage, task).wrong
    assert wrong is not None
    assert wrong.suspect is Suspect.STORE_OR_NODE


def test_an_accepted_adapter_that_breaks_the_manifest_is_named(make_stage: Callable[[], Stage]) -> None:
    stage = make_stage()
    task = stage.create_task(rounds=2)
    number = stage.open_round(task)
    bad = stage.view(task, number).proposers[0]
    stage.play(task, number, Acts(broken=frozenset({bad})), until=Phase.COMMITTING)
    stage.play(task, number, Acts(), until=Phase.ATTESTING)
    wrong = verify(stage, task).wrong
    assert wrong is not None
    assert (wrong.round, wrong.node, wrong.fact) == (number, bad, "the accepted adapter")
    assert wrong.found.startswith("broken: the adapter is not a safetensors file")
    assert wrong.suspect is Suspect.NODE


# Lies about the chain. The contracts refuse wrong facts, so they are put into what was read.


def test_every_lie_is_noticed_and_named(story: Story, honest: TaskFacts) -> None:
    told = dict(mutations.about_views(honest, story.faulty, story.final))
    for kind in set(get_args(Event)) - {RelaySkipped}:
        told.update(mutations.about_event(honest, kind))
    assert len(told) > 300
    source, cache = FolderSource(story.stage.artifacts), Cache()
    said = {
        lie: verify_facts(facts, source, signers=PINNED, cache=cache).wrong for lie, facts in told.items()
    }
    assert {lie for lie, wrong in said.items() if wrong is None} == HARMLESS
    assert {lie: wrong.fact for lie, wrong in said.items() if wrong and not is_named(lie, wrong.fact)} == {}
    assert {wrong.suspect for lie, wrong in said.items() if wrong and "CouncilChanged" not in lie} == {
        "endpoint"
    }


@pytest.mark.parametrize(
    ("kind", "later_s", "fact"),
    [
        (ActionExecuted, DAY_S + 1, "whether the governance action Admit is current"),
        (Drawn, PHASE_S + 1, "the event PhaseChanged.deadline_unix_s"),
        (Attested, PHASE_S, "whether the round waits for the attestation"),
        (RoundVoided, APPEAL_S, "whether the round may be voided"),
        (Waived, APPEAL_S, "whether the fine may be waived"),
        (Claimed, -31 * DAY_S, "the event Claimed.amount"),
    ],
)
def test_what_happens_at_the_wrong_time_is_named(
    story: Story, honest: TaskFacts, kind: type[Event], later_s: int, fact: str
) -> None:
    number = honest.events[mutations.place_of(honest, kind)].block
    block = replace(honest.blocks[number], time_unix_s=honest.blocks[number].time_unix_s + later_s)
    assert wrong_in(story.stage, replace(honest, blocks={**honest.blocks, number: block})).fact == fact


def test_money_for_a_task_that_has_begun_is_named(story: Story, honest: TaskFacts) -> None:
    place = mutations.place_of(honest, TaskEnded)
    facts = mutations.with_events(honest, place, honest.events[place].event, Funded(story.task, GIVER, 1))
    assert wrong_in(story.stage, facts).fact == "whether a task that is funded has not begun"


def test_the_first_wrong_fact_in_time_is_named(story: Story, honest: TaskFacts) -> None:
    late = mutations.with_events(honest, mutations.place_of(honest, Waived))
    wrong = wrong_in(story.stage, dict(mutations.about_views(late, story.faulty))["Lens.roundOf.context"])
    assert (wrong.round, wrong.fact) == (story.faulty, "Lens.roundOf.context")
