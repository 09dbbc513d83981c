"""Deploys a consortium's contracts. Who pays for that keeps no right over them.

Tasks names Rounds, and Rounds names Tasks, so Tasks gets the address that Rounds will have: the one that
follows from the deployer's nonce. The deployer must send nothing else meanwhile; Rounds checks the wiring.
"""

from collections.abc import Sequence

from eth_utils.address import to_checksum_address

from contracts import abi
from contracts.accounts import created_address
from contracts.codec import abi_type, encoded
from contracts.deployment import Deployment
from contracts.rpc.client import Rpc
from contracts.settlement import ascending
from orchestrator.chain.account import SendingAccount
from orchestrator.chain.calls import CallData
from orchestrator.chain.ports import CallRefused


def deploy(
    rpc_url: str,
    deployer_key: str,
    members: Sequence[str],
    threshold: int,
    *,
    helper: str,
    least_phase_s: int = 600,
    token: str | None = None,
    test_token_holder: str | None = None,
    collateral: int = 0,
) -> Deployment:
    """Deploy everything and return where it is; ``threshold`` of the ``members`` sign an order.

    There is a treasury only with a ``token`` (an ERC-20), or with the holder of a new test token.

    Raises:
        ChainError: the chain could not be asked, or a transaction was not mined in time.
        CallRefused: the token is no contract, or a constructor reverted.
    """
    rpc = Rpc(rpc_url)
    chain_id, head = rpc.number("eth_chainId"), rpc.number("eth_blockNumber")
    deployer = SendingAccount(rpc, chain_id, deployer_key)

    def create(name: abi.ContractName, *arguments: object, **libraries: str) -> str:
        artifact = abi.load(name).link(libraries)
        inputs = next((entry["inputs"] for entry in artifact.abi if entry["type"] == "constructor"), ())
        code = artifact.bytecode + encoded([abi_type(each) for each in inputs], arguments).hex()
        return to_checksum_address(deployer.transact(CallData(None, code))["contractAddress"])

    if token is not None and rpc.ask("eth_getCode", token, "latest") == "0x":
        raise CallRefused(f"there is no token at {token}")
    council = create("Council", ascending(members), threshold)
    registry = create("Registry", council, helper)
    randomness, settlement = create("BlockhashRandomness"), create("Settlement")
    rounds_to_be = created_address(deployer.sender, deployer.next_nonce() + 1)
    tasks = create("Tasks", registry, rounds_to_be, least_phase_s)
    rounds = create("Rounds", registry, tasks, randomness, Settlement=settlement)
    if test_token_holder is not None:
        token = create("TestToken", test_token_holder)
    return Deployment(
        chain_id=chain_id,
        council=council,
        registry=registry,
        tasks=tasks,
        rounds=rounds,
        lens=create("Lens", rounds),
        anchors=create("Anchors"),
        treasury=None if token is None else create("Treasury", rounds, token, collateral),
        block=head + 1,
        least_phase_s=least_phase_s,
    )
