"""The domain's calls as call data for the contracts."""

from collegium.chain.bindings import encode_function
from collegium.chain.transactions import CallData
from contracts.protocol.abi import ContractName
from contracts.protocol.deployment import Deployment
from orchestrator.chain.ports import CALLS, Call, ContractRevertError, ExecuteAction, RelayProposal


def encode_call(deployment: Deployment, call: Call) -> CallData:
    """What a transaction carries that makes a call. Errors as ``encode_deployment_call``."""
    if isinstance(call, ExecuteAction):
        return CallData(deployment.council, "0x" + call.file.calldata.hex())
    _, contract, function = CALLS[type(call)]
    # The other fields of a proposal are the secret that its seal keeps.
    arguments = (call.message, call.signature) if isinstance(call, RelayProposal) else vars(call).values()
    return encode_deployment_call(deployment, contract, function, *arguments)


def encode_deployment_call(
    deployment: Deployment, contract: ContractName, function: str, *arguments: object
) -> CallData:
    """What a transaction carries that calls any function of the deployment.

    Raises:
        ContractRevertError: the contract is not there, or the arguments do not fit; trying again cannot help.
    """
    if contract not in deployment.addresses:
        raise ContractRevertError(f"this deployment has no {contract}")
    try:
        return CallData(deployment.addresses[contract], encode_function(contract, function, *arguments))
    except ValueError as error:
        raise ContractRevertError(f"the arguments do not fit: {error}") from error
