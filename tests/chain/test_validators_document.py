"""The commands in docs/how-to/validators.md run unchanged and print what the page says."""

import os
import re
import subprocess

from tests.chain.consortium import MEMBERS
from tests.chain.history import GROUPS, ChainHistory
from tests.chain.scripted_nodes import create_nodes
from tests.support.paths import REPOSITORY

DOCUMENT = REPOSITORY / "docs/how-to/validators.md"
FOUNDRY = REPOSITORY / "contracts" / "evm" / "node_modules" / ".bin"


def test_every_command_of_the_document_works(history: ChainHistory) -> None:
    blocks = re.findall(r"^```sh\n(.*?)^```$", DOCUMENT.read_text(), flags=re.MULTILINE | re.DOTALL)
    at = history.consortium.deployment
    # Use the binary directly: npm's launcher starts Node for every call and always exits with 0.
    (cast,) = FOUNDRY.parent.glob("@foundry-rs/cast-*/bin/cast")
    environment = {
        **os.environ,
        "PATH": f"{cast.parent}:{os.environ['PATH']}",
        "ETH_RPC_URL": history.consortium.anvil.rpc_url,
        "COUNCIL": at.council,
        "REGISTRY": at.registry,
        "TASKS": at.tasks,
        "ROUNDS": at.rounds,
        "LENS": at.lens,
        "FROM_BLOCK": str(at.block),
        "TASK": str(history.task),
        "ROUND": str(history.refused),
    }
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", "\n".join(blocks)],
        env=environment,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-2_000:] + done.stderr
    view = history.consortium.views.round(history.task, history.refused)
    proposer = view.proposers[0]
    # The history may have rotated its key later.
    signer = next(each.signer for each in create_nodes(GROUPS) if each.address == proposer)
    for sentence in (
        view.proposals[0].adapter_digest,
        "the contracts name each other",
        f"the seed is the hash of block {view.seed_block}",
        "the draw follows from the seed",
        f"{proposer} opened what it had sealed",
        f"{view.voters[0]} revealed what it had committed to",
        "the context of Training binds the draw",
        f"{proposer} proposed, signed by {signer}".lower(),
        *(f"{history.consortium.addresses[0]} was admitted by {member}".lower() for member in MEMBERS[:2]),
    ):
        assert sentence in done.stdout
