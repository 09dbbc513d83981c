"""Signature checks that match the contracts': the account's key (ECDSA), or its contract wallet (ERC-1271).

An ECDSA signature is checked locally. Only the chain can check a wallet's, so ``SignatureClaim.require``
raises ``UnprovenSignatureError``; the caller queries the chain and tries again with the accepted claim.
"""

from dataclasses import dataclass
from typing import Protocol

from contracts.protocol.signatures import is_signed_by
from orchestrator.common.errors import BadSignatureError


@dataclass(frozen=True)
class SignatureClaim:
    """The claim that an account signed a digest."""

    account: str
    digest: str
    signature: str

    def require(self, accepted: "SignatureClaim | None", refusal: str) -> None:
        """Check that the account's key made the signature, or that the chain has confirmed this claim.

        Args:
            accepted: A claim that the chain has already confirmed, if any.
            refusal: The error message.

        Raises:
            UnprovenSignatureError: Neither holds.
        """
        if self != accepted and not is_signed_by(self.account, self.digest, self.signature):
            raise UnprovenSignatureError(refusal, self)


class UnprovenSignatureError(BadSignatureError):
    """The account's key did not sign, but the account may be a wallet that accepts ``claim``."""

    def __init__(self, message: str, claim: SignatureClaim) -> None:
        super().__init__(message)
        self.claim = claim


class ContractSigners(Protocol):
    """Checks the signatures of contract wallets (ERC-1271) on the chain."""

    def have_signed(self, claim: SignatureClaim) -> bool:
        """Check on chain whether a signature is valid for an account, by its key or its ERC-1271 wallet.

        Raises:
            ChainError: The chain is unreachable.
        """
