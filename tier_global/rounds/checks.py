"""A node's checks before it acts on a request: phase, role, approval, signing key and deadline."""

import logging

from collegium.common.system.clock import Clock
from collegium.common.system.clock_skew import CLOCK_SKEW_WARNING_S, describe_clock_skew
from contracts.protocol.phase import Phase
from contracts.protocol.views import RoundView
from tier_global.errors import NodeRefusalError
from tier_global.rounds.chain_view import JsonRpcChainView
from tier_global.rounds.exchange import RoundRequest
from tier_global.rounds.stages import STAGE_PHASES, Stage

HOLD_S = 20.0
"""How long a node holds a request that arrives one phase early, or while it is busy with the same task.

The coordinator sends some requests early so that the node replies as soon as the phase begins. The limit is
short because the node handles no other request of that coordinator meanwhile.
"""
DELIVERY_MARGIN_S = 15.0
"""Time reserved before a phase's deadline for the reply to reach the chain."""
DELIVERY_MARGIN_SHARE = 0.2
"""Cap on the margin as a fraction of the remaining time, so that short phases leave time to work."""
_CHAIN_POLL_S = 0.3

log = logging.getLogger("collegium.node")


class NodeChecks:
    """One node's checks against its own view of the chain. A failed check raises NodeRefusalError.

    Args:
        address: The node's address.
        chain: The node's view of the chain.
        clock: Time source.
    """

    def __init__(self, address: str, chain: JsonRpcChainView, clock: Clock) -> None:
        self._address = address
        self._chain = chain
        self._clock = clock
        self._is_clock_off = False

    def await_phase(self, request: RoundRequest, stage: Stage) -> RoundView:
        """Return the round's on-chain state once it is in the phase for ``stage``, such as Training.

        If the round is one phase earlier, polls the chain for up to ``HOLD_S`` seconds.

        Raises:
            NodeRefusalError: The phase has not begun (``too_early``), is over or the round does not exist
                (``wrong_phase``), or its deadline has passed (``too_late``).
        """
        wanted = STAGE_PHASES[stage]
        hold_until_s = self._clock.monotonic_s() + HOLD_S
        while True:
            view = self._chain.round(request.task, request.round)
            if view.phase == wanted:
                self.require_in_time(view)
                return view
            if view.phase is Phase.NONE or view.phase > wanted:
                raise NodeRefusalError(
                    "wrong_phase", f"the round is in phase {view.phase.label}, not {wanted.label}"
                )
            if view.phase + 1 != wanted or self._clock.monotonic_s() >= hold_until_s:
                raise NodeRefusalError("too_early", f"the round is still in phase {view.phase.label}")
            self._clock.sleep(_CHAIN_POLL_S)

    def require_in_time(self, view: RoundView) -> None:
        """Raise NodeRefusalError if the deadline of the round's current phase has passed on chain."""
        if self._clock.now_unix_s() > self._deadline_here_unix_s(view):
            raise NodeRefusalError("too_late", f"the deadline of phase {view.phase.label} has passed")

    def require_signing_key(self, key_address: str) -> None:
        """Raise NodeRefusalError unless ``key_address`` is the node's registered signing key on chain."""
        signer = self._chain.node(self._address).signer
        if signer != key_address:
            raise NodeRefusalError(
                "wrong_key", f"the chain lists {signer} as this node's signing key, not {key_address}"
            )

    def require_drawn(self, view: RoundView) -> None:
        """Raise NodeRefusalError unless this node was drawn for the role that acts in the current phase."""
        drawn, role = (view.proposers, "proposer") if view.phase <= Phase.OPENING else (view.voters, "voter")
        if self._address not in drawn:
            raise NodeRefusalError("not_drawn", f"{self._address} is not a {role} of this round")

    def approved_spec_digest(self, task: int) -> str:
        """Return the digest of the task's spec; raise NodeRefusalError if this node has not approved it.

        An approval covers the digest of all terms, including the spec's digest, and terms never change.
        """
        view = self._chain.task(task)
        if self._address not in view.approved:
            raise NodeRefusalError("not_approved", f"{self._address} has not approved task {task}")
        return view.terms.spec_digest

    def work_deadline_unix_s(self, view: RoundView) -> float:
        """Return the local time by which training or evaluation must end in the round's current phase.

        This is the phase's deadline, less a margin for the node's reply to reach the chain.
        """
        deadline_unix_s = self._deadline_here_unix_s(view)
        left_s = deadline_unix_s - self._clock.now_unix_s()
        return deadline_unix_s - min(DELIVERY_MARGIN_S, DELIVERY_MARGIN_SHARE * left_s)

    def _deadline_here_unix_s(self, view: RoundView) -> float:
        """Convert the phase's deadline from the chain's clock to the local clock."""
        ahead_s = self._chain.clock_ahead_s()
        was_off, self._is_clock_off = self._is_clock_off, abs(ahead_s) > CLOCK_SKEW_WARNING_S
        if self._is_clock_off and not was_off:
            log.warning("%s", describe_clock_skew("the chain", ahead_s))
        return view.deadline_unix_s + ahead_s
