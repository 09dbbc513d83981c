"""Replays the council's membership, and checks each governance action against the members at the time."""

from collegium.verify.comparison import Comparison, build_mismatch
from collegium.verify.event_log import EventLog
from collegium.verify.facts import TaskFacts, ViewCall
from collegium.verify.signed import SignatureChecks
from collegium.verify.verdict import Suspect
from contracts.protocol.events import ActionExecuted, CouncilChanged, HelperNamed
from contracts.protocol.governance_actions import (
    MAX_VALIDITY_S,
    GovernanceAction,
    GovernanceCall,
    InvalidGovernanceActionError,
    SetMember,
    decode_call,
)
from contracts.protocol.settlement import sort_addresses


class CouncilChecks:
    """The council's state during the replay. Methods raise ``MismatchError`` at a wrong fact.

    Creating it consumes the two events that constructors emit, the only ones that need no governance action.

    Args:
        facts: The on-chain data.
        log: The cursor over the events.
        signatures: Checks the members' signatures.
        compare: Collects the compared facts.
    """

    def __init__(
        self, facts: TaskFacts, log: EventLog, signatures: SignatureChecks, compare: Comparison
    ) -> None:
        self._facts = facts
        self._log = log
        self._signatures = signatures
        self._compare = compare
        self._executed: set[str] = set()
        founding = log.next_step()
        if not isinstance(founding, CouncilChanged):
            # The start block in the deployment file may be too late.
            fact = "the event that founds the council"
            raise build_mismatch(fact, expected="the first", found=None, suspect=Suspect.DEPLOYMENT)
        log.take()
        if pinned := signatures.pinned.council:
            compare.assert_equal(
                "the founding council", expected=pinned, found=founding, suspect=Suspect.SIGNERS
            )
        self._council = founding
        named = log.next_step()
        if not isinstance(named, HelperNamed):
            raise build_mismatch("the event that names the first helper", expected="the second", found=None)
        log.take()
        self._helper = named.helper

    def check_action(self, event: ActionExecuted) -> GovernanceCall | None:
        """Check a governance action's digest, expiry and council signatures, and record it as executed.

        Returns:
            Its decoded call, or None if it targets a contract outside this deployment.

        Raises:
            MismatchError: The action is malformed, expired, executed twice, or has too few valid signatures.
        """
        deployment, compare, now = self._facts.deployment, self._compare, self._log.now_unix_s
        try:
            call = decode_call(bytes.fromhex(event.call[2:]))
        except InvalidGovernanceActionError as error:
            raise build_mismatch(
                "the call of a governance action", expected="valid", found=f"broken: {error}"
            ) from error
        action = GovernanceAction(
            chain_id=deployment.chain_id,
            council=deployment.council,
            target=event.target,
            call=call,
            salt=event.salt,
            expiry_unix_s=event.expiry_unix_s,
        )
        name = f"the governance action {type(call).__name__}"
        compare.assert_equal(f"the digest of {name}", expected=action.digest, found=event.digest)
        compare.require(f"{name} is executed only once", event.digest not in self._executed)
        compare.require(f"{name} is current", now <= event.expiry_unix_s <= now + MAX_VALIDITY_S)
        self._executed.add(event.digest)
        self._signatures.check_action(name, event, self._council)
        return call if event.target == deployment.addresses.get(call.CONTRACT) else None

    def set_member(self, call: SetMember) -> None:
        """Replay a governance action that adds or removes a council member, and check its on-chain event."""
        others = set(self._council.members) - {call.member}
        members = others | {call.member} if call.is_member else others
        self._council = CouncilChanged(sort_addresses(members), call.threshold)
        self._log.expect(self._council)

    def name_helper(self, helper: str) -> None:
        """Replay the council's choice of the account that may start rounds (the *helper*).

        Raises:
            MismatchError: The chain's next event is not ``HelperNamed`` with this address.
        """
        self._helper = helper
        self._log.expect(HelperNamed(helper))

    def expected_views(self) -> dict[ViewCall, object]:
        """Return what the contracts must report about the council, for the caller to compare with the chain.

        That is its members, the number of signatures it needs, and the account that it allows to start
        rounds.

        Each key is a call of a read-only Solidity function (a *view*). Its value is the result that the call
        must have, as recomputed from the chain's events.
        """
        return {
            ViewCall("Council", "members"): self._council.members,
            ViewCall("Council", "threshold"): self._council.threshold,
            ViewCall("Registry", "helper"): self._helper,
        }
