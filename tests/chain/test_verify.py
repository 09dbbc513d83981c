"""The verifier on a real chain: an honest history passes, and every kind of tampering is reported."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import get_args

import pytest

from collegium.verify import Verdict, WrongFact, adapters, verify_task
from collegium.verify.artifact_source import FolderArtifactSource
from collegium.verify.cache import Cache
from collegium.verify.chain_source import ChainSource
from collegium.verify.checks import verify_facts
from collegium.verify.facts import SignedEvent, TaskFacts, applies_to_task
from collegium.verify.rendering import print_verdict
from collegium.verify.signers import PinnedSigners, parse_signers
from collegium.verify.verdict import Suspect
from contracts.digests import sha256_digest
from contracts.protocol.events import (
    ActionExecuted,
    Attested,
    Claimed,
    ContractEvent,
    Drawn,
    Funded,
    RelaySkipped,
    RoundVoided,
    TaskEnded,
    TaskStoppedEarly,
    Waived,
)
from contracts.protocol.governance_actions import VoidRound
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Fault, Standing
from contracts.protocol.terms import DAY_S
from tests.chain import mutations
from tests.chain.consortium import APPEAL_S, COUNCIL_LINE, OUTSIDER, PHASE_S, ChainConsortium
from tests.chain.expected_findings import HARMLESS, is_expected_finding
from tests.chain.history import ChainHistory
from tests.chain.scripted_nodes import RoundScript, build_adapter, build_report, build_spec

PINNED = parse_signers(COUNCIL_LINE)


def verify(
    consortium: ChainConsortium, task: int, *rpc_urls: str, signers: PinnedSigners | None = PINNED
) -> Verdict:
    urls = rpc_urls or (consortium.anvil.rpc_url,)
    return verify_task(
        urls, FolderArtifactSource(consortium.artifacts.folder), consortium.deployment, task, signers
    )


def read_facts(consortium: ChainConsortium, task: int) -> TaskFacts:
    return ChainSource(consortium.anvil.rpc_url, consortium.deployment).read_task(task)


@pytest.fixture(scope="module")
def honest(history: ChainHistory) -> TaskFacts:
    """The facts of the history's first task."""
    return read_facts(history.consortium, history.task)


def find_wrong_fact(consortium: ChainConsortium, facts: TaskFacts) -> WrongFact:
    wrong = verify_facts(facts, FolderArtifactSource(consortium.artifacts.folder), signers=PINNED).wrong
    assert wrong is not None
    return wrong


@contextmanager
def changed(path: Path, data: bytes | None) -> Iterator[None]:
    """Temporarily replace a file's content, or remove the file if ``data`` is None."""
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


def test_history_with_every_kind_of_event_verifies(history: ChainHistory, honest: TaskFacts) -> None:
    verdict = verify(history.consortium, history.task)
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
    assert {each.fault for each in honest.rounds[history.faulty].results} == set(Fault)
    assert verdict.actions == sum(isinstance(logged.event, ActionExecuted) for logged in honest.events)
    assert verdict.signatures == sum(
        isinstance(e.event, SignedEvent) and applies_to_task(e.event, history.task) for e in honest.events
    )
    other = verify(history.consortium, history.other_task)
    assert (other.wrong, other.notes, len(other.rounds)) == (None, (), 6)


def test_gate_other_than_the_treasury_counts_as_unchecked(history: ChainHistory) -> None:
    consortium = history.consortium
    without = consortium.deployment.model_copy(update={"treasury": None})
    verdict = verify_task(
        [consortium.anvil.rpc_url],
        FolderArtifactSource(consortium.artifacts.folder),
        without,
        history.task,
        PINNED,
    )
    assert (verdict.wrong, verdict.facts_unchecked) == (None, 1)
    assert f"the gate {consortium.deployment.treasury}" in verdict.notes[0]


def test_open_round_with_two_seats_verifies_in_every_phase(
    make_consortium: Callable[..., ChainConsortium],
) -> None:
    consortium = make_consortium(groups=(1, 2))
    task = consortium.create_task(rounds=1)
    consortium.request_round(task)
    consortium.anvil.mine()
    for phase in map(Phase, range(Phase.REQUESTED, Phase.FINAL + 1)):
        verdict = verify(consortium, task)
        assert (verdict.wrong, verdict.rounds[-1].phase) == (None, phase)
        if Phase.REQUESTED < phase < Phase.FINAL:
            consortium.submit_phase(task)
            assert verify(consortium, task).wrong is None
        if not phase.closed:
            consortium.advance(task)


def test_an_early_stop_verifies_and_cannot_be_hidden(make_consortium: Callable[..., ChainConsortium]) -> None:
    consortium = make_consortium()
    task = consortium.create_task(rounds=5, early_stopping_rounds=2, min_improvement_micronats=50_001)
    for script in (
        RoundScript(harmful=consortium.nodes),
        RoundScript(),
        RoundScript(objecting=consortium.nodes),
    ):
        consortium.play_round(task, script)
    facts = read_facts(consortium, task)
    assert facts.view.is_over
    assert verify(consortium, task).wrong is None
    hidden = mutations.with_events(facts, mutations.find_event(facts, TaskStoppedEarly))
    assert "TaskStoppedEarly" in find_wrong_fact(consortium, hidden).message


def test_a_proposal_whose_file_was_withheld_is_listed(
    make_consortium: Callable[..., ChainConsortium], capsys: pytest.CaptureFixture[str]
) -> None:
    consortium = make_consortium()
    task, victim = consortium.create_task(), consortium.addresses[0]
    consortium.play_round(task, RoundScript(unavailable=[victim]))
    print_verdict(verify(consortium, task), as_json=False)
    assert re.search(rf"round 1\b.*\n +{victim}\n", capsys.readouterr().out)


def test_a_forged_model_is_wrong_until_the_council_voids_it(
    make_consortium: Callable[..., ChainConsortium],
) -> None:
    consortium = make_consortium()
    task = consortium.create_task(rounds=5)
    forged = consortium.artifacts.store(build_adapter(7))
    consortium.play_round(task, RoundScript(attested=dict.fromkeys(consortium.addresses[:2], forged)))
    consortium.play_round(task)
    consortium.play_round(task, until=Phase.ATTESTING)
    facts = read_facts(consortium, task)
    assert find_wrong_fact(consortium, facts).found == forged
    claimed = replace(facts, rounds={**facts.rounds, 1: replace(facts.rounds[1], is_voided=True)})
    assert find_wrong_fact(consortium, claimed).fact == "Lens.roundOf.is_voided"

    consortium.execute_action(VoidRound(task=task, round=1))
    consortium.artifacts.path(forged).unlink()
    consortium.play_round(task)
    verdict = verify(consortium, task)
    assert verdict.wrong is None
    assert forged in verdict.notes[0]
    assert [view.is_voided for view in verdict.rounds] == [True, True, False, False]
    assert verdict.rounds[3].parent_digest == verdict.rounds[0].parent_digest


def test_a_round_without_most_proposals_verifies_if_they_are_a_minority_of_the_seats(
    make_consortium: Callable[..., ChainConsortium],
) -> None:
    consortium = make_consortium(groups=range(1, 8))
    task = consortium.create_task(rounds=1, proposers=5)
    number = consortium.open_round(task)
    consortium.play_round(
        task, RoundScript(silent_proposers=consortium.views.round(task, number).proposers[:3])
    )
    verdict = verify(consortium, task)
    assert (verdict.wrong, verdict.rounds[0].phase) == (None, Phase.FINAL)


def test_rounds_without_a_quorum_are_ok(make_consortium: Callable[..., ChainConsortium]) -> None:
    consortium = make_consortium()
    task = consortium.create_task(rounds=2)
    majority, at_odds = (
        consortium.addresses[:2],
        {node: sha256_digest(node.encode()) for node in consortium.nodes},
    )
    unproposed = RoundScript(silent_proposers=majority)
    for script in (
        RoundScript(hiding_voters=majority),
        RoundScript(silent_attesters=majority),
        RoundScript(attested=at_odds),
        unproposed,
    ):
        consortium.play_round(task, script)
    verdict = verify(consortium, task)
    assert verdict.wrong is None
    assert [view.phase.label for view in verdict.rounds] == ["aborted"] * 4


def test_weights_are_recomputed(make_consortium: Callable[[], ChainConsortium]) -> None:
    consortium = make_consortium()
    spec = build_spec(aggregation={"rule": "weighted_mean"})
    task = consortium.create_task(spec, rounds=3)
    for _ in range(2):
        consortium.play_round(task)
    verdict = verify(consortium, task)
    assert verdict.ok, verdict.wrong
    assert [checked.phase.label for checked in verdict.rounds] == ["final", "final"]


# Artifacts


def test_one_changed_byte_of_any_artifact_is_reported(history: ChainHistory, honest: TaskFacts) -> None:
    consortium = history.consortium
    final = consortium.views.round(history.task, history.final)
    terms = consortium.views.task(history.task).terms
    reporter = final.proposers[0]
    report = sha256_digest(build_report(reporter, history.task, history.final))
    accepted = [
        (proposal.adapter_digest, "the digest of the accepted adapter", history.final, proposal.node)
        for proposal in final.proposals
    ]
    for digest, fact, number, node in (
        *accepted,
        (terms.spec_digest, "the digest of the task spec", None, None),
        (terms.initial_adapter_digest, "the digest of the initial adapter", None, None),
        (report, "the digest of the report", history.final, reporter),
        (final.aggregate_digest, "the digest of the aggregate's artifact", history.final, None),
    ):
        path = consortium.artifacts.path(digest)
        forged = flip_one_byte(path)
        with changed(path, forged):
            wrong = find_wrong_fact(consortium, honest)
        assert (wrong.fact, wrong.round, wrong.node) == (fact, number, node)
        assert (wrong.expected, wrong.found) == (digest, sha256_digest(forged))


def test_a_missing_or_larger_accepted_adapter_is_reported(history: ChainHistory) -> None:
    proposal = history.consortium.views.round(history.task, history.final).proposals[0]
    path = history.consortium.artifacts.path(proposal.adapter_digest)
    larger = path.read_bytes() + b"\0"
    for data, found in ((None, "missing"), (larger, sha256_digest(larger))):
        with changed(path, data):
            wrong = verify(history.consortium, history.task).wrong
        assert wrong is not None
        assert (wrong.round, wrong.node, wrong.found) == (history.final, proposal.node, found)
        assert wrong.suspect is Suspect.STORE


def test_a_missing_report_is_counted_as_not_checked(history: ChainHistory) -> None:
    reporter = history.consortium.views.round(history.task, history.final).proposers[0]
    report = sha256_digest(build_report(reporter, history.task, history.final))
    with changed(history.consortium.artifacts.path(report), None):
        verdict = verify(history.consortium, history.task)
    assert verdict.ok
    assert verdict.facts_unchecked == 1
    (note,) = verdict.notes
    assert re.match(f"round 1: .*report.*{reporter}", note)


def test_an_adapter_that_was_not_accepted_is_checked_if_it_is_there(history: ChainHistory) -> None:
    view = history.consortium.views.round(history.task, history.faulty)
    (broken,) = [proposal for proposal in view.proposals if proposal.standing is Standing.BROKEN]
    path = history.consortium.artifacts.path(broken.adapter_digest)
    fact = "the adapter that was not accepted"
    for data in (path.read_bytes() + b"\0", path.read_bytes() + bytes(10_000), b""):
        with changed(path, data):
            wrong = verify(history.consortium, history.task).wrong
        assert wrong is not None
        assert (wrong.round, wrong.node) == (history.faulty, broken.node)
        assert (wrong.fact, wrong.found) == (f"the digest of {fact}", sha256_digest(data))
    with changed(path, None):
        verdict = verify(history.consortium, history.task)
    assert verdict.ok
    assert verdict.notes == ()


def test_unaccepted_adapters_are_expected_only_during_the_appeal_period(
    make_consortium: Callable[..., ChainConsortium],
) -> None:
    consortium = make_consortium()
    task = consortium.create_task(rounds=1)
    number = consortium.open_round(task)
    consortium.play_round(task, RoundScript(harmful=consortium.views.round(task, number).proposers[:1]))
    proposals = consortium.views.round(task, number).proposals
    (refused,) = (each for each in proposals if not each.accepted)
    consortium.artifacts.path(refused.adapter_digest).unlink()
    early = verify(consortium, task)
    assert (early.ok, early.facts_unchecked) == (True, 1)
    consortium.anvil.pass_time(APPEAL_S)
    late = verify(consortium, task)
    assert (late.ok, late.facts_unchecked) == (True, 0)
    consortium.artifacts.path(next(each for each in proposals if each.accepted).adapter_digest).unlink()
    assert not verify(consortium, task).ok


# Colluding voters


def test_a_wrong_aggregate_attested_by_everybody_is_reported(
    make_consortium: Callable[[], ChainConsortium],
) -> None:
    consortium = make_consortium()
    task = consortium.create_task(rounds=2)
    number = consortium.open_round(task)
    forged = sha256_digest(b"another aggregate")
    consortium.play_round(task, RoundScript(attested=dict.fromkeys(consortium.nodes, forged)))
    assert consortium.views.round(task, number).phase is Phase.FINAL
    wrong = verify(consortium, task).wrong
    assert wrong is not None
    assert (wrong.round, wrong.fact) == (number, "the aggregate that the quorum attested")
    assert wrong.suspect is Suspect.NODE
    assert (wrong.expected, wrong.found) == (
        sha256_digest(consortium.script_round(task, number).compute_aggregate()),
        forged,
    )


def test_an_oversized_adapter_that_nodes_signed_is_not_blamed_on_the_store(
    make_consortium: Callable[[], ChainConsortium], monkeypatch: pytest.MonkeyPatch
) -> None:
    consortium = make_consortium()
    task = consortium.create_task(rounds=2)
    oversized = build_adapter(1) + bytes(64)
    consortium.play_round(
        task, RoundScript(adapters=dict.fromkeys(consortium.nodes, oversized)), until=Phase.ATTESTING
    )
    wrong = verify(consortium, task).wrong
    assert wrong is not None
    assert (wrong.suspect, wrong.found) == (Suspect.NODE, f"{len(oversized)} bytes")

    monkeypatch.setattr(adapters, "_SPARE_BYTES", 8)
    wrong = verify(consortium, task).wrong
    assert wrong is not None
    assert wrong.suspect is Suspect.STORE_OR_NODE


def test_an_accepted_adapter_that_breaks_the_manifest_is_reported(
    make_consortium: Callable[[], ChainConsortium],
) -> None:
    consortium = make_consortium()
    task = consortium.create_task(rounds=2)
    number = consortium.open_round(task)
    bad = consortium.views.round(task, number).proposers[0]
    consortium.play_round(task, RoundScript(broken=[bad]), until=Phase.COMMITTING)
    consortium.play_round(task, until=Phase.ATTESTING)
    wrong = verify(consortium, task).wrong
    assert wrong is not None
    assert (wrong.round, wrong.node, wrong.fact) == (number, bad, "the accepted adapter")
    assert re.match("broken: .*not a safetensors", wrong.found)
    assert wrong.suspect is Suspect.NODE


# False chain data. The contracts would reject it, so it is injected into the facts that were read.


@pytest.mark.slow
def test_every_mutation_is_detected_with_the_expected_finding(
    history: ChainHistory, honest: TaskFacts
) -> None:
    mutated = dict(mutations.mutate_views(honest, history.faulty, history.final))
    for kind in set(get_args(ContractEvent)) - {RelaySkipped, TaskStoppedEarly}:
        mutated.update(mutations.mutate_event(honest, kind))
    assert len(mutated) > 300
    source, cache = FolderArtifactSource(history.consortium.artifacts.folder), Cache()
    findings = {
        lie: verify_facts(facts, source, signers=PINNED, cache=cache).wrong for lie, facts in mutated.items()
    }
    assert {lie for lie, wrong in findings.items() if wrong is None} == HARMLESS
    assert {
        lie: wrong.fact
        for lie, wrong in findings.items()
        if wrong and not is_expected_finding(lie, wrong.fact)
    } == {}
    assert {wrong.suspect for lie, wrong in findings.items() if wrong and "CouncilChanged" not in lie} == {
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
def test_event_at_the_wrong_time_is_reported(
    history: ChainHistory, honest: TaskFacts, kind: type[ContractEvent], later_s: int, fact: str
) -> None:
    number = honest.events[mutations.find_event(honest, kind)].block
    block = replace(honest.blocks[number], time_unix_s=honest.blocks[number].time_unix_s + later_s)
    assert (
        find_wrong_fact(history.consortium, replace(honest, blocks={**honest.blocks, number: block})).fact
        == fact
    )


def test_funding_a_started_task_is_reported(history: ChainHistory, honest: TaskFacts) -> None:
    place = mutations.find_event(honest, TaskEnded)
    facts = mutations.with_events(
        honest, place, honest.events[place].event, Funded(history.task, OUTSIDER, 1)
    )
    assert find_wrong_fact(history.consortium, facts).fact == "whether a task that is funded has not begun"


def test_earliest_wrong_fact_is_reported(history: ChainHistory, honest: TaskFacts) -> None:
    late = mutations.with_events(honest, mutations.find_event(honest, Waived))
    wrong = find_wrong_fact(
        history.consortium, dict(mutations.mutate_views(late, history.faulty))["Lens.roundOf.context"]
    )
    assert (wrong.round, wrong.fact) == (history.faulty, "Lens.roundOf.context")
