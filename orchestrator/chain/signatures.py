"""Checks contract wallet signatures (ERC-1271) on the chain, with rate and concurrency limits.

The check costs an RPC call, so it runs last and outside any database transaction. Unauthenticated clients
have separate limits. Once a wallet has accepted a client's signature, that client's IP address counts as
authenticated for that account.
"""

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from threading import BoundedSemaphore
from typing import TypeVar

from collegium.common.web.audit_context import get_quota_account
from collegium.common.web.errors import UnavailableError
from orchestrator.chain.ports import ChainError
from orchestrator.chain.rules import ContractSigners, SignatureClaim, UnprovenSignatureError
from orchestrator.common.errors import BadSignatureError
from orchestrator.web.access.api_limits import Throttle

MAX_CONCURRENT_CHECKS = 4
"""Per class of client, authenticated or not, so that a slow endpoint cannot block all threads."""
_MAX_TRUSTED = 10_000

Result = TypeVar("Result")


@dataclass(frozen=True)
class SignatureService:
    """Falls back to an on-chain check for signatures that the account's key did not make.

    Attributes:
        contracts: The on-chain checker, or None to accept only ECDSA signatures.
        throttle: The rate limits.
    """

    contracts: ContractSigners | None
    throttle: Throttle
    _slots: BoundedSemaphore = field(default_factory=lambda: BoundedSemaphore(MAX_CONCURRENT_CHECKS))
    _unauthenticated_slots: BoundedSemaphore = field(
        default_factory=lambda: BoundedSemaphore(MAX_CONCURRENT_CHECKS)
    )
    _trusted: OrderedDict[str, None] = field(default_factory=OrderedDict)

    def run_verified(self, attempt: Callable[[SignatureClaim | None], Result]) -> Result:
        """Run an operation that checks a signature, also accepting ERC-1271 wallets; return its result.

        If the account's key did not sign, the chain is asked whether the account is a contract wallet that
        accepts the signature.

        Args:
            attempt: Called with None first. If it raises ``UnprovenSignatureError`` and the wallet accepts
                the signature, it is called again with the confirmed account, digest and signature.

        Raises:
            BadSignatureError: The account is not a wallet that accepts the signature.
            TooManyRequestsError: The client's rate limit is exceeded.
            UnavailableError: The chain is unreachable, or too many checks are running.
        """
        try:
            return attempt(None)
        except UnprovenSignatureError as unproven:
            if self.contracts is None:
                raise
            if not self.is_valid(unproven.claim):
                raise BadSignatureError(
                    f"{unproven}, and no contract at that account accepts it"
                ) from unproven
            accepted = unproven.claim
        return attempt(accepted)

    def is_valid(self, claim: SignatureClaim) -> bool:
        """Ask the chain whether the claimed account signed the digest, for example as an ERC-1271 wallet.

        Counts against the caller's rate limit. Always False if no chain client (``contracts``) is configured.

        Raises:
            TooManyRequestsError: The client's rate limit is exceeded.
            UnavailableError: The chain is unreachable, or too many checks are running.
        """
        if self.contracts is None:
            return False
        account, is_known = get_quota_account()
        address = account
        if not is_known:
            account = f"{address} for {claim.account}"
            is_known = account in self._trusted
        self.throttle.check_contract_signature(account, anonymous_address=None if is_known else address)
        slots = self._slots if is_known else self._unauthenticated_slots
        if not slots.acquire(blocking=False):
            raise UnavailableError("too many wallet signatures are being checked; try again in a moment")
        try:
            has_signed = self.contracts.have_signed(claim)
            if has_signed and not is_known:
                self._trust(account)
            return has_signed
        except ChainError as error:
            raise UnavailableError(
                "the signature is not by the account's key, and the chain cannot be asked whether the "
                "account is a contract that accepts it; try again in a moment"
            ) from error
        finally:
            slots.release()

    def _trust(self, account: str) -> None:
        self._trusted[account] = None
        if len(self._trusted) > _MAX_TRUSTED:
            self._trusted.popitem(last=False)
