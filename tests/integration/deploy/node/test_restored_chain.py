"""A node notices that the built-in chain has lost blocks, and its operator accepts the new history."""

import pytest

from contracts.protocol.deployment import BUILTIN_CHAIN_ID
from deploy.node.node import NodeInstallation
from tests.chain.anvil import running_anvil
from tests.chain.consortium import ChainConsortium
from tests.formats.test_upgrade import write_model
from tests.integration.collegium.common.machine.test_backup import run
from tests.integration.deploy.node.test_commands import init
from tier_global.errors import ChainRewrittenError
from tier_global.node.decisions import Decisions
from tier_global.node.factory import connect_chain
from tier_global.rounds.chain_view import ChainCheckpoint


def test_node_is_not_ready_until_it_accepts_the_chain_and_leaves_its_tasks(tmp_path):
    with running_anvil(tmp_path / "anvil.log", "--chain-id", str(BUILTIN_CHAIN_ID)) as anvil:
        consortium, home = ChainConsortium.deploy(anvil, tmp_path), tmp_path / "node"
        (tmp_path / "deployment.json").write_bytes(consortium.deployment.to_json())
        init(home, consortium, tmp_path / "deployment.json", consortium.addresses[0])
        node, decisions = NodeInstallation.load(home / "node.toml"), Decisions(home / "node.toml")
        node.config.state_folder.mkdir()
        approved, other = consortium.create_task(), consortium.create_task(is_approved=False)
        with anvil.rolled_back():
            decisions.write(lost := consortium.create_task(), "done")
            model = write_model(home, lost)
            ChainCheckpoint(node.config.state_folder / "chain-checkpoint").check(
                connect_chain(node.config).rpc
            )
            assert (
                run("node", "revoke", "--accept-chain", "--config", home, exit_code=3)["error"]["code"]
                == "chain_intact"
            )

        with pytest.raises(ChainRewrittenError):
            connect_chain(node.config).task(approved)
        assert "chain_rewritten" in node.read_overview().problems

        result = run("node", "revoke", "--accept-chain", "--config", home)["data"]
        assert result["left_tasks"] == [approved]
        assert (decisions.is_refused(approved), decisions.read(other), decisions.read(lost)) == (
            True,
            None,
            None,
        )
        assert not model.exists()
        assert (home / result["models"] / str(lost) / model.name).exists()
        assert "chain_rewritten" not in node.read_overview().problems
        assert not connect_chain(node.config).task(approved).is_over
