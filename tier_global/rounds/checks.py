"""What a node checks before it works: the round on chain, its own role, its approval and the time."""

import logging
from collections.abc import Sequence

from collegium.system.clock import Clock
from collegium.system.clock_skew import CLOCK_SKEW_WARNING_S, describe_clock_skew
from contracts.protocol.phase import Phase
from contracts.protocol.views import RoundView
from tier_global.errors import NodeRefusalError
from tier_global.rounds.chain_view import ChainView
from tier_global.rounds.exchange import Request
from tier_global.rounds.stages import STAGE_PHASES, Stage

HOLD_S = 20.0
"""How long a request that comes one phase too early is held back. It may come early on purpose: a node
that is already waiting answers the moment the phase begins. Not longer: the node is deaf meanwhile."""
DELIVERY_MARGIN_S = 15.0
"""What an answer needs to reach the chain before the phase's deadline; work ends that much earlier."""
DELIVERY_MARGIN_SHARE = 0.2
"""The margin is at most this share of the time that is left, so that short phases keep time for the work."""
_CHAIN_POLL_S = 0.3

log = logging.getLogger("collegium.node")


class NodeChecks:
    """The checks of one node against its own view of the chain. Each raises NodeRefusalError with its code."""

    def __init__(self, address: str, chain: ChainView, clock: Clock) -> None:
        self._address = address
        self._chain = chain
        self._clock = clock
        self._is_clock_off = False

    def await_phase(self, request: Request, stage: Stage) -> RoundView:
        """The round, once it is in the stage's phase; waits up to HOLD_S while it is in the phase before."""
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
        """Refuse what would come after the phase's deadline, by the chain's clock."""
        if self._clock.now_unix_s() > self._deadline_here_unix_s(view):
            raise NodeRefusalError("too_late", f"the deadline of phase {view.phase.label} has passed")

    def require_signing_key(self, key_address: str) -> None:
        """Refuse to work with a key that is not this node's any more: what it signs, the chain refuses."""
        signer = self._chain.node(self._address).signer
        if signer != key_address:
            raise NodeRefusalError(
                "wrong_key", f"the chain knows {signer} as this node's signing key, not {key_address}"
            )

    def require_drawn(self, drawn: Sequence[str], role: str) -> None:
        """Refuse work in a role for which this node was not drawn."""
        if self._address not in drawn:
            raise NodeRefusalError("not_drawn", f"{self._address} is not a {role} of this round")

    def approved_spec_digest(self, task: int) -> str:
        """The digest of the task's spec, if this node has approved the terms that name it.

        The chain takes an approval only with the digest of all terms, and terms never change.
        """
        view = self._chain.task(task)
        if self._address not in view.approved:
            raise NodeRefusalError("not_approved", f"{self._address} has not approved task {task}")
        return view.terms.spec_digest

    def approved_policy_digest(self, task: int) -> str:
        """The network's policy as this node approved the task with it."""
        return self._chain.approved_policy_digest(task, self._address)

    def scheduled_round(self, task: int) -> int:
        """Which of the terms' rounds is being played; a round's own number counts the aborted ones too."""
        return self._chain.task(task).rounds_played + 1

    def work_deadline_unix_s(self, view: RoundView) -> float:
        """When, by this machine's clock, work must be done so that the answer gets to the chain in time."""
        deadline_unix_s = self._deadline_here_unix_s(view)
        left_s = deadline_unix_s - self._clock.now_unix_s()
        return deadline_unix_s - min(DELIVERY_MARGIN_S, DELIVERY_MARGIN_SHARE * left_s)

    def _deadline_here_unix_s(self, view: RoundView) -> float:
        """What this machine's clock shows when the chain's shows the deadline."""
        ahead_s = self._chain.clock_ahead_s()
        was_off, self._is_clock_off = self._is_clock_off, abs(ahead_s) > CLOCK_SKEW_WARNING_S
        if self._is_clock_off and not was_off:
            log.warning("%s", describe_clock_skew("the chain", ahead_s))
        return view.deadline_unix_s + ahead_s
