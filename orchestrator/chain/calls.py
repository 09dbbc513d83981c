"""Encodes the hub's call objects as transaction data."""

from collegium.common.chain.bindings import encode_function
from collegium.common.chain.transactions import CallData
from contracts.protocol.abi import ContractName
from contracts.protocol.deployment import Deployment
from orchestrator.chain.ports import CALLS, Call, ContractRevertError, ExecuteAction, RelayProposal


def encode_call(deployment: Deployment, call: Call) -> CallData:
    """Return the recipient address and ABI-encoded calldata of a contract call.

    Raises:
        ContractRevertError: The contract is not deployed, or the arguments do not fit the function.
    """
    if isinstance(call, ExecuteAction):
        return CallData(deployment.council, "0x" + call.file.calldata.hex())
    _, contract, function = CALLS[type(call)]
    # A proposal's other fields are the digests behind its seal, and must stay secret.
    arguments = (call.message, call.signature) if isinstance(call, RelayProposal) else vars(call).values()
    return encode_deployment_call(deployment, contract, function, *arguments)


def encode_deployment_call(
    deployment: Deployment, contract: ContractName, function: str, *arguments: object
) -> CallData:
    """Return the recipient and calldata for any function of the deployed contracts.

    Args:
        deployment: The contracts' addresses.
        contract: The contract to call.
        function: The function's Solidity name.
        *arguments: Its arguments.

    Raises:
        ContractRevertError: The contract is not deployed, or the arguments do not fit. Retrying cannot help.
    """
    if contract not in deployment.addresses:
        raise ContractRevertError(f"this deployment has no {contract}")
    try:
        return CallData(deployment.addresses[contract], encode_function(contract, function, *arguments))
    except ValueError as error:
        raise ContractRevertError(f"the arguments do not fit: {error}") from error
