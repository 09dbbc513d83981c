"""Deploys a consortium's contracts. The deployer pays for the gas but keeps no rights over them.

``Tasks`` and ``Rounds`` refer to each other, so ``Tasks`` is given the future address of ``Rounds``, computed
from the deployer's nonce. The deployer must send no other transaction meanwhile; ``Rounds`` checks the link.
"""

from collections.abc import Sequence

from eth_utils.address import to_checksum_address
from eth_utils.crypto import keccak

from collegium.common.chain.bindings import ContractReader, encode_deployment
from collegium.common.chain.client import Rpc
from collegium.common.chain.evm_probe import require_evm_version
from collegium.common.chain.sender import TransactionSender
from collegium.common.chain.transactions import CallData, compute_contract_address
from collegium.common.chain.values import parse_bytes
from contracts.protocol import abi
from contracts.protocol.abi import CONTRACT_VERSION
from contracts.protocol.deployment import (
    BUILTIN_CHAIN_ID,
    NO_BUILTIN_TREASURY,
    Deployment,
    InvalidDeploymentError,
)
from contracts.protocol.settlement import sort_addresses
from contracts.protocol.views import InvalidViewError, SeedStatus, SeedView
from orchestrator.chain.ports import ContractRevertError

_FUTURE_BLOCK = (1 << 40) - 1


def deploy(
    rpc_url: str,
    deployer_key: str,
    members: Sequence[str],
    threshold: int,
    *,
    helper: str,
    min_phase_s: int = 600,
    token: str | None = None,
    test_token_holder: str | None = None,
    collateral: int = 0,
    randomness: str | None = None,
) -> Deployment:
    """Deploy all contracts and return their addresses.

    The chain, the token and the source of randomness are checked before any gas is spent. A treasury is
    deployed only with ``token`` or ``test_token_holder``.

    Args:
        rpc_url: The chain's JSON-RPC endpoint.
        deployer_key: The private key of the account that pays for the gas.
        members: The addresses of the founding council.
        threshold: How many members must sign a governance action.
        helper: The address of the hub's relayer, which may request rounds.
        min_phase_s: The shortest phase duration that a task may set.
        token: The address of the ERC-20 token for payments.
        test_token_holder: Deploy a test token for payments, and mint its supply to this address.
        collateral: Each node's deposit per task, in base units of the token.
        randomness: The address of a custom ``IRandomness``. By default, seeds are block hashes.

    Raises:
        InvalidDeploymentError: A treasury is requested on a hub's built-in chain.
        UnsupportedEvmError: The chain's EVM is too old for the contracts.
        ChainError: The endpoint failed, the deployer lacks funds, or a transaction was not mined in time.
        ContractRevertError: The token or the source of randomness is unusable, or a constructor reverted.
    """
    rpc = Rpc(rpc_url)
    chain_id, head = rpc.request_int("eth_chainId"), rpc.request_int("eth_blockNumber")
    deployer = TransactionSender(rpc, chain_id, deployer_key)

    def create(name: abi.ContractName, *arguments: object, **libraries: str) -> str:
        code = encode_deployment(name, *arguments, **libraries)
        return to_checksum_address(deployer.transact(CallData(None, code))["contractAddress"])

    if chain_id == BUILTIN_CHAIN_ID and (token or test_token_holder):
        raise InvalidDeploymentError(NO_BUILTIN_TREASURY)
    require_evm_version(rpc)
    randomness_code_hash = None if randomness is None else _check_randomness(rpc, randomness)
    if token is not None and rpc.request("eth_getCode", token, "latest") == "0x":
        raise ContractRevertError(f"there is no token at {token}")
    council = create("Council", sort_addresses(members), threshold)
    registry = create("Registry", council, helper)
    randomness, settlement = randomness or create("BlockhashRandomness"), create("Settlement")
    rounds_to_be = compute_contract_address(deployer.sender, deployer.next_nonce() + 1)
    tasks = create("Tasks", registry, rounds_to_be, min_phase_s)
    rounds = create("Rounds", registry, tasks, randomness, Settlement=settlement)
    if test_token_holder is not None:
        token = create("TestToken", test_token_holder)
    return Deployment(
        contract_version=CONTRACT_VERSION,
        chain_id=chain_id,
        council=council,
        registry=registry,
        tasks=tasks,
        rounds=rounds,
        lens=create("Lens", rounds),
        anchors=create("Anchors"),
        settlement=settlement,
        randomness=randomness,
        randomness_code_hash=randomness_code_hash,
        treasury=None if token is None else create("Treasury", rounds, token, collateral),
        block=head + 1,
        min_phase_s=min_phase_s,
    )


def _check_randomness(rpc: Rpc, address: str) -> str:
    """Return the code hash of an ``IRandomness``. Rounds can never change it, so a mistake must show now."""
    remedy = "use a contract that implements IRandomness (docs/how-to/chains.md)"
    code = parse_bytes(rpc.request("eth_getCode", address, "latest"), "code")
    if not code:
        raise ContractRevertError(f"there is no source of randomness at {address}; {remedy}")
    try:
        reader = ContractReader(rpc, {"BlockhashRandomness": address})
        status = reader.read(SeedView, "BlockhashRandomness", "seedOf", _FUTURE_BLOCK).status
    except (ContractRevertError, InvalidViewError) as error:
        raise ContractRevertError(
            f"seedOf(uint64) of {address} reverts or returns no seed; {remedy}"
        ) from error
    if status is not SeedStatus.PENDING:
        raise ContractRevertError(
            f"{address} does not report the seed of a future block as Pending; {remedy}"
        )
    return "0x" + keccak(code).hex()
