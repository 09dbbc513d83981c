"""Tests for the hub's chain adapter that need no chain."""

import subprocess
import sys

from contracts.digests import ZERO_DIGEST
from contracts.protocol.messages import Opening
from orchestrator.chain.calls import encode_call
from orchestrator.chain.ports import RelayProposal
from tests.support.orchestrator_rig import DEPLOYMENT


def test_a_proposal_goes_to_the_chain_without_its_digests() -> None:
    digests = {"adapter_digest": "0x" + "ad" * 32, "report_digest": "0x" + "4e" * 32}
    opening = Opening(node="0x" + "11" * 20, task=1, round=1, context="0x" + "00" * 16, **digests)
    proposal = opening.proposal(ZERO_DIGEST)
    data = encode_call(DEPLOYMENT, RelayProposal(proposal, "0x" + "00" * 65, **digests)).data
    assert [each[2:] in data for each in (proposal.seal, *digests.values())] == [True, False, False]


def test_importing_the_contract_signer_check_loads_no_http_client() -> None:
    code = "import sys, orchestrator.chain.signers; sys.exit('httpx' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
