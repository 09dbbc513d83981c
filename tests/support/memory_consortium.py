"""The scripted consortium in memory: a council and networks that sign real messages, but do not train.

It plays on `ChainDouble`, so a script that the contracts would reject raises `RevertError`.

Example:
    >>> consortium = MemoryConsortium()
    >>> consortium.start_task(task_terms())
    >>> consortium.play_round()
    >>> consortium.request()
    >>> consortium.play_until(Phase.COMMITTING)
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cache
from itertools import count
from typing import Any, ClassVar

from contracts.digests import sha256_digest
from contracts.protocol import settlement
from contracts.protocol.governance_actions import Admit, CreateTask, GovernanceCall
from contracts.protocol.messages import GroupConsent, Revocation, Rotation
from contracts.protocol.phase import Phase
from contracts.protocol.terms import Terms
from orchestrator.chain import ports
from orchestrator.chain.outbox.rules import decode_call
from tests.chain.evm import FUNDERS, HELPER
from tests.chain.reference import Reference, Round
from tests.support.chain_double import ChainDouble
from tests.support.orchestrator_rig import DEPLOYMENT, FIRST_BLOCK_UNIX_S, NETWORKS, Network, signed_action

TASK = 1
DOMAIN = DEPLOYMENT.rounds_domain
POLICY_DIGEST = sha256_digest(b"policy")
_NEVER_UNIX_S = 1 << 40


def digest(name: str) -> str:
    """Return a deterministic digest for a name."""
    return sha256_digest(name.encode())


class SimClock:
    """A clock that advances only in `sleep`, or when `time_unix_s` is set."""

    def __init__(self) -> None:
        self.time_unix_s: float = FIRST_BLOCK_UNIX_S

    def now_unix_s(self) -> float:
        return self.time_unix_s

    def monotonic_s(self) -> float:
        return self.time_unix_s - FIRST_BLOCK_UNIX_S

    def sleep(self, seconds: float) -> None:
        self.time_unix_s += seconds


class MemoryConsortium(SimClock):
    """Plays task 1 step by step, with one block per call. It is also the clock that dates the blocks.

    A step that submits a phase's messages first ends the phase before, if necessary after its deadline.

    Attributes:
        networks: The networks by address, in the order of the next draw: the first ones propose.
        report_digest: The training report of every proposal.
    """

    block_s: ClassVar[int] = 1
    """The time that a block takes."""
    delays_s: ClassVar[Mapping[type, int]] = {}
    """Exceptions to `block_s`, by the type of the call."""

    def __init__(self, networks: Iterable[Network] = NETWORKS) -> None:
        super().__init__()
        self.chain = ChainDouble()
        self.networks = {each.address: each for each in networks}
        self.report_digest = digest("report")
        self._unsent: dict[tuple[Phase, str], ports.Call] = {}

    @property
    def round(self) -> Round:
        """The latest round. A test may change it to get a state that no script leads to."""
        return self.chain.state.round(TASK, self.round_number)

    @property
    def round_number(self) -> int:
        return len(self.chain.state.tasks[TASK].rounds)

    # Blocks

    def mine(
        self,
        change: Callable[[Reference], None] = lambda _: None,
        after_s: int | None = None,
        sender: str = HELPER,
    ) -> None:
        """Mine a block in which `change` calls the contracts."""
        last_unix_s = self.chain.head().timestamp_unix_s
        self.time_unix_s = max(self.time_unix_s, last_unix_s) + (self.block_s if after_s is None else after_s)
        self.chain.transact(change, int(self.time_unix_s) - last_unix_s, sender)

    def send(self, call: ports.Call) -> None:
        """Mine a block with a call from the hub's account."""
        self.mine(lambda state: state.call(call), self.delays_s.get(type(call)))

    # Council, registry and tasks

    def execute(self, call: GovernanceCall) -> None:
        """Execute a governance action that enough members have signed."""
        head = self.chain.head()
        now_unix_s = max(int(self.time_unix_s), head.timestamp_unix_s)
        self.send(ports.ExecuteAction(signed_action(call, (1 << 32) + head.number, now_unix_s)))

    def admit(self, network: Network, group: int | None = None) -> None:
        """Admit a network to a new group, or to `group` with its owner's consent."""
        node, owners = network.address, self.chain.state.owners
        self.networks[node] = network
        if group in owners:
            fields = {"group": group, "member": node, "signer": node}
            signed = self._sign(GroupConsent, DEPLOYMENT.registry_domain, owners[group], **fields)
            self.mine(lambda state: state.consent(*signed))
        self.execute(Admit(node=node, signer=node, group=group or len(owners) + 1))

    def rotate(self, node: str, signer: str | None = None) -> None:
        """Replace a node's signing key, by default with a new one: one event that changes one value."""
        signer = signer or f"0x{self.chain.head().number + 1:040}"
        self.send(ports.RelayRotation(*self._sign(Rotation, DEPLOYMENT.registry_domain, node, signer=signer)))

    def start_task(self, terms: Terms, approved: Iterable[str] | None = None) -> None:
        """Admit the networks in the order of their addresses, create the task and approve it."""
        nodes = settlement.sort_addresses(self.networks)
        for node in nodes:
            self.admit(self.networks[node])
        self.execute(CreateTask(terms=terms))
        for node in nodes if approved is None else approved:
            self.approve(node)

    def approve(self, node: str, task: int = TASK) -> None:
        state = self.chain.state
        nonce = state.nonces[DEPLOYMENT.tasks_domain, node]
        terms = state.tasks[task].terms
        body = self.networks[node].approval(
            DEPLOYMENT, task, terms.digest, _NEVER_UNIX_S, nonce, POLICY_DIGEST
        )
        self.send(decode_call("approval", body))

    def revoke(self, node: str) -> None:
        self.send(ports.RelayRevocation(*self._sign(Revocation, DEPLOYMENT.tasks_domain, node, task=TASK)))

    def pay_in(self, pool: int, nodes: Iterable[str]) -> None:
        """Add to the task's pool and deposit the nodes' collateral, in one block."""

        def pay(state: Reference) -> None:
            if pool:
                state.fund(TASK, pool)
            for node in nodes:
                state.deposit(TASK, node)

        self.mine(pay, sender=FUNDERS[0])

    def book(self) -> None:
        """Book the closed rounds in the treasury, which collects their fines."""
        while (task := self.chain.state.tasks[TASK]).booked < task.closed:
            self.send(ports.BookRound(TASK))

    # The steps of a round

    def request(self) -> None:
        """Request a round, and mine the block whose hash draws the seats in the order of `networks`."""
        self.send(ports.RequestRound(TASK))
        self.chain.state.seed = _find_seed(tuple(each for each in self.networks if each in self.round.seats))
        self.mine(after_s=0)

    def advance(self) -> None:
        """End the phase: at once if it is complete, and otherwise after its deadline."""
        if self._list_awaited():
            self.time_unix_s = max(self.time_unix_s, self.round.deadline_unix_s + 1)
        self.send(ports.Advance(TASK))

    def end_phase_early(self) -> None:
        self.send(ports.AnnounceEarlyEnd(TASK, self.round_number, self.round.phase))
        self.time_unix_s = self.round.earliest_ends_unix_s[self.round.phase]
        self.send(ports.EndPhaseEarly(TASK, self.round_number, self.round.phase))

    def propose(self, nodes: Iterable[str] | None = None, adapters: Mapping[str, str] | None = None) -> None:
        """Seal the digests in `adapters`. The default for node N in round R is `digest("adapter R N")`."""
        for node in self._enter(Phase.TRAINING, nodes):
            adapter = (adapters or {}).get(node, digest(f"adapter {self.round_number} {node}"))
            body = self.networks[node].proposal(
                DOMAIN, self._describe_round(), adapter_digest=adapter, report_digest=self.report_digest
            )
            self.send(call := decode_call("proposal", body))
            self._unsent[Phase.OPENING, node] = ports.RelayOpening(call.opening)

    def open(self, nodes: Iterable[str] | None = None) -> None:
        """Open the seals of `propose`."""
        self._disclose(Phase.OPENING, nodes)

    def commit(self, nodes: Iterable[str] | None = None, scores: settlement.Reveals | None = None) -> None:
        """Commit to votes. A voter's `scores` follow the proposers' addresses; by default all are good."""
        for node in self._enter(Phase.COMMITTING, nodes):
            given = {"scores_micronats": tuple(scores[node])} if node in (scores or {}) else {}
            network, state = self.networks[node], self._describe_round()
            self.send(decode_call("commit", network.commit(DOMAIN, state, **given)))
            self._unsent[Phase.REVEALING, node] = ports.RelayReveal(network.reveal_message(state, **given))

    def reveal(self, nodes: Iterable[str] | None = None) -> None:
        """Reveal the votes of `commit`."""
        self._disclose(Phase.REVEALING, nodes)

    def attest(
        self, nodes: Iterable[str] | None = None, aggregate: str | None = None, is_better: bool = True
    ) -> None:
        """Attest an aggregate, by default `digest("aggregate R")`. The median score of four is ±0.7 / R²."""
        number = self.round_number
        aggregate = aggregate or digest(f"aggregate {number}")
        for node in self._enter(Phase.ATTESTING, nodes):
            score = (640_000 + 40_000 * self.round.voters.index(node)) // number**2
            body = self.networks[node].attestation(
                DOMAIN, self._describe_round(), aggregate, score if is_better else -score
            )
            self.send(decode_call("attestation", body))

    def play_until(self, phase: Phase, scores: settlement.Reveals | None = None) -> None:
        """Submit the messages that are missing, until the open round has just entered `phase`.

        Args:
            phase: For Aborted, nothing more is submitted. For Rejected, the aggregate scores below 0.
            scores: As for `commit`. If given, a voter without scores commits but does not reveal.
        """
        steps = {
            Phase.TRAINING: self.propose,
            Phase.OPENING: self.open,
            Phase.COMMITTING: lambda: self.commit(scores=scores),
            Phase.REVEALING: lambda: self.reveal(scores),
            Phase.ATTESTING: lambda: self.attest(is_better=phase is not Phase.REJECTED),
        }
        while self.round.phase is not phase:
            if self.round.phase in steps and phase is not Phase.ABORTED:
                steps[self.round.phase]()
            self.advance()

    def play_round(self, scores: settlement.Reveals | None = None, outcome: Phase = Phase.FINAL) -> None:
        """Request a round and play it to its end."""
        self.request()
        self.play_until(outcome, scores)

    def _enter(self, phase: Phase, nodes: Iterable[str] | None) -> Iterable[str]:
        """Make sure that the phase has begun, and return `nodes`, or else those that it awaits."""
        if self.round.phase is not phase:
            self.advance()
        assert self.round.phase is phase, f"the round is in phase {self.round.phase.label}"
        return self._list_awaited() if nodes is None else nodes

    def _disclose(self, phase: Phase, nodes: Iterable[str] | None) -> None:
        for node in self._enter(phase, nodes):
            self.send(self._unsent.pop((phase, node)))

    def _list_awaited(self) -> Collection[str]:
        expected, received = self.round.expected_and_received()
        return settlement.sort_addresses(each for each in expected if each not in received)

    def _describe_round(self) -> dict[str, Any]:
        """Return the fields of the hub's response for the round that a `Network` reads."""
        state = self.round
        return {
            "task": TASK,
            "round": self.round_number,
            "context": state.context,
            "parent_digest": state.parent_digest,
            "proposals": state.opened,
        }

    def _sign(self, kind: Any, domain: Any, node: str, **fields: object) -> tuple[Any, str]:
        """Return a message with the node's next nonce, and its signature."""
        nonce = self.chain.state.nonces[domain, node]
        message = kind(node=node, nonce=nonce, expiry_unix_s=_NEVER_UNIX_S, **fields)
        return message, message.sign(domain, self.networks[node].key)


@cache
def _find_seed(order: Sequence[str]) -> str:
    """Return a seed that shuffles the seats into this order. The search takes n! draws."""
    seeds = (digest(f"seed {number}") for number in count())
    return next(seed for seed in seeds if settlement.draw(seed, order, len(order), 0)[0] == order)
