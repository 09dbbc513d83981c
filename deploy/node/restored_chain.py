"""Lets a node go on after the hub's built-in chain has lost blocks."""

import shutil
import time
from pathlib import Path

from pydantic import BaseModel

from collegium.common.machine.errors import MachineStateError
from deploy.node.setup import MODELS_FOLDER
from tier_global.errors import ChainRewrittenError
from tier_global.node.config import NodeConfig
from tier_global.node.decisions import Decisions
from tier_global.node.factory import connect_chain, list_checkpoints
from tier_global.rounds.chain_view import JsonRpcChainView, translate_chain_errors


class AcceptedChain(BaseModel):
    """The open tasks that the node leaves, and the folder with the models that it had fetched."""

    left_tasks: list[int]
    models: Path | None


def accept_chain(config: NodeConfig) -> AcceptedChain:
    """Leave all open tasks, forget what refers to lost ones, and follow the chain as it is now.

    The node cannot tell which rounds and revocations were lost, so no approval on chain counts any more.

    Raises:
        MachineStateError: The chain has every block that the node has seen.
    """
    chain = connect_chain(config, has_checkpoint=False)
    if not _has_lost_blocks(chain, config):
        raise MachineStateError("the chain has every block that this node has seen", "chain_intact")
    count, decisions = chain.read(int, "Tasks", "taskCount"), Decisions(config.file)
    tasks = {number: chain.task(number) for number in range(1, count + 1)}
    left = [number for number, task in tasks.items() if config.address in task.approved and not task.is_over]
    # New tasks get the numbers of the lost ones.
    decisions.delete_after(count)
    decisions.expire()
    for number in left:
        decisions.write(number, "refused")
    home, models = config.file.parent, None
    if (home / MODELS_FOLDER).exists():
        models = Path(shutil.move(home / MODELS_FOLDER, home / f"models-before-{int(time.time())}"))
    # Last, so that an interrupted command can be repeated.
    for checkpoint in list_checkpoints(config):
        checkpoint.reset()
    return AcceptedChain(left_tasks=left, models=models)


def _has_lost_blocks(chain: JsonRpcChainView, config: NodeConfig) -> bool:
    try:
        with translate_chain_errors():
            for checkpoint in list_checkpoints(config):
                checkpoint.check(chain.rpc)
    except ChainRewrittenError:
        return True
    return False
