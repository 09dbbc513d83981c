"""The domain's calls as call data for the contracts."""

from dataclasses import dataclass

from eth_abi.exceptions import EncodingError

from contracts.protocol.abi import ContractName
from contracts.protocol.deployment import Deployment
from contracts.protocol.views import calldata
from orchestrator.chain.ports import CALLS, Call, ContractRevertError, ExecuteAction, RelayProposal


@dataclass(frozen=True)
class CallData:
    """What a transaction carries: the contract's address (None creates one), and data as 0x text."""

    to: str | None
    data: str

    @property
    def size_in_batch_bytes(self) -> int:
        """At most what it adds to a transaction with several: its bytes, their place, length and padding."""
        return len(self.data) // 2 + 96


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
        return CallData(deployment.addresses[contract], "0x" + calldata(contract, function, *arguments).hex())
    except (EncodingError, ValueError) as error:
        raise ContractRevertError(f"the arguments do not fit: {error}") from error
