"""Finds a consortium's contracts from the address of its council.

One account deploys all contracts in a row, so their addresses follow from the transaction that created the
council. Neither that account nor the result is trusted: the verifier checks the contracts' code and wiring as
it does for a deployment file, and a task exists only where the council has signed its creation.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple, get_args

from eth_utils.abi import event_abi_to_log_topic
from eth_utils.address import to_checksum_address
from eth_utils.crypto import keccak

from collegium.common.chain.address import EndpointUrl
from collegium.common.chain.client import Rpc
from collegium.common.chain.errors import ChainError, RpcMissingDataError
from collegium.common.chain.logs import iter_log_ranges, parse_position
from collegium.common.chain.transactions import compute_contract_address
from collegium.common.chain.values import parse_array, parse_bytes, parse_object, parse_quantity
from collegium.verify.chain_source import open_rpc
from collegium.verify.deployed import matches_bytecode
from collegium.verify.endpoints import tag_errors
from collegium.verify.errors import VerificationError
from collegium.verify.gaps import REMEDY, retry_missing
from contracts.protocol import abi
from contracts.protocol.deployment import Deployment
from contracts.protocol.views import calldata, decode_result

_SEARCHED_NONCES = 32
"""More than a deployment has transactions."""
_CONTRACTS: tuple[abi.ContractName, ...] = tuple(
    name for name in get_args(abi.ContractName) if name.lower() in Deployment.model_fields
)
_NO_MATCH = (
    f"as version {abi.CONTRACT_VERSION} has it, so nothing was checked: confirm the address and the contract "
    "version with the council, or pass its --deployment file"
)


class _Founding(NamedTuple):
    block: int
    deployer: str
    nonce: int


def find_deployment(rpc_urls: Sequence[str], council: str) -> Deployment:
    """Return the deployment that a council governs, as every endpoint shows it.

    Args:
        rpc_urls: The chain's JSON-RPC URLs; at least one.
        council: The address of the Council contract.

    Raises:
        VerificationError: The address holds no council of this version, or a contract is missing.
        ChainError: An endpoint failed or lacks the founding block, or two endpoints differ.
    """
    found = []
    for url in rpc_urls:
        with tag_errors(EndpointUrl(url).host):
            found.append(_read_deployment(open_rpc(url, None), to_checksum_address(council)))
            if found[-1] != found[0]:
                raise ChainError("the RPC endpoint shows other contracts for this council than the first")
    return found[0]


def _read_deployment(rpc: Rpc, council: str) -> Deployment:
    if not matches_bytecode("Council", *_fetch_codes(rpc, [council])):
        raise VerificationError(f"the RPC endpoint shows no Council contract at {council} {_NO_MATCH}")
    founding = retry_missing(lambda: _find_founding(rpc, council))
    addresses = {"council": council} | _find_contracts(rpc, founding)
    for name in _CONTRACTS:
        if name.lower() not in addresses and Deployment.model_fields[name.lower()].is_required():
            raise VerificationError(f"the council's deployer created no {name} contract {_NO_MATCH}")
    randomness = _call(rpc, str, "Rounds", addresses["rounds"], "randomness")
    (code,) = _fetch_codes(rpc, [randomness])
    is_custom = not matches_bytecode("BlockhashRandomness", code)
    return Deployment.model_validate(
        {
            **addresses,
            "contract_version": abi.CONTRACT_VERSION,
            "chain_id": rpc.request_int("eth_chainId"),
            "randomness": randomness,
            "randomness_code_hash": "0x" + keccak(code).hex() if is_custom else None,
            "block": founding.block,
            "min_phase_s": _call(rpc, int, "Tasks", addresses["tasks"], "minPhaseSeconds"),
        }
    )


def _find_founding(rpc: Rpc, council: str) -> _Founding:
    """Search the council's changes, newest first, for the one that its constructor emitted."""
    topic = "0x" + event_abi_to_log_topic(abi.load("Council").entries("event")["CouncilChanged"]).hex()
    blocks = range(parse_quantity(rpc.head().get("number"), "number of a block"), -1, -1)
    for _, logs in iter_log_ranges(rpc, [council], [topic], blocks):
        for number, _ in sorted(map(parse_position, logs)):
            # Not looked up by its hash: Geth drops old transactions from that index.
            block = rpc.request("eth_getBlockByNumber", hex(number), True) or {"transactions": []}
            for entry in parse_array(parse_object(block, "block").get("transactions"), "transactions"):
                if (transaction := parse_object(entry, "transaction")).get("to") is None:
                    deployer = "0x" + parse_bytes(transaction.get("from"), "sender", length=20).hex()
                    nonce = parse_quantity(transaction.get("nonce"), "nonce")
                    if compute_contract_address(deployer, nonce) == council:
                        return _Founding(number, deployer, nonce)
    raise RpcMissingDataError(f"the RPC endpoint shows no transaction that created the council: {REMEDY}")


def _find_contracts(rpc: Rpc, founding: _Founding) -> dict[str, str]:
    """Return the first contract of each kind that the deployer created before its next council."""
    nonces = range(founding.nonce + 1, founding.nonce + _SEARCHED_NONCES)
    addresses = [compute_contract_address(founding.deployer, nonce) for nonce in nonces]
    found: dict[str, str] = {}
    for address, code in zip(addresses, _fetch_codes(rpc, addresses), strict=True):
        name = next((name for name in _CONTRACTS if matches_bytecode(name, code)), None)
        if name == "Council":
            break
        if name is not None:
            found.setdefault(name.lower(), address)
    return found


def _fetch_codes(rpc: Rpc, addresses: Sequence[str]) -> list[bytes]:
    results = rpc.batch([("eth_getCode", (address, "latest")) for address in addresses])
    return [parse_bytes(result, "code") for result in results]


def _call(rpc: Rpc, kind: type, contract: abi.ContractName, address: str, getter: str) -> Any:
    return decode_result(kind, contract, getter, rpc.call(address, calldata(contract, getter)))
