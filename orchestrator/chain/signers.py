"""Asks the chain whether an account has signed: by the lens, whose code for it is that of the contracts.

The HTTP client loads with the first question: an API whose nodes sign by keys never asks one.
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
"""Somebody waits for the answer."""
_CALL_GAS = 400_000
"""What the lens needs for a signer that uses all that it is given, and a signature of a kilobyte."""


class RpcContractSigners:
    """The ``ContractSigners`` port over JSON-RPC; opening it does no network I/O."""

    def __init__(self, rpc_urls: Sequence[str], deployment: Deployment) -> None:
        self._rpc_urls = rpc_urls
        self._deployment = deployment

    def have_signed(self, claim: SignatureClaim) -> bool:
        """Whether the contracts would take the signature as the account's now."""
        with parsing_response():
            return self._reader.read(bool, "Lens", "isSignedBy", *astuple(claim), gas=_CALL_GAS)

    @cached_property
    def _reader(self) -> "ContractReader":
        from collegium.chain.bindings import ContractReader
        from collegium.chain.client import EndpointPool, Rpc

        rpc = Rpc(EndpointPool(self._rpc_urls), self._deployment.chain_id, timeout_s=_TIMEOUT_S)
        return ContractReader(rpc, self._deployment.addresses)
