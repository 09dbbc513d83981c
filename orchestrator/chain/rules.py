"""Signature checks that match the contracts': the account's key (ECDSA), or its contract wallet (ERC-1271).

An ECDSA signature is checked locally. Only the chain can check a wallet's, so ``require_signed`` raises
``UnprovenSignatureError``; the caller queries the chain and tries again with the accepted claim.
"""

from dataclasses import dataclass
from typing import Protocol

from contracts.digests import format_digest
from contracts.errors import InvalidMessageError
from contracts.protocol.messages import Domain
from orchestrator.common.errors import BadSignatureError


@dataclass(frozen=True)
class SignatureClaim:
    """The claim that an account signed a digest."""

    account: str
    digest: str
    signature: str


class UnprovenSignatureError(BadSignatureError):
    """The account's key did not sign, but the account may be a wallet that accepts ``claim``."""

    def __init__(self, message: str, claim: SignatureClaim) -> None:
        super().__init__(message)
        self.claim = claim


class SignedMessage(Protocol):
    """EIP-712 typed data."""

    def require_signer(self, domain: Domain, signature: str, signer: str) -> None:
        """Raise ``InvalidMessageError`` unless the key of ``signer`` signed this message.

        Args:
            domain: The EIP-712 domain.
            signature: The signature as a hex string.
            signer: The expected signer's address.
        """

    def digest(self, domain: Domain) -> bytes:
        """Return the EIP-712 digest that is signed."""


def require_signed(
    message: SignedMessage,
    domain: Domain,
    signature: str,
    account: str,
    *,
    accepted: SignatureClaim | None,
    refusal: str,
) -> None:
    """Check that ``account`` signed a message, with its key or through its contract wallet.

    A key's signature (ECDSA) is checked locally. A contract wallet's (ERC-1271) can only be checked on chain,
    so this raises ``UnprovenSignatureError``, whose ``claim`` holds the account, digest and signature.
    Verify those on chain, then call again with ``accepted=error.claim``.

    Args:
        message: The signed message.
        domain: The EIP-712 domain.
        signature: The signature as a hex string.
        account: The expected signer's address.
        accepted: A claim that the chain has already confirmed, if any.
        refusal: The start of the error message.

    Raises:
        UnprovenSignatureError: The key did not sign it, and ``accepted`` does not cover it.
    """
    try:
        message.require_signer(domain, signature, account)
    except InvalidMessageError as error:
        claim = SignatureClaim(account, format_digest(message.digest(domain)), signature)
        if claim != accepted:
            raise UnprovenSignatureError(f"{refusal}: {error}", claim) from error


class ContractSigners(Protocol):
    """Checks the signatures of contract wallets (ERC-1271) on the chain."""

    def have_signed(self, claim: SignatureClaim) -> bool:
        """Check on chain whether a signature is valid for an account, by its key or its ERC-1271 wallet.

        Raises:
            ChainError: The chain is unreachable.
        """
