"""Who signed: an account's key (ECDSA), or else the account's contract (ERC-1271), as the chain takes it.

The first can be seen in the bytes. The second only the chain knows: what the key did not sign is doubted, and
whoever may ask the chain asks, and comes back with the claim that the contract accepted.
"""

from dataclasses import dataclass
from typing import Protocol

from contracts.digests import format_digest
from contracts.errors import InvalidMessageError
from contracts.protocol.messages import Domain
from orchestrator.common.errors import BadSignatureError


@dataclass(frozen=True)
class SignatureClaim:
    """That an account signed a digest."""

    account: str
    digest: str
    signature: str


class UnprovenSignatureError(BadSignatureError):
    """The signature is not by the account's key; the account may be a contract that accepts it."""

    def __init__(self, message: str, claim: SignatureClaim) -> None:
        super().__init__(message)
        self.claim = claim


class SignedMessage(Protocol):
    """EIP-712 typed data."""

    def require_signer(self, domain: Domain, signature: str, signer: str) -> None:
        """Raises InvalidMessageError unless the signer's key made the signature."""

    def digest(self, domain: Domain) -> bytes:
        """What is signed."""


def require_signed(
    message: SignedMessage,
    domain: Domain,
    signature: str,
    account: str,
    *,
    accepted: SignatureClaim | None,
    refusal: str,
) -> None:
    """Refuse a message that ``account`` has not signed.

    ``accepted`` is what its contract accepted, if it was asked.

    Raises:
        UnprovenSignatureError: the key did not sign it, nor did a contract as far as is known; the text is
            ``refusal`` and what is wrong with the signature.
    """
    try:
        message.require_signer(domain, signature, account)
    except InvalidMessageError as error:
        claim = SignatureClaim(account, format_digest(message.digest(domain)), signature)
        if claim != accepted:
            raise UnprovenSignatureError(f"{refusal}: {error}", claim) from error


class ContractSigners(Protocol):
    """Accounts with code, which say themselves what they have signed (ERC-1271)."""

    def have_signed(self, claim: SignatureClaim) -> bool:
        """Whether the chain would take the signature as the account's now: by its key, or its contract.

        Raises:
            ChainError: the chain does not answer.
        """
