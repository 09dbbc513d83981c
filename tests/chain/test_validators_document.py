"""The commands in docs/how-to/validators.md run unchanged and print what the page says."""

import os
import re
import subprocess
from pathlib import Path

from tests.chain.consortium import MEMBERS, ChainConsortium
from tests.support.paths import REPOSITORY

DOCUMENT = REPOSITORY / "docs/how-to/validators.md"
FOUNDRY = REPOSITORY / "contracts" / "evm" / "node_modules" / ".bin"


def find_cast() -> Path:
    """Return the binary itself: npm's launcher starts Node for every call and always exits with 0."""
    (cast,) = FOUNDRY.parent.glob("@foundry-rs/cast-*/bin/cast")
    return cast


def check_recipes(consortium: ChainConsortium, task: int, number: int, rpc_url: str) -> None:
    """Run the document's `cast` recipes for a round, and check what they print."""
    blocks = re.findall(r"^```sh\n(.*?)^```$", DOCUMENT.read_text(), flags=re.MULTILINE | re.DOTALL)
    at = consortium.deployment
    environment = {
        **os.environ,
        "PATH": f"{find_cast().parent}:{os.environ['PATH']}",
        "ETH_RPC_URL": rpc_url,
        "COUNCIL": at.council,
        "REGISTRY": at.registry,
        "TASKS": at.tasks,
        "ROUNDS": at.rounds,
        "LENS": at.lens,
        "FROM_BLOCK": str(at.block),
        "TASK": str(task),
        "ROUND": str(number),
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
    view = consortium.views.round(task, number)
    proposer = view.proposers[0]
    signer = consortium.nodes[proposer].signer
    for sentence in (
        view.proposals[0].adapter_digest,
        "the contracts name each other",
        f"the seed is the hash of block {view.seed_block}",
        "the draw follows from the seed",
        f"{proposer} opened what it had sealed",
        f"{view.voters[0]} revealed what it had committed to",
        "the context of Training binds the draw",
        f"{proposer} proposed, signed by {signer}".lower(),
        *(f"{consortium.addresses[0]} was admitted by {member}".lower() for member in MEMBERS[:2]),
    ):
        assert sentence in done.stdout


def test_every_command_of_the_document_works(played: ChainConsortium) -> None:
    check_recipes(played, 1, 2, played.anvil.rpc_url)
