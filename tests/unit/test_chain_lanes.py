"""The chain adapter without a chain."""

import subprocess
import sys
from types import SimpleNamespace
from typing import Any

import pytest

from contracts.digests import ZERO_DIGEST
from contracts.messages import Opening
from orchestrator.chain.calls import call_data
from orchestrator.chain.ports import ChainError, FeeMarket, RelayProposal
from tests.integration.orchestrator_rig import DEPLOYMENT


def test_a_proposal_goes_to_the_chain_without_its_digests() -> None:
    digests = {"adapter_digest": "0x" + "ad" * 32, "report_digest": "0x" + "4e" * 32}
    opening = Opening(node="0x" + "11" * 20, task=1, round=1, context="0x" + "00" * 16, **digests)
    proposal = opening.proposal(ZERO_DIGEST)
    data = call_data(DEPLOYMENT, RelayProposal(proposal, "0x" + "00" * 65, **digests)).data
    assert [each[2:] in data for each in (proposal.seal, *digests.values())] == [True, False, False]


@pytest.mark.parametrize("known", ["eth_maxPriorityFeePerGas", "eth_gasPrice"])
def test_an_endpoint_need_not_know_what_tips_are_usual(known: str) -> None:
    from orchestrator.chain.account import SendingAccount

    answers = {known: hex(3 if known == "eth_maxPriorityFeePerGas" else 10)}
    answers["eth_getBlockByNumber"] = {"baseFeePerGas": hex(7), "gasLimit": hex(30_000_000)}  # type: ignore[assignment]

    def batch(asked: list[tuple[str, object]]) -> list[object]:
        if any(method not in answers for method, _ in asked):
            raise ChainError("method not found")
        return [answers[method] for method, _ in asked]

    connection: Any = SimpleNamespace(batch=batch)
    lane = SendingAccount(connection, 1, "0x" + "11" * 32)
    assert lane.market() == FeeMarket(7, 3)


def test_blocks_of_a_proof_of_authority_chain_can_be_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """Their extraData holds signatures."""
    from web3 import HTTPProvider

    from orchestrator.chain.connection import Connection

    block = {"number": "0x1", "extraData": "0x" + "ab" * 97, "baseFeePerGas": "0x7"}
    monkeypatch.setattr(
        HTTPProvider, "make_request", lambda *_: {"jsonrpc": "2.0", "id": 1, "result": dict(block)}
    )
    assert Connection("http://chain", None).ask("eth_getBlockByNumber", "latest", False) == block


def test_importing_what_asks_contract_signers_does_not_load_web3() -> None:
    code = "import sys, orchestrator.chain.signers; sys.exit('web3' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
