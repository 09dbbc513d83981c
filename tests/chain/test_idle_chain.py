"""The worker on a chain that adds blocks only for transactions, as Anvil does by default."""

from dataclasses import replace

import pytest

from collegium.common.chain.provider_check import check_provider
from contracts.protocol.phase import Phase
from orchestrator.chain.lane import RpcTransactionLane
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.reader import RpcChainReader
from orchestrator.worker.block_filler import IDLE_S, BlockFiller
from tests.chain.anvil import running_anvil
from tests.chain.consortium import PHASE_S, ChainConsortium
from tests.chain.hub_on_anvil import hub_on
from tests.chain.provider import Quirks, running_provider


@pytest.mark.parametrize("ignores_pending", [False, True], ids=["Anvil", "Besu"])
def test_round_starts_is_drawn_and_times_out(make_consortium, tmp_path, ignores_pending):
    consortium = make_consortium()
    anvil, at = consortium.anvil, consortium.deployment
    task = consortium.create_task(not_before_unix_s=consortium.reader.head().timestamp_unix_s + 100)
    quirks = Quirks(ignores_pending=ignores_pending)
    with hub_on(consortium, tmp_path) as hub, running_provider(anvil.rpc_url, quirks) as provider:
        worker = hub.worker
        worker.filler = BlockFiller(hub.database, hub.clock)
        worker.reconciler = replace(worker.reconciler, reader=RpcChainReader(provider.url, at))
        worker.outbox.lane = RpcTransactionLane(provider.url, at, tmp_path / "relayer")

        def wait(*delays_s):
            for delay_s in delays_s:
                hub.clock.unix_s += delay_s
                anvil.rpc("evm_increaseTime", delay_s)
                for _ in range(3):
                    worker._decide_again_s = 0
                    worker.run_once()
            with hub.database.read() as unit:
                calls = unit[OutboxRepository].newest_before(100, 100, status=None, task=None).items
            return consortium.phase(task, 1), sum(each.key.startswith("fill:") for each in calls)

        assert wait(0, 50) == (Phase.NONE, 0)
        drawn = wait(60, *[IDLE_S] * 4)
        assert drawn == (Phase.TRAINING, 3 if ignores_pending else 1)
        assert wait(IDLE_S, IDLE_S) == drawn, "nothing waits for a block"
        assert wait(PHASE_S, 0)[0] is Phase.ABORTED


def test_provider_check_notes_that_there_are_no_empty_blocks(tmp_path):
    def check():
        findings = check_provider(anvil.rpc_url, deployment, for_hub=True)
        return next(each.state for each in findings if each.name == "empty blocks")

    with running_anvil(tmp_path / "anvil.log") as anvil:
        anvil.rpc("anvil_setBlockTimestampInterval", 0)
        deployment = ChainConsortium.deploy(anvil, tmp_path, groups=()).deployment
        assert check() == "note"
        anvil.mine()
        assert check() == "ok"
