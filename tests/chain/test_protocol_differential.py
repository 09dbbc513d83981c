"""Differential test: the contracts and the Python reference agree on reverts, events and views.

Plays random sequences of valid and invalid calls with real signatures. A failure names its seed, and
``play(seed)`` reproduces it. ``make test SUITE=all DEEP=1`` (COLLEGIUM_DEEP=1) plays 2,000 sequences.
"""

import os
import re
from collections import Counter
from random import Random
from typing import Any, get_args

import pytest

from contracts.digests import ZERO_DIGEST, format_digest
from contracts.protocol import governance_actions, messages, views
from contracts.protocol.events import ContractEvent
from contracts.protocol.messages import BROKEN_SCORE, UNAVAILABLE_SCORE, ZERO_ADDRESS
from contracts.protocol.messages import SCORE_LIMIT_MICRONATS as LIMIT
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Fault, Standing, sort_addresses
from contracts.protocol.signatures import derive_address, sign
from contracts.protocol.terms import DAY_S, Terms
from tests.chain.differential import DifferentialHarness
from tests.chain.evm import FUNDERS, HELPER, MIN_PHASE_S, YES_WALLET
from tests.chain.reference import Task
from tests.support.paths import REPOSITORY
from tests.support.protocol_examples import digest, terms_with

SEQUENCES, STEPS = (2_000 if os.environ.get("COLLEGIUM_DEEP") == "1" else 20), 200
KEYS = {derive_address(digest(number)): digest(number) for number in range(1, 100)}
FUNCTIONS = {
    Phase.TRAINING: "propose",
    Phase.OPENING: "open",
    Phase.COMMITTING: "commit",
    Phase.REVEALING: "reveal",
    Phase.ATTESTING: "attest",
}
LEFT_TO_SOLIDITY = {
    "ContractMismatch",
    "RowsOutOfOrder",
    "TooManyMembers",
    "DuplicateMember",
    "TooManyApproved",
    "InsufficientGateGas",
    "InexactTransfer",
    "ZeroGroup",
}
"""Errors that only the Solidity tests reach."""


class Fuzzer:
    """Generates the calls of all parties. ``error_rate`` is the chance that a part of a call is wrong."""

    def __init__(self, seed: int, *, networks: int | None = None) -> None:
        self.random = Random(seed)
        self.error_rate = 0.0
        accounts = self.random.sample(list(KEYS), 4 + (networks or self.pick(2, 3, 3, 4, 5, 7, 11)))
        self.members, self.nodes = [*accounts[:3], YES_WALLET], accounts[3:]
        self.harness = DifferentialHarness(self.members[1:], 2, self.pick(0, 7, 1_099, 1_099, 1 << 80))
        self.chain, self.reference = self.harness.chain, self.harness.reference
        self.at = self.chain.deployment
        self.secrets: dict[str, Any] = {}
        """Openings and reveals, by seal and commitment."""
        for group, node in enumerate(self.nodes[1:], 1):
            shares_group = networks is None and group > 3 and self.chance(0.3)
            self.execute_action(
                governance_actions.Admit(node=node, signer=self.any_key(), group=1 if shares_group else group)
            )

    def pick(self, *values: Any) -> Any:
        return self.random.choice(values)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def usually(self, right: Any, *wrong: Any) -> Any:
        return self.pick(*wrong) if self.chance(self.error_rate) else right

    def any_digest(self) -> str:
        return format_digest(self.random.randbytes(32))

    def any_key(self) -> str:
        return self.usually(YES_WALLET if self.chance(0.2) else self.pick(*KEYS), ZERO_ADDRESS)

    def signer(self, node: str) -> str:
        return self.reference.nodes[node].signer if node in self.reference.nodes else node

    def signature(self, account: str, signed: bytes) -> str:
        if account not in KEYS:
            return "0x" + "ab" * self.usually(self.pick(0, 0, 1024), 1025)
        return self.usually(sign(signed, KEYS[account]), "0x", "0x" + "1b" * 65)

    def sender(self, account: str) -> str:
        return account if account in KEYS and self.chance(0.2) else HELPER

    def wait_until(self, unix_s: int) -> None:
        self.chain.mine(seconds=max(0, unix_s - self.chain.now_unix_s))

    # The council

    def execute_action(self, call: governance_actions.GovernanceCall) -> bool:
        if (
            isinstance(call, governance_actions.Admit)
            and call.group in self.reference.owners
            and self.usually(True, False)
        ):
            self.send_as_owner(
                "consent", messages.GroupConsent, call.group, member=call.node, signer=call.signer
            )
        ttl_s = self.usually(self.pick(0, 30 * DAY_S), -1, 30 * DAY_S + 1)
        action = governance_actions.GovernanceAction.draft(
            call, self.at, expiry_unix_s=self.chain.now_unix_s + ttl_s, salt=self.any_digest()
        )
        enough = sort_addresses(self.random.sample(self.reference.members, self.reference.threshold))
        signers = self.usually(enough, enough[1:], enough[:1] * 2, enough[::-1], sort_addresses(self.members))
        signatures = tuple(self.signature(signer, bytes.fromhex(action.digest[2:])) for signer in signers)
        is_taken = self.harness.execute(action, signers, signatures)
        if self.chance(0.1):
            self.harness.execute(action, signers, signatures)
            self.harness.assert_reverts(call.CONTRACT, call.calldata, "OnlyCouncil")
        return is_taken

    def govern(self, task: Task) -> None:
        node, number = self.pick(*self.nodes), self.usually(task.number, 99)
        dismissed = [each for each in self.reference.nodes.values() if not each.admitted]
        back = [
            governance_actions.Admit(node=each.node, signer=each.signer, group=each.group)
            for each in dismissed
        ]
        self.execute_action(
            self.pick(
                *back * 4,
                governance_actions.Admit(
                    node=node, signer=self.any_key(), group=self.pick(1, 2, (1 << 64) - 1)
                ),
                governance_actions.Dismiss(node=node),
                governance_actions.CreateTask(terms=terms_with(training_s=1)),
                governance_actions.NameHelper(helper=self.pick(HELPER, FUNDERS[1])),
                governance_actions.SetPayWeight.model_construct(
                    group=self.pick(1, 2, 77), weight_percent=self.pick(0, 1, 333, 10_000, 10_001)
                ),
                governance_actions.SetMember(
                    member=self.pick(*self.members), is_member=self.chance(0.5), threshold=self.pick(1, 2, 3)
                ),
                self.pick(
                    governance_actions.Pause,
                    governance_actions.Pause,
                    governance_actions.Unpause,
                    governance_actions.Cancel,
                )(task=number),
            )
        )

    def appeal(self, task: Task) -> None:
        if task.terms.has_money and self.chance(0.5):
            round_number, node = self.pick(*task.fines, (1, self.nodes[1]))
            self.execute_action(governance_actions.Waive(task=task.number, round=round_number, node=node))
        elif self.chance(0.4):
            self.execute_action(
                governance_actions.WithholdPoints.model_construct(
                    task=task.number,
                    group=self.pick(1, 2),
                    is_withheld=self.chance(0.7),
                    reason=self.pick("", "müßig", "idle " * 9),
                )
            )
        else:
            number = max(1, task.closed - self.pick(0, 0, 1, 2))
            self.execute_action(governance_actions.VoidRound(task=task.number, round=number))

    def any_terms(self) -> Terms:
        appeal_s = self.pick(MIN_PHASE_S, 900)
        return terms_with(
            rounds=self.pick(1, 3, 9, 1_000),
            proposers=self.pick(2, 3, 16),
            voters=self.pick(3, 4, 64),
            min_seats=self.pick(2, min(3, len(self.reference.owners))),
            tolerance_micronats=self.pick(0, 1, 50_000, 2_000_000),
            early_stopping_rounds=self.pick(0, 1, 2),
            min_improvement_micronats=self.pick(0, 1, 2_000_000),
            training_s=100,
            committing_s=90,
            revealing_s=80,
            attesting_s=70,
            appeal_s=appeal_s,
            notice_s=appeal_s + 1,
            enrolment_s=self.pick(0, 500),
            not_before_unix_s=self.pick(0, self.chain.now_unix_s + 3),
            gate=self.pick(ZERO_ADDRESS, self.at.treasury, self.at.treasury),
        )

    def begin_task(self, terms: Terms) -> Task:
        while not self.execute_action(governance_actions.CreateTask(terms=terms)):
            continue
        task = self.reference.tasks[len(self.reference.tasks)]
        for funder in FUNDERS:
            self.harness.send("Treasury", "fund", task.number, self.pick(0, 999, 3**50), sender=funder)
        for node in self.nodes:
            self.join(task, node)
        return task

    # Nodes outside of rounds

    def send_signed(self, function: str, kind: Any, node: str, **fields: object) -> None:
        contract, domain, speaker = "Tasks", self.at.tasks_domain, self.signer(node)
        if kind not in (messages.Approval, messages.Revocation):
            contract, domain, speaker = "Registry", self.at.registry_domain, self.usually(node, speaker)
        nonce = self.reference.nonces[domain, node] + self.usually(0, 1)
        message = kind(
            node=node, nonce=nonce, expiry_unix_s=self.chain.now_unix_s - self.usually(0, 1), **fields
        )
        signature = self.signature(speaker, message.digest(domain))
        self.harness.send(contract, function, message, signature, sender=self.sender(speaker))

    def join(self, task: Task, node: str | None = None) -> None:
        node = node or self.pick(*self.nodes)
        digests = {
            "terms_digest": self.usually(task.terms.digest, task.terms.spec_digest),
            "policy_digest": digest(3),
        }
        self.send_signed("approve", messages.Approval, node, task=self.usually(task.number, 99), **digests)
        self.harness.send("Treasury", "deposit", task.number, node)

    def leave(self, task: Task) -> None:
        node = self.pick(*self.nodes)
        self.send_signed("revoke", messages.Revocation, node, task=task.number)
        self.harness.send("Treasury", "withdraw", task.number, node)

    def rotate(self, _: Task) -> None:
        self.send_signed("rotate", messages.Rotation, self.pick(*self.nodes), signer=self.any_key())

    def send_as_owner(self, function: str, kind: Any, group: int, **fields: object) -> None:
        self.send_signed(
            function, kind, self.usually(self.reference.owners[group], *self.nodes), group=group, **fields
        )

    def manage_group(self, _: Task) -> None:
        group, node = self.pick(1, *self.reference.owners), self.pick(*self.nodes)
        if self.chance(0.5):
            self.send_as_owner(
                "changePayee", messages.PayeeChange, group, payee=self.pick(node, self.any_key())
            )
        else:
            self.send_as_owner("changeOwner", messages.OwnerChange, group, owner=node)

    # Rounds

    def make_progress(self, task: Task) -> None:
        """Take the task's next step, which is usually a whole phase."""
        state = task.latest
        if task.is_paused:
            self.execute_action(governance_actions.Unpause(task=task.number))
        elif not state.is_open:
            if not self.harness.send("Rounds", "requestRound", task.number, sender=self.reference.helper):
                self.join(task)
            self.chain.mine(self.usually(2, 1, 257, 258))
        else:
            drawn = state.proposers if state.phase <= Phase.OPENING else state.voters
            turnout = self.usually(self.pick(1, 1, 1, 0.8), 0, 0.5)
            self.submit_phase(task, state.phase, [node for node in drawn if self.chance(turnout)])
            if self.chance(0.3) and self.end_phase_early(task):
                return
            if not self.harness.send("Rounds", "advance", task.number):
                self.wait_until(state.deadline_unix_s + self.pick(0, 1, 1))

    def end_phase_early(self, task: Task) -> bool:
        phase = self.usually(task.latest.phase, *Phase)
        sender = self.usually(self.reference.helper, FUNDERS[0])
        for _ in range(self.pick(0, 1, 1, 1, 2)):
            self.harness.send("Rounds", "announceEarlyEnd", *task.place, phase, sender=sender)
        if self.chance(0.4):
            node = self.pick(*self.nodes, *task.latest.view().awaited * 3)
            own = self.signer(node) if self.signer(node) in KEYS else HELPER
            self.harness.send("Rounds", "keepDeadline", *task.place, phase, node, sender=self.pick(node, own))
        self.chain.mine(seconds=self.pick(59, 60, 60))
        return self.harness.send("Rounds", "endPhaseEarly", *task.place, phase, sender=sender)

    def send_stray_message(self, task: Task) -> None:
        """Send messages from random nodes, usually for the current phase."""
        phase = task.latest.phase if task.latest.phase in FUNCTIONS else self.pick(*FUNCTIONS)
        self.submit_phase(task, self.usually(phase, *FUNCTIONS), self.random.choices(self.nodes, k=2))

    def submit_phase(self, task: Task, phase: Phase, nodes: list[str]) -> None:
        calls = []
        for node in nodes:
            message = self.message(task, phase, node)
            call = (FUNCTIONS[phase], message)
            if phase not in (Phase.OPENING, Phase.REVEALING):
                call += (self.signature(self.signer(node), message.digest(self.at.rounds_domain)),)
            if self.chance(0.3):
                calls.append(call)
            else:
                self.harness.send("Rounds", *call, sender=self.sender(self.signer(node)))
        if calls:
            self.harness.relay(calls)

    def message(self, task: Task, phase: Phase, node: str) -> Any:
        state = task.latest
        context = self.usually(state.context, digest(9)[:34])
        place = {"node": node, "task": task.number, "round": max(1, len(task.rounds)), "context": context}
        if phase is Phase.ATTESTING:
            aggregate = state.seed if self.chance(0.85) else self.usually(digest(4), ZERO_DIGEST, digest(5))
            score = self.usually(self.pick(-LIMIT, -1, 0, 0, 1, 7, LIMIT), LIMIT + 1, BROKEN_SCORE)
            return messages.Attestation.model_construct(
                **place, aggregate_digest=aggregate, score_micronats=score
            )
        if phase <= Phase.OPENING:
            adapter = self.usually(self.any_digest(), ZERO_DIGEST, state.parent_digest, digest(6))
            secret = messages.Opening(**place, adapter_digest=adapter, report_digest=digest(7))
            hidden, sent, message = (
                secret.seal(state.parent_digest),
                state.seals,
                secret.proposal(state.parent_digest),
            )
        else:
            scores = tuple(self.score(state.opened[each]) for each in sort_addresses(state.opened))
            if self.chance(0.1):
                scores = (UNAVAILABLE_SCORE,) * len(scores)
            scores = self.usually(scores, (*scores, 0), (-LIMIT - 1, *scores[1:]))
            secret = messages.Reveal.model_construct(**place, scores_micronats=scores, salt=self.any_digest())
            hidden, sent, message = secret.commitment, state.commitments, secret.commit()
        if phase in (Phase.OPENING, Phase.REVEALING):
            return self.usually(self.secrets.get(sent.get(node), secret), secret)
        self.secrets[hidden] = secret
        return message

    def score(self, adapter_digest: str) -> int:
        """Return a score that mostly depends on the digest, so that voters agree and ties are frequent."""
        base_score = (BROKEN_SCORE, UNAVAILABLE_SCORE, -50_000, -1, 0, 2, 2, 900, 70_001, 70_001)[
            int(adapter_digest, 16) % 10
        ]
        if self.chance(0.15):
            return self.pick(
                BROKEN_SCORE, UNAVAILABLE_SCORE, LIMIT, -LIMIT, self.random.randint(-LIMIT, LIMIT)
            )
        return base_score if base_score < -LIMIT else base_score + self.pick(-1, 0, 1)

    # Anybody

    def send_unsigned_call(self, task: Task) -> None:
        """Send a call that needs no signature, whether or not it is due."""
        node, number = self.pick(*self.nodes), self.usually(task.number, 99)
        self.harness.send(
            "Rounds", "requestRound", number, sender=self.pick(node, self.sender(self.signer(node)))
        )
        contract, function, *more = self.pick(
            ("Rounds", "advance"),
            ("Tasks", "expire"),
            ("Treasury", "fund", 5),
            ("Treasury", "withdraw", node),
            ("Treasury", "claim", 1),
            ("Treasury", "refund", FUNDERS[0]),
        )
        self.harness.send(contract, function, number, *more)

    def book(self, task: Task) -> None:
        while self.harness.send("Treasury", "book", task.number):
            continue

    def wait(self, task: Task) -> None:
        """Advance to one second before, at or after the next deadline."""
        times = [task.latest.deadline_unix_s, task.ended_unix_s + task.terms.appeal_s]
        times += [state.closed_unix_s + task.terms.appeal_s for state in task.rounds]
        times += [fine.appeal_until_unix_s for fine in task.fines.values()]
        times += [each.admitted_unix_s + task.terms.notice_s for each in self.reference.nodes.values()]
        self.wait_until(
            min((each for each in times if each > self.chain.now_unix_s), default=0) + self.pick(-1, 0, 1)
        )
        self.appeal(task)

    def settle_everything(self) -> None:
        """Check that anyone can release all funds from any state, except pay that is held."""
        for number, task in self.reference.tasks.items():
            for late_s in (0, 1):
                self.wait_until(task.lives_until_unix_s + late_s)
                self.harness.send("Tasks", "expire", number)
            self.book(task)
            for late_s in (-1, 0):
                self.wait_until(task.ended_unix_s + task.terms.appeal_s + late_s)
                for function, whom in (("withdraw", task.held), ("claim", task.points), ("refund", FUNDERS)):
                    for each in list(whom):
                        self.harness.send("Treasury", function, number, each)
        self.harness.compare_everything()
        held = sum(
            self.reference.claimable(task, group)
            for task in self.reference.tasks.values()
            for group in self.reference.owners
            if self.reference.is_pay_held(group)
        )
        assert (
            0
            <= self.reference.total_owed() - held
            <= len(self.reference.tasks) * (len(self.nodes) + len(FUNDERS))
        )


def play(seed: int) -> Counter[str]:
    """Play one sequence, and return the events, errors and states that it reached."""
    fuzzer = Fuzzer(seed)
    task = fuzzer.begin_task(fuzzer.any_terms())
    fuzzer.error_rate = fuzzer.pick(0.005, 0.02, 0.02, 0.1)
    moves = {
        fuzzer.make_progress: 60,
        fuzzer.send_stray_message: 6,
        fuzzer.send_unsigned_call: 6,
        fuzzer.govern: 5,
        fuzzer.book: 4,
        fuzzer.appeal: 4,
        fuzzer.join: 3,
        fuzzer.leave: 2,
        fuzzer.wait: 2,
        fuzzer.rotate: 2,
        fuzzer.manage_group: 2,
    }
    for move in fuzzer.random.choices(list(moves), list(moves.values()), k=STEPS):
        if fuzzer.chance(0.3 if task.ended_unix_s else 0.005):
            task = fuzzer.begin_task(fuzzer.any_terms())
        chosen = fuzzer.pick(*fuzzer.reference.tasks.values()) if fuzzer.chance(0.1) else task
        move(chosen)
        fuzzer.harness.compare_task(chosen)
    fuzzer.harness.compare_everything()
    fuzzer.settle_everything()
    for contract, call, error in (
        ("Rounds", ("abort", 1), "OnlyTasks"),
        ("Tasks", ("countRound", 1, True, True, False), "OnlyRounds"),
        ("Tasks", ("recordVoiding", 1), "OnlyRounds"),
        ("Rounds", ("relay", [views.calldata("Rounds", "advance", 1)]), "NotRelayable"),
        ("Council", ("execute", HELPER, bytes(36), ZERO_DIGEST, 0, [], []), "UnknownAction"),
    ):
        fuzzer.harness.assert_reverts(contract, views.calldata(contract, *call), error)
    for state in (state for task in fuzzer.reference.tasks.values() for state in task.rounds):
        found = (
            state.phase,
            *(each.standing for each in state.tallies),
            *(each.fault for each in state.results),
        )
        fuzzer.harness.reached.update(map(repr, found))
        fuzzer.harness.reached["two seats"] += state.phase is Phase.FINAL and len(state.seats) == 2
        fuzzer.harness.reached["lost points"] += any(each.points < 0 for each in state.results)
        fuzzer.harness.reached["blank ballot"] += state.phase is Phase.FINAL and any(
            set(scores) == {UNAVAILABLE_SCORE} for scores in state.reveals.values()
        )
    return fuzzer.harness.reached


@pytest.mark.slow
def test_contracts_and_reference_agree_on_any_sequence_of_calls() -> None:
    errors = re.findall(r"^error (\w+)", (REPOSITORY / "contracts/evm/src/Errors.sol").read_text(), re.M)
    # Only what a sequence reaches is compared, so require full coverage.
    missing = {
        *errors,
        "two seats",
        "lost points",
        "blank ballot",
        *(event.__name__ for event in get_args(ContractEvent)),
    } - LEFT_TO_SOLIDITY
    missing |= {
        repr(each) for each in (Phase.FINAL, Phase.REJECTED, Phase.ABORTED, *Standing, *Fault) if each
    }
    for seed in range(4 * SEQUENCES):
        try:
            missing -= set(play(seed).elements())
        except AssertionError as error:
            error.add_note(f"the seed is {seed}")
            raise
        if seed + 1 >= SEQUENCES and not missing:
            return
    raise AssertionError(f"no sequence reached {sorted(missing)}")


def test_both_agree_on_a_round_with_maximum_proposers_and_voters() -> None:
    fuzzer = Fuzzer(0, networks=85)
    task = fuzzer.begin_task(terms_with(proposers=16, voters=64, gate=fuzzer.at.treasury))
    fuzzer.make_progress(task)
    fuzzer.make_progress(task)
    for phase in FUNCTIONS:
        fuzzer.submit_phase(task, phase, list(task.latest.expected_and_received()[0]))
        assert fuzzer.harness.send("Rounds", "advance", task.number)
    assert (task.latest.phase, len(task.latest.opened), len(task.latest.reveals)) == (Phase.FINAL, 16, 64)
    fuzzer.settle_everything()


def test_both_pause_a_task_after_every_fourth_consecutive_abort() -> None:
    fuzzer = Fuzzer(0, networks=3)
    task = fuzzer.begin_task(terms_with(rounds=1))
    for count in range(1, 9):
        while task.latest.phase is not Phase.TRAINING:
            fuzzer.make_progress(task)
        fuzzer.wait_until(task.latest.deadline_unix_s + 1)
        assert fuzzer.harness.send("Rounds", "advance", task.number)
        assert task.is_paused == (count % 4 == 0)


def test_both_pause_a_task_when_a_seed_is_lost() -> None:
    fuzzer = Fuzzer(0, networks=3)
    task = fuzzer.begin_task(terms_with(rounds=1))
    fuzzer.make_progress(task)
    fuzzer.chain.mine(257)
    assert fuzzer.harness.send("Rounds", "advance", task.number)
    assert (task.latest.phase, task.is_paused) == (Phase.ABORTED, True)


def test_both_agree_on_the_limits_of_the_terms() -> None:
    fuzzer = Fuzzer(0)
    phases = ("training_s", "committing_s", "revealing_s", "attesting_s")
    limits = dict.fromkeys(phases, (MIN_PHASE_S, 7 * DAY_S)) | {
        "rounds": (1, 1_000),
        "proposers": (2, 16),
        "voters": (3, 64),
        "min_seats": (2, 256),
        "tolerance_micronats": (0, 2_000_000),
        "early_stopping_rounds": (0, 1_000),
        "min_improvement_micronats": (0, 2_000_000),
        "appeal_s": (MIN_PHASE_S, 30 * DAY_S),
        "notice_s": (DAY_S, 30 * DAY_S),
        "enrolment_s": (0, 30 * DAY_S),
        "not_before_unix_s": (0, fuzzer.chain.now_unix_s + 90 * DAY_S),
    }
    terms = terms_with(gate=fuzzer.at.treasury, appeal_s=DAY_S, notice_s=30 * DAY_S)
    for name, (low, high) in limits.items():
        for value in (max(0, low - 1), low, high, high + 1):
            call = governance_actions.CreateTask(terms=terms.model_copy(update={name: value}))
            assert fuzzer.execute_action(call) == (low <= value <= high), (name, value)
