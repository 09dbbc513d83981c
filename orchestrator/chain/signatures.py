"""Asks contracts what they have signed (ERC-1271), where a signature is not by an account's key.

The question costs a call to the chain, so it comes last, outside of any unit, and is bounded: by the minute
for whoever asks, and at a time for all together. Strangers have bounds of their own; whose signature a
contract has accepted before, from the same address, is no stranger any more.
"""

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from threading import BoundedSemaphore
from typing import TypeVar

from orchestrator.chain.ports import ChainError
from orchestrator.chain.rules import ContractSigners, SignatureClaim, UnprovenSignatureError
from orchestrator.common.errors import BadSignatureError, UnavailableError
from orchestrator.web.access.audit_context import get_quota_account
from orchestrator.web.access.throttle import Throttle

MAX_CONCURRENT_CHECKS = 4
"""Questions that wait for the chain, and as many of strangers; a slow endpoint must not hold all threads."""
_MAX_TRUSTED = 10_000

Result = TypeVar("Result")


@dataclass(frozen=True)
class SignatureService:
    """``contracts`` None: this hub cannot ask them, and takes signatures by keys only."""

    contracts: ContractSigners | None
    throttle: Throttle
    _slots: BoundedSemaphore = field(default_factory=lambda: BoundedSemaphore(MAX_CONCURRENT_CHECKS))
    _unauthenticated_slots: BoundedSemaphore = field(
        default_factory=lambda: BoundedSemaphore(MAX_CONCURRENT_CHECKS)
    )
    _trusted: OrderedDict[str, None] = field(default_factory=OrderedDict)

    def run_verified(self, attempt: Callable[[SignatureClaim | None], Result]) -> Result:
        """What ``attempt`` gives; when it doubts a signature that a contract accepts, then given that claim.

        Raises:
            BadSignature: the account's contract, if it is one, does not accept the signature.
            TooManyRequests, Unavailable: it cannot be asked now.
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
        """Whether the chain would take it; False where the chain is not asked.

        Raises:
            TooManyRequests, Unavailable: it cannot be asked now.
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
            raise UnavailableError(
                "too many signatures of contracts are being checked; try again in a moment"
            )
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
