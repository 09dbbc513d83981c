"""Signature checks: neither an endpoint nor a store can forge a node's messages."""

import json
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from collegium.common.chain.errors import ChainError
from collegium.verify.errors import VerificationInputError
from collegium.verify.signed import SignatureChecks
from collegium.verify.signers import PinnedSigners, parse_signers
from collegium.verify.verdict import Suspect
from contracts.protocol.events import PhaseChanged
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import ProposalTally, attesting_context, committing_context
from contracts.protocol.signatures import derive_address, new_private_key
from tests.chain.consortium import COUNCIL_LINE, ChainConsortium
from tests.chain.history import ChainHistory
from tests.chain.provider import Alter, tampering_proxy
from tests.chain.scripted_nodes import build_adapter
from tests.chain.test_verify import PINNED, read_facts, verify
from tests.chain.test_verify_endpoint import FORGED_SCORE


def signers_file(consortium: ChainConsortium) -> str:
    """Return a signers file with the nodes' current keys."""
    return "\n".join(f"{node.address} {node.signer}" for node in consortium.nodes.values())


def replacing(replacements: dict[str, str]) -> Alter:
    """Return an ``Alter`` function that replaces hex values everywhere in a result."""

    def alter(request: dict[str, Any], result: Any) -> Any:
        text = json.dumps(result)
        for old, new in replacements.items():
            text = text.replace(old[2:], new[2:])
        return json.loads(text)

    return alter


def one_round(consortium: ChainConsortium) -> tuple[int, int]:
    """A task with one final round."""
    task = consortium.create_task(rounds=2)
    number = consortium.play_round(task)
    assert consortium.views.round(task, number).phase is Phase.FINAL
    return task, number


# Another final model


def forge_replacements(consortium: ChainConsortium, task: int, number: int) -> dict[str, str]:
    """Return the hex replacements that make a round's first proposer appear to propose another adapter.

    Seal, commitments, contexts and the aggregate are recomputed and stored. This needs no private key.
    """
    view = consortium.views.round(task, number)
    events = [e.event for e in read_facts(consortium, task).events]
    context = {e.phase: e.context for e in events if isinstance(e, PhaseChanged)}
    scripted = consortium.script_round(task, number)
    opening = scripted.build_opening(view.proposers[0])
    forged = opening.model_copy(update={"adapter_digest": consortium.artifacts.store(build_adapter(666))})
    changed = {opening.adapter_digest: forged.adapter_digest}
    proposals = {p.node: changed.get(p.adapter_digest, p.adapter_digest) for p in view.proposals}
    tallies = [ProposalTally(p.node, p.standing, p.effect_micronats) for p in view.proposals]
    committing = committing_context(context[Phase.TRAINING], proposals)
    commitments = {
        reveal.model_copy(update={"context": context[Phase.COMMITTING]}).commitment: reveal.model_copy(
            update={"context": committing}
        ).commitment
        for reveal in map(scripted.build_reveal, view.voters)
    }
    shown = replace(
        view, proposals=tuple(replace(p, adapter_digest=proposals[p.node]) for p in view.proposals)
    )
    return {
        opening.seal(view.parent_digest): forged.seal(view.parent_digest),
        **changed,
        **commitments,
        context[Phase.COMMITTING]: committing,
        context[Phase.ATTESTING]: attesting_context(committing, tallies),
        view.aggregate_digest: consortium.artifacts.store(replace(scripted, state=shown).compute_aggregate()),
    }


def test_endpoint_and_store_together_cannot_forge_a_model(
    make_consortium: Callable[[], ChainConsortium], monkeypatch: pytest.MonkeyPatch
) -> None:
    consortium = make_consortium()
    task, number = one_round(consortium)
    with tampering_proxy(
        consortium.anvil.rpc_url, replacing(forge_replacements(consortium, task, number))
    ) as url:
        for signers in (None, PINNED, parse_signers(signers_file(consortium))):
            wrong = verify(consortium, task, url, signers=signers).wrong
            assert wrong is not None
            assert (wrong.round, wrong.fact) == (number, "the signature of the proposal")
            assert wrong.suspect is Suspect.ENDPOINT
        # Nothing but the signatures gives it away.
        monkeypatch.setattr(SignatureChecks, "check_message", lambda *arguments, **more: True)
        verdict = verify(consortium, task, url)
    assert verdict.ok, verdict.wrong
    assert verdict.rounds[0].aggregate_digest != consortium.views.round(task, number).aggregate_digest


def test_registry_keys_that_differ_from_pinned_keys_are_reported(
    make_consortium: Callable[[], ChainConsortium],
) -> None:
    """Whoever controls the endpoint can show a registry, and rounds, of its own."""
    consortium = make_consortium()
    task, _ = one_round(consortium)
    real = parse_signers(
        "\n".join(f"{node} {derive_address(new_private_key())}" for node in consortium.nodes)
    )
    assert verify(consortium, task, signers=parse_signers(signers_file(consortium))).ok
    wrong = verify(consortium, task, signers=real).wrong
    assert wrong is not None
    assert (wrong.fact, wrong.suspect) == ("the signature of the approval", Suspect.SIGNERS)
    unpinned = consortium.addresses[0]
    some = parse_signers(f"{COUNCIL_LINE}\n# {signers_file(consortium)}")
    wrong = verify(consortium, task, signers=some).wrong
    assert wrong is not None
    assert (wrong.node, "signers file" in wrong.expected) == (unpinned, True)


# Several endpoints


def test_endpoints_that_differ_are_reported(make_consortium: Callable[[], ChainConsortium]) -> None:
    consortium = make_consortium()
    task, _ = one_round(consortium)
    honest = consortium.anvil.rpc_url
    assert verify(consortium, task, honest, honest).ok

    def without_code(request: dict[str, Any], result: Any) -> Any:
        return "0x" if request["method"] == "eth_getCode" else result

    with tampering_proxy(honest, without_code) as url:
        wrong = verify(consortium, task, honest, url).wrong
        assert wrong is not None
        assert wrong.fact == f"the code of Council at {url.removeprefix('http://')}"
        assert wrong.suspect is Suspect.ENDPOINT
    with tampering_proxy(honest, FORGED_SCORE) as url:
        for urls in ((honest, url), (url, honest)):
            wrong = verify(consortium, task, *urls).wrong
            assert wrong is not None
            assert wrong.fact == f"what {urls[1].removeprefix('http://')} says"
            assert "Revealed(task=" in wrong.expected + wrong.found
            assert wrong.suspect is Suspect.ENDPOINT


def test_an_endpoint_that_is_behind_agrees(make_consortium: Callable[[], ChainConsortium]) -> None:
    consortium = make_consortium()
    task = consortium.create_task(rounds=1)
    before = consortium.anvil.head()
    consortium.anvil.mine(2)

    def behind(request: dict[str, Any], result: Any) -> Any:
        return hex(before) if request["method"] == "eth_blockNumber" else result

    with tampering_proxy(consortium.anvil.rpc_url, behind) as url:
        verdict = verify(consortium, task, consortium.anvil.rpc_url, url)
    assert verdict.ok, verdict.wrong
    assert verdict.block == before


def test_one_endpoint_of_several_cannot_hide_the_newest_blocks(
    make_consortium: Callable[[], ChainConsortium], monkeypatch: pytest.MonkeyPatch
) -> None:
    consortium = make_consortium()
    task = consortium.create_task(rounds=1)
    before = consortium.anvil.head()
    honest = consortium.anvil.rpc_url
    consortium.anvil.mine(2)
    sealed_unix_s = int(consortium.anvil.rpc("eth_getBlockByNumber", hex(before + 1), False)["timestamp"], 16)

    def older(request: dict[str, Any], result: Any) -> Any:
        return hex(before) if request["method"] == "eth_blockNumber" else result

    with tampering_proxy(honest, older) as url:
        monkeypatch.setattr("collegium.verify.endpoints.time.time", lambda: sealed_unix_s + 300)
        assert verify(consortium, task, honest, url).block == before
        monkeypatch.setattr("collegium.verify.endpoints.time.time", lambda: sealed_unix_s + 301)
        for urls in ((honest, url), (url, honest)):
            with pytest.raises(ChainError, match=f"^{url.removeprefix('http://')} .*no block"):
                verify(consortium, task, *urls)


def test_an_endpoint_from_before_the_deployment_gives_no_verdict(history: ChainHistory) -> None:
    """A syncing endpoint has no contracts yet; the deployment file must not be blamed for that."""
    honest = history.consortium.anvil.rpc_url

    def catching_up(request: dict[str, Any], result: Any) -> Any:
        return "0x0" if request["method"] == "eth_blockNumber" else result

    with (
        tampering_proxy(honest, catching_up) as url,
        pytest.raises(ChainError, match=rf"at block 0,.*\({url.removeprefix('http://')}\)"),
    ):
        verify(history.consortium, history.task, honest, url)


def test_an_endpoint_that_fails_is_reported_without_its_secrets(history: ChainHistory) -> None:
    with pytest.raises(ChainError) as refusal:
        verify(
            history.consortium,
            history.task,
            history.consortium.anvil.rpc_url,
            "http://me:secret@127.0.0.1:1/key?token=2",
        )
    assert "127.0.0.1:1 " in str(refusal.value)
    assert not any(secret in str(refusal.value) for secret in ("me:", "secret", "key", "token"))


# The file


def test_signers_file_needs_a_council_or_nodes() -> None:
    node, first, second = (derive_address(new_private_key()) for _ in range(3))
    text = f"# received by post\n\n{node} {first}  # Northern Hospitals\n{node.lower()}\t{second}\n"
    assert parse_signers(text) == PinnedSigners(nodes={node: {first, second}})
    assert parse_signers(f"council 1 {first} {second}") == parse_signers(
        f"council 1 {second.lower()} {first}"
    )
    for wrong in (
        *("", "# nobody", node, f"{node} {first} {second}", f"{node} 0x12", f"{node} Northern"),
        *(f"council {threshold} {first} {second}" for threshold in ("", 0, 3, "two")),
        *(f"council 2 {first} {first.lower()}", f"{COUNCIL_LINE}\n{COUNCIL_LINE}", f"wallet {node} {first}"),
    ):
        with pytest.raises(VerificationInputError, match="signers' file"):
            parse_signers(wrong)
