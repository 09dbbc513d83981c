"""The gas that the relayer pays for a node is limited, as measured on a real chain."""

from collections.abc import Callable
from pathlib import Path

from eth_account import Account

from collegium.common.web.errors import TooManyRequestsError
from contracts.api.ledger import IntentStatus
from contracts.protocol.messages import Rotation
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.chain.outbox.gas_allowance import GasAllowance
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.service import OutboxProcessor
from orchestrator.chain.ports import OutboxRules, RelayRotation
from orchestrator.chain.signatures import SignatureService
from orchestrator.common.clock import SystemClock
from orchestrator.rounds.messages.service import MessageService
from orchestrator.web.access.api_limits import Throttle
from orchestrator.worker.indexer import Indexer
from tests.chain.consortium import ChainConsortium
from tests.chain.scripted_nodes import NO_EXPIRY_UNIX_S, ScriptedNode
from tests.support.databases import new_database, open_test_database
from tests.support.orchestrator_double_rig import NO_LIMITS
from tests.support.waiting import until

ALLOWANCE = 100_000
MAX_ROTATION_GAS = 60_000
"""An upper limit for the gas of one key rotation."""


def test_key_rotations_are_relayed_only_up_to_the_gas_allowance(
    make_consortium: Callable[..., ChainConsortium], tmp_path: Path
) -> None:
    consortium, clock = make_consortium(groups=(1, 2)), SystemClock()
    node, other = consortium.nodes.values()
    database = open_test_database(new_database(tmp_path))
    indexer = Indexer(database, consortium.reader, clock, consortium.deployment.block, 0)
    outbox = OutboxProcessor(
        database, consortium.lane, consortium.reader, clock, OutboxRules(confirmations=0)
    )
    service = MessageService(
        database,
        FolderArtifactStore(tmp_path / "stored", 1),
        consortium.deployment,
        clock,
        SignatureService(None, Throttle(NO_LIMITS)),
        GasAllowance(ALLOWANCE),
    )

    def rotate(by: ScriptedNode, signer: str) -> None:
        indexer.run_once()
        nonce = consortium.views.read(int, "Registry", "nonces", by.address)
        message = Rotation(node=by.address, signer=signer, nonce=nonce, expiry_unix_s=NO_EXPIRY_UNIX_S)
        call = RelayRotation(message, message.sign(consortium.deployment.registry_domain, by.account_key))
        intent = service.relay_rotation(by.address, call)

        def is_settled() -> bool:
            outbox.run_once()
            with database.read() as unit:
                found = unit[OutboxRepository].by_id(intent.id)
            return found is not None and found.status is IntentStatus.FINAL

        until(is_settled)

    spent = []
    for _ in range(10):
        before = consortium.lane.next_nonce()
        try:
            rotate(node, str(Account.create().address))
        except TooManyRequestsError:
            assert consortium.lane.next_nonce() == before
        else:
            block = consortium.anvil.rpc("eth_getBlockByNumber", "latest", False)
            spent.append(int(block["gasUsed"], 16))
    assert ALLOWANCE <= sum(spent) <= ALLOWANCE + MAX_ROTATION_GAS
    rotate(other, str(Account.create().address))
    database.close()
