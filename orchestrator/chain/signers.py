"""Checks signatures on the chain with ``Lens.isSignedBy``, which runs the same code as the other contracts.

The HTTP client is imported on first use: a hub whose nodes all sign with keys never needs it. web3 is not
used here, because importing it raises the recursion limit for a moment, which is unsafe in a process that is
already parsing untrusted requests (see ``collegium.common.chain.safe_web3``).
"""

from collections.abc import Sequence
from dataclasses import astuple
from functools import cached_property
from typing import TYPE_CHECKING

from contracts.protocol.deployment import Deployment
from contracts.protocol.views import calldata
from orchestrator.chain.rules import SignatureClaim

if TYPE_CHECKING:
    from collegium.common.chain.client import Rpc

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
        """Ask the chain whether the signature in `claim` is valid for the account that `claim` names.

        Supports both ordinary keys and ERC-1271 contract wallets.
        """
        data = calldata("Lens", "isSignedBy", *astuple(claim))
        return int.from_bytes(self._rpc.call(self._deployment.lens, data, gas=hex(_CALL_GAS))) == 1

    @cached_property
    def _rpc(self) -> "Rpc":
        from collegium.common.chain.client import EndpointPool, Rpc

        return Rpc(EndpointPool(self._rpc_urls), self._deployment.chain_id, timeout_s=_TIMEOUT_S)
