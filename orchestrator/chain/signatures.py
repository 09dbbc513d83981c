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
from orchestrator.chain.rules import ContractSigners, SignatureClaim, UnprovenSignature
from orchestrator.common.errors import BadSignature, Unavailable
from orchestrator.web.access.attempts import asker
from orchestrator.web.access.throttle import Throttle

MAX_AT_A_TIME = 4
"""Questions that wait for the chain, and as many of strangers; a slow endpoint must not hold all threads."""
_MAX_BELIEVED = 10_000

Answer = TypeVar("Answer")


@dataclass(frozen=True)
class SignatureService:
    """``contracts`` None: this hub cannot ask them, and takes signatures by keys only."""

    contracts: ContractSigners | None
    throttle: Throttle
    _places: BoundedSemaphore = field(default_factory=lambda: BoundedSemaphore(MAX_AT_A_TIME))
    _strangers_places: BoundedSemaphore = field(default_factory=lambda: BoundedSemaphore(MAX_AT_A_TIME))
    _believed: OrderedDict[str, None] = field(default_factory=OrderedDict)

    def settle(self, attempt: Callable[[SignatureClaim | None], Answer]) -> Answer:
        """What ``attempt`` gives; when it doubts a signature that a contract accepts, then given that claim.

        Raises:
            BadSignature: the account's contract, if it is one, does not accept the signature.
            TooManyRequests, Unavailable: it cannot be asked now.
        """
        try:
            return attempt(None)
        except UnprovenSignature as doubt:
            if self.contracts is None:
                raise
            if not self.accept(doubt.claim):
                raise BadSignature(f"{doubt}, and no contract at that account accepts it") from doubt
            accepted = doubt.claim
        return attempt(accepted)

    def accept(self, claim: SignatureClaim) -> bool:
        """Whether the chain would take it; False where the chain is not asked.

        Raises:
            TooManyRequests, Unavailable: it cannot be asked now.
        """
        if self.contracts is None:
            return False
        account, is_known = asker()
        address = account
        if not is_known:
            account = f"{address} for {claim.account}"
            is_known = account in self._believed
        self.throttle.contract_signature(account, strangers_address=None if is_known else address)
        places = self._places if is_known else self._strangers_places
        if not places.acquire(blocking=False):
            raise Unavailable("too many signatures of contracts are being checked; try again in a moment")
        try:
            has_signed = self.contracts.have_signed(claim)
            if has_signed and not is_known:
                self._believe(account)
            return has_signed
        except ChainError as error:
            raise Unavailable(
                "the signature is not by the account's key, and the chain cannot be asked whether the "
                "account is a contract that accepts it; try again in a moment"
            ) from error
        finally:
            places.release()

    def _believe(self, account: str) -> None:
        self._believed[account] = None
        if len(self._believed) > _MAX_BELIEVED:
            self._believed.popitem(last=False)
