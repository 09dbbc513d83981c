"""Gas costs of new code and new storage. Hard forks change both, so the endpoint estimates them."""

from dataclasses import dataclass

from collegium.common.chain.client import Rpc
from collegium.common.chain.errors import ContractRevertError
from contracts.protocol import abi

_CALLDATA_BYTE_GAS = 16
_PROBE_BYTES, _PROBE_SLOTS = 1024, 8
_PROBES = (
    # stop()
    "0x00",
    # return(0, _PROBE_BYTES)
    f"0x61{_PROBE_BYTES:04x}6000f3",
    # sstore(slot, 1) for each slot
    "0x" + "".join(f"600160{slot:02x}55" for slot in range(_PROBE_SLOTS)),
)


@dataclass(frozen=True)
class GasCosts:
    """The gas for creating an empty contract, for each byte of its code, and for a new storage slot."""

    creation: int
    code_byte: int
    new_slot: int

    def estimate_creation(self, contract: abi.ContractName) -> int:
        """Return the approximate gas for deploying one of the consortium's contracts."""
        size_bytes = len(abi.load(contract).bytecode) // 2
        return self.creation + size_bytes * (self.code_byte + _CALLDATA_BYTE_GAS)


def fetch_gas_costs(rpc: Rpc) -> GasCosts:
    """Derive the costs from the estimates of three contract creations, which are never sent.

    Raises:
        ChainError: The endpoint failed, or cannot estimate a creation.
    """
    estimates = []
    for estimate in rpc.estimate_gas({"data": code} for code in _PROBES):
        if isinstance(estimate, ContractRevertError):
            raise estimate
        estimates.append(estimate)
    empty, code, slots = estimates
    return GasCosts(empty, max(0, code - empty) // _PROBE_BYTES, max(0, slots - empty) // _PROBE_SLOTS)
