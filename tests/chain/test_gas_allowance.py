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
from tests.chain.world import NO_EXPIRY_UNIX_S, ScriptedNode, World, wait_until
from tests.support.databases import new_database, open_test_database
from tests.support.orchestrator_double_rig import NO_LIMITS

ALLOWANCE = 100_000
MAX_ROTATION_GAS = 60_000
"""An upper limit for the gas of one key rotation."""


def test_key_rotations_are_relayed_only_up_to_the_gas_allowance(
    make_world: Callable[..., World], tmp_path: Path
) -> None:
    world, clock = make_world(groups=(1, 2)), SystemClock()
    node, other = world.nodes.values()
    database = open_test_database(new_database(tmp_path))
    indexer = Indexer(database, world.reader, clock, world.deployment.block, 0)
    outbox = OutboxProcessor(database, world.lane, world.reader, clock, OutboxRules(confirmations=0))
    service = MessageService(
        database,
        FolderArtifactStore(tmp_path / "stored", 1),
        world.deployment,
        clock,
        SignatureService(None, Throttle(NO_LIMITS)),
        GasAllowance(ALLOWANCE),
    )

    def rotate(by: ScriptedNode, signer: str) -> None:
        indexer.run_once()
        nonce = world.registry.functions.nonces(by.address).call()
        message = Rotation(node=by.address, signer=signer, nonce=nonce, expiry_unix_s=NO_EXPIRY_UNIX_S)
        call = RelayRotation(message, message.sign(world.deployment.registry_domain, by.key))
        intent = service.relay_rotation(by.address, call)

        def is_settled() -> bool:
            outbox.run_once()
            with database.read() as unit:
                found = unit[OutboxRepository].by_id(intent.id)
            return found is not None and found.status is IntentStatus.FINAL

        wait_until(is_settled, "the rotation")

    spent = []
    for _ in range(10):
        before = world.web3.eth.get_transaction_count(world.lane.sender)
        try:
            rotate(node, str(Account.create().address))
        except TooManyRequestsError:
            assert world.web3.eth.get_transaction_count(world.lane.sender) == before
        else:
            block = world.web3.eth.get_block("latest")
            spent.append(block["gasUsed"])
    assert ALLOWANCE <= sum(spent) <= ALLOWANCE + MAX_ROTATION_GAS
    rotate(other, str(Account.create().address))
    database.close()
