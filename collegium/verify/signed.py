"""Checks the signatures of governance actions and node messages.

Every signature is part of its event. A signature by a known key is *proven*. A contract wallet's is not: only
the chain can query a wallet, and the endpoint can claim that any account is one.
"""

from collections import Counter
from functools import partial

from pydantic.alias_generators import to_snake

from collegium.verify.comparison import Comparison
from collegium.verify.facts import SignedEvent, TaskFacts
from collegium.verify.signers import PinnedSigners
from collegium.verify.verdict import Suspect, format_fact
from contracts.digests import format_digest
from contracts.protocol.abi import ContractName
from contracts.protocol.events import (
    ActionExecuted,
    Approved,
    Attested,
    Committed,
    ConsentGiven,
    CouncilChanged,
    GroupEvent,
    OwnerChanged,
    PayeeChanged,
    Proposed,
    Revoked,
    SignerRotated,
)
from contracts.protocol.messages import (
    Approval,
    Attestation,
    Commit,
    Domain,
    GroupConsent,
    OwnerChange,
    PayeeChange,
    Proposal,
    Revocation,
    Rotation,
    SignedMessage,
)
from contracts.protocol.signatures import is_signed_by

_MESSAGES: dict[type[SignedEvent], tuple[type[SignedMessage], ContractName]] = {
    SignerRotated: (Rotation, "Registry"),
    ConsentGiven: (GroupConsent, "Registry"),
    PayeeChanged: (PayeeChange, "Registry"),
    OwnerChanged: (OwnerChange, "Registry"),
    Approved: (Approval, "Tasks"),
    Revoked: (Revocation, "Tasks"),
    Proposed: (Proposal, "Rounds"),
    Committed: (Commit, "Rounds"),
    Attested: (Attestation, "Rounds"),
}
"""For each event, the signed message behind it and the contract that accepts the message."""
_WALLET = "a contract wallet, which only the chain can verify"


class SignatureChecks:
    """Checks signatures and nonces in chain order.

    Args:
        facts: The on-chain data.
        pinned: The keys that the validator knows independently.
        compare: Collects the compared facts.
    """

    def __init__(self, facts: TaskFacts, pinned: PinnedSigners, compare: Comparison) -> None:
        self.pinned = pinned
        self._facts = facts
        self._compare = compare
        # A wallet can remove its code in the very block in which it signed, and then no endpoint shows it.
        self._wallets = facts.wallets.union(pinned.wallets)
        self._nonces: Counter[tuple[ContractName, str]] = Counter()
        self._unproven_keys: set[str] = set()
        """Nodes whose last rotation is not proven. The endpoint may have chosen their current key."""

    def check_action(self, name: str, event: ActionExecuted, council: CouncilChanged) -> None:
        """Check that enough council members signed a governance action.

        Signatures of contract wallets (ERC-1271) cannot be verified offline. If the threshold depends on
        them, the action is only noted as unchecked, unless the validator's signers file names the council.

        Args:
            name: The action's name in messages.
            event: The event of its execution, which holds the signatures.
            council: The members and the threshold at that time.

        Raises:
            MismatchError: Fewer members than the threshold signed its digest.
        """
        signed = {
            member
            for member, signature in zip(event.signers, event.signatures, strict=False)
            if member in council.members and self._has_signed(member, event.digest, signature)
        }
        wallets = self._wallets.intersection(event.signers, council.members) - signed
        needs_wallets = len(signed) < council.threshold <= len(signed | wallets)
        fact = f"the valid signatures of {name}"
        if needs_wallets and self.pinned.council is None:
            self._compare.note_unchecked(f"{fact}: {min(wallets)} is {_WALLET}")
            return
        enough = f"at least {council.threshold}"
        few = f"{len(signed)}; {min(wallets)} is {_WALLET}" if needs_wallets else len(signed)
        self._compare.assert_equal(
            fact,
            expected=enough,
            found=enough if len(signed) >= council.threshold else few,
            suspect=Suspect.SIGNERS if needs_wallets else Suspect.ENDPOINT,
        )
        self._compare.actions += 1

    def check_rotation(self, event: SignerRotated) -> None:
        """Check that a node's own account signed the rotation of its signing key."""
        self._unproven_keys.discard(event.node)
        # Pinned keys need no rotation to prove them.
        if not self.check_message(event, event.node) and not self.pinned.nodes:
            self._unproven_keys.add(event.node)

    def check_message(self, event: SignedEvent, signer: str, **extra_fields: str) -> bool:
        """Check the EIP-712 signature of the node message behind an event, and consume its nonce, if any.

        Args:
            event: The event that the message caused.
            signer: The account that must have signed it.
            **extra_fields: Fields of the message that the event does not contain.

        Returns:
            True if the signature was verified. False if it depends on a contract wallet (ERC-1271), which
            only the chain can query. That is noted as unchecked, not as wrong, or one node could fail every
            verdict.

        Raises:
            MismatchError: The nonce is wrong, ``signer`` is a key that did not sign, or the validator's
                signers file lists node keys and not this one.
        """
        (kind, contract), deployment, node = _MESSAGES[type(event)], self._facts.deployment, event.node
        name, number = to_snake(kind.__name__).replace("_", " "), getattr(event, "round", None)
        assert_equal = partial(self._compare.assert_equal, round_number=number, node=node)
        if isinstance(event, SignerRotated | GroupEvent | Approved | Revoked):
            # Without this check, replaying an old rotation could restore a stolen key.
            assert_equal(f"the nonce of the {name}", expected=self.use_nonce(event), found=event.nonce)
        message = kind.model_construct(**vars(event) | extra_fields)
        digest = message.digest(Domain(deployment.chain_id, deployment.addresses[contract]))
        is_signed = self._has_signed(signer, format_digest(digest), event.signature)
        fact = f"the signature of the {name}"
        # The registry's messages are signed by the node's account, which needs neither a pin nor a rotation.
        by_account = contract == "Registry"
        keys = self.pinned.nodes.get(node, set()) if self.pinned.nodes and not by_account else {signer}
        expected = f"by {' or '.join(sorted(keys)) or 'a key in the signers file'}"
        if not is_signed and signer not in self._wallets:
            remedy = f"if every endpoint says so, add 'wallet {signer}' to the signers file"
            assert_equal(fact, expected=expected, found=f"missing or of another message; {remedy}")
        if signer not in keys:
            assert_equal(fact, expected=expected, found=f"by {signer}", suspect=Suspect.SIGNERS)
        if not is_signed or (node in self._unproven_keys and not by_account):
            how = "was named by" if is_signed else "is"
            self._compare.note_unchecked(f"{format_fact(fact, number, node)}: {signer} {how} {_WALLET}")
            return False
        assert_equal(fact, expected=expected, found=expected)
        self._compare.signatures += 1
        return True

    def use_nonce(self, event: SignedEvent) -> int:
        """Return the nonce that the signed message behind an event must have had, and count it as used.

        Each node has one sequence of nonces per contract.
        """
        key = _MESSAGES[type(event)][1], event.node
        self._nonces[key] += 1
        return self._nonces[key] - 1

    def _has_signed(self, account: str, digest: str, signature: str) -> bool:
        keys = (account, *self.pinned.wallets.get(account, ()))
        return any(is_signed_by(key, digest, signature) for key in keys)
