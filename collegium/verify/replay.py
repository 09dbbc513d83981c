"""Replays a task's events in chain order, then compares the resulting state with the contracts' views.

Trust flows one way: from the founding council to its governance actions, from those to the nodes, their keys
and the task's terms, and from the keys to every message of a round.
"""

from collegium.verify.adapters import ArtifactChecks
from collegium.verify.artifact_source import ArtifactSource
from collegium.verify.cache import Cache
from collegium.verify.comparison import Comparison, MismatchError, build_mismatch
from collegium.verify.council import CouncilChecks
from collegium.verify.event_log import EventLog
from collegium.verify.facts import TaskFacts, applies_to_task
from collegium.verify.registry import RegistryChecks
from collegium.verify.rounds import MessageEvent
from collegium.verify.seeds import report_seed_limits
from collegium.verify.signed import SignatureChecks
from collegium.verify.signers import PinnedSigners
from collegium.verify.task import TaskChecks
from collegium.verify.treasury import Booking, TreasuryChecks
from collegium.verify.verdict import EarlyEnd, Suspect
from contracts.api.tasks import WorkEvidence
from contracts.protocol import governance_actions
from contracts.protocol.events import (
    ActionExecuted,
    Approved,
    ContractEvent,
    DeadlineKept,
    Drawn,
    EarlyEndAnnounced,
    GroupEvent,
    PhaseChanged,
    PhaseEndedEarly,
    Revoked,
    RoundRequested,
    SignerRotated,
    Tallied,
    TaskCreated,
    TaskEnded,
)
from contracts.protocol.terms import Terms
from contracts.protocol.views import RoundView


class Replay:
    """One pass over the on-chain data of a task.

    Args:
        facts: The on-chain data.
        source: Where the artifacts are read from.
        pinned: The keys that the validator knows independently.
        compare: Collects the compared facts.
        cache: Results of earlier runs, if any.
    """

    def __init__(
        self,
        facts: TaskFacts,
        source: ArtifactSource,
        pinned: PinnedSigners,
        compare: Comparison,
        cache: Cache | None,
    ) -> None:
        self._facts = facts
        self._source = source
        self._compare = compare
        self._cache = cache
        self._log = EventLog(facts, compare)
        self._signatures = SignatureChecks(facts, pinned, compare)
        self._registry = RegistryChecks(self._log, self._signatures, compare)
        self._tasks_created = 0
        self._task: TaskChecks | None = None
        self._treasury: TreasuryChecks | None = None
        self._artifacts: ArtifactChecks | None = None

    @property
    def block(self) -> int:
        """The block that the replay has reached."""
        return self._log.block

    @property
    def rounds(self) -> tuple[RoundView, ...]:
        """The rounds verified so far."""
        return tuple(self._task.rounds) if self._task else ()

    @property
    def unconfirmed_rounds(self) -> tuple[int, ...]:
        """The numbers of the rounds whose outcome could differ if the RPC endpoints withhold data.

        In these rounds, too many voters' signatures on the result (attestations) are missing or unverified.
        """
        return tuple(self._task.unconfirmed_rounds) if self._task else ()

    @property
    def early_ends(self) -> tuple[EarlyEnd, ...]:
        """The phases that the hub has ended before their deadline."""
        return tuple(self._task.early_ends) if self._task else ()

    @property
    def withheld(self) -> dict[int, str]:
        """The council's reason for each group whose points it withholds."""
        return self._task.withheld if self._task else {}

    @property
    def work_evidence(self) -> WorkEvidence | None:
        """The evidence of new work in the rounds verified so far."""
        return self._artifacts.work_evidence if self._artifacts else None

    def run(self) -> None:
        """Recompute a task from its on-chain events, and compare the result with the contracts' state.

        For a paid task, also checks that the Treasury contract holds the tokens that it owes.

        Raises:
            MismatchError: The first reported value that differs from the recomputed one.
            ArtifactSourceError: The artifact source cannot be read.
        """
        report_seed_limits(self._facts, self._compare)
        council = CouncilChecks(self._facts, self._log, self._signatures, self._compare)
        while event := self._log.next_step():
            self._apply(event, council)
        task = self._require_task()
        task.finish()
        expected_views = council.expected_views() | self._registry.expected_views() | task.expected_views()
        for call, expected in (
            expected_views | (self._treasury.expected_views() if self._treasury else {})
        ).items():
            self._compare.assert_fields_equal(str(call), expected, self._facts.view_results.get(call))
        if self._treasury:
            self._treasury.check_solvency()

    def _apply(self, event: ContractEvent, council: CouncilChecks) -> None:
        match event:
            case ActionExecuted():
                self._log.take()
                if (call := council.check_action(event)) and applies_to_task(call, self._facts.task):
                    self._execute(call, council)
            case SignerRotated():
                self._registry.rotate(event)
            case Approved() | Revoked() if event.task != self._facts.task:
                self._log.take()
                self._signatures.use_nonce(event)
            case Approved() | Revoked():
                self._require_task().apply_approval(event)
            case RoundRequested():
                self._request(event)
            case Drawn() | Tallied() | PhaseChanged() | PhaseEndedEarly():
                self._require_task().advance(event.round)
            case EarlyEndAnnounced() | DeadlineKept():
                self._require_task().apply_notice(event)
            case TaskEnded():
                self._require_task().expire()
            case _ if isinstance(event, GroupEvent):
                self._registry.apply_group_message(event)
            case _ if isinstance(event, MessageEvent):
                self._require_task().apply_message(event)
            case _ if isinstance(event, Booking):
                self._require_treasury().apply(event)
            case _:
                fact = f"the governance action or step that causes the event {type(event).__name__}"
                number = getattr(event, "round", None)
                raise build_mismatch(fact, expected="just before it", found=None, round_number=number)

    def _execute(self, call: governance_actions.GovernanceCall, council: CouncilChecks) -> None:
        match call:
            case governance_actions.SetMember():
                council.set_member(call)
            case governance_actions.NameHelper():
                council.name_helper(call.helper)
            case governance_actions.Admit():
                self._registry.admit(call)
            case governance_actions.Dismiss():
                self._registry.dismiss(call.node)
            case governance_actions.SetPayWeight():
                self._registry.set_weight(call)
            case governance_actions.CreateTask():
                self._create(call.terms)
            case governance_actions.VoidRound():
                self._require_task().void(call.round)
            case governance_actions.WithholdPoints():
                self._require_task().withhold(call)
            case governance_actions.Waive():
                self._require_treasury().waive(call)
            case _:
                self._require_task().apply_action(call)

    def _create(self, terms: Terms) -> None:
        facts, log, compare = self._facts, self._log, self._compare
        self._tasks_created += 1
        log.expect(TaskCreated(self._tasks_created, terms.spec_digest, terms, log.now_unix_s))
        if self._tasks_created != facts.task:
            return
        self._task = TaskChecks(
            terms, facts, log, self._registry, lambda: self._read_spec(terms), self._signatures, compare
        )
        if terms.gate == facts.deployment.treasury:
            self._treasury = TreasuryChecks(self._task, facts, log, self._registry, compare)
        elif terms.has_money:
            compare.note_unchecked(
                f"the gate {terms.gate}, its admissions and payments: it is not the deployment's treasury"
            )

    def _read_spec(self, terms: Terms) -> ArtifactChecks:
        try:
            artifacts = ArtifactChecks(self._source, self._compare, terms.spec_digest, self._cache)
            artifacts.check_initial_adapter(terms.initial_adapter_digest)
        except MismatchError as found:
            if found.wrong.suspect is not Suspect.NODE or self._require_task().has_proven_approval:
                raise
            # Nodes are not blamed for a task that none of them provably approved.
            raise MismatchError(found.wrong.model_copy(update={"suspect": Suspect.ENDPOINT})) from found
        self._artifacts = artifacts
        return artifacts

    def _request(self, event: RoundRequested) -> None:
        task = self._require_task()
        if self._treasury:
            task.request(self._treasury.is_eligible)
        else:
            task.request(lambda node: not task.view.terms.has_money or node in event.seats)

    def _require_task(self) -> TaskChecks:
        if self._task is None:
            raise build_mismatch(
                "the governance action that creates the task", expected="in the events", found=None
            )
        return self._task

    def _require_treasury(self) -> TreasuryChecks:
        if self._treasury is None:
            raise build_mismatch("the gate of a task with money", expected="the treasury", found=None)
        return self._treasury
