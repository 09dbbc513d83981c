"""Checks signatures on the chain with ``Lens.isSignedBy``, which runs the same code as the other contracts.

web3 and the HTTP client are imported on first use: a hub whose nodes all sign with keys never needs them.
"""

from collections.abc import Sequence
from dataclasses import astuple
from functools import cached_property
from typing import TYPE_CHECKING

from collegium.chain.values import parsing_response
from contracts.protocol.deployment import Deployment
from orchestrator.chain.rules import SignatureClaim

if TYPE_CHECKING:
    from collegium.chain.bindings import ContractReader

_TIMEOUT_S = 5.0
"""Short, because an API request is waiting for the result."""
_CALL_GAS = 400_000
"""Enough for a wallet that uses all the gas it is given, and a signature of one kilobyte."""


class RpcContractSigners:
    """JSON-RPC implementation of ``ContractSigners``. Creating it does no network I/O."""

    def __init__(self, rpc_urls: Sequence[str], deployment: Deployment) -> None:
        self._rpc_urls = rpc_urls
        self._deployment = deployment

    def have_signed(self, claim: SignatureClaim) -> bool:
        """Return whether the contracts would accept the signature as the account's now."""
        with parsing_response():
            return self._reader.read(bool, "Lens", "isSignedBy", *astuple(claim), gas=_CALL_GAS)

    @cached_property
    def _reader(self) -> "ContractReader":
        from collegium.chain.bindings import ContractReader
        from collegium.chain.client import EndpointPool, Rpc

        rpc = Rpc(EndpointPool(self._rpc_urls), self._deployment.chain_id, timeout_s=_TIMEOUT_S)
        return ContractReader(rpc, self._deployment.addresses)
