"""The outer rounds of a simulation, built from the nodes' scoring and the contracts' reference rules."""

import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import fmean

from contracts.digests import sha256_digest
from contracts.protocol import settlement
from contracts.protocol.improvement import compute_improvement
from contracts.protocol.phase import Phase
from contracts.protocol.terms import Terms
from contracts.protocol.views import ProposalView
from contracts.task import TaskSpec
from contracts.task.parent import Parent, extract_adapter, read_parent
from contracts.task.recipe import list_proposals
from tier_global.rounds import scoring
from tier_global.rounds.files import RoundFiles
from tier_local.errors import InvalidInputError
from tier_local.files import mmap_copy
from tier_local.runners.in_process import InProcessNetwork


@dataclass(frozen=True)
class SimulatedRound:
    """The result of one round.

    Attributes:
        number: The round, from 1.
        phase: Final or rejected.
        model: The next round's parent; the same as before unless the round is final.
        standings: The result of the vote on each proposal, by network.
        losses_before_nats: Each voter's validation loss of the parent, by network.
        losses_after_nats: The same for `model`.
        improvement_micronats: The median attested improvement; 0 unless the round is final.
    """

    number: int
    phase: Phase
    model: Parent
    standings: Mapping[str, settlement.Standing]
    losses_before_nats: Mapping[str, float]
    losses_after_nats: Mapping[str, float]
    improvement_micronats: int

    @property
    def accepted(self) -> list[str]:
        """The networks whose proposals were accepted."""
        return [name for name, each in self.standings.items() if each is settlement.Standing.ACCEPTED]

    def __str__(self) -> str:
        before, after = fmean(self.losses_before_nats.values()), fmean(self.losses_after_nats.values())
        return (
            f"round {self.number}: {self.phase.name.lower()}, {len(self.accepted)} of {len(self.standings)} "
            f"proposals accepted, validation loss {before:.3f} -> {after:.3f} nats"
        )


def simulate_rounds(
    spec: TaskSpec, terms: Terms, parent: Parent, networks: Mapping[str, InProcessNetwork]
) -> Iterator[SimulatedRound]:
    """Simulate a task's rounds (train, vote, aggregate) in this process, and yield each round's result.

    All networks are honest. Ends after the last round, or when the task's early stopping rule applies.

    Args:
        spec: The task. Its seed also draws the proposers and voters.
        terms: The numbers of rounds, proposers and voters, and the tolerance.
        parent: The initial adapter.
        networks: The networks by name.

    Raises:
        InnerRoundError: A site failed, or a network has too few held-out records to vote.
    """
    improvements: list[int] = []
    for number in range(1, terms.rounds + 1):
        result = simulate_round(spec, terms, number, parent, networks)
        yield result
        parent = result.model
        improvements.append(result.improvement_micronats)
        if spec.early_stopping is not None and spec.early_stopping.should_stop(improvements):
            return


def simulate_round(
    spec: TaskSpec, terms: Terms, number: int, parent: Parent, networks: Mapping[str, InProcessNetwork]
) -> SimulatedRound:
    """Simulate the round with this number, from 1. The other arguments are those of `simulate_rounds`."""
    with tempfile.TemporaryDirectory() as folder:
        return _Round(spec, terms, number, parent, networks, RoundFiles(Path(folder), _NoHub())).play()


def draw_networks(
    spec: TaskSpec, terms: Terms, round_number: int, networks: Iterable[str]
) -> tuple[list[str], list[str]]:
    """Draw a simulated round's proposers and voters from the task's seed, and return their sorted names."""
    names = _assign_addresses(networks)
    seed = sha256_digest(f"{spec.training.seed} {round_number}".encode())
    proposers, voters = settlement.draw(seed, names, {}, terms.proposers, terms.voters)
    return sorted(names[node] for node in proposers), sorted(names[node] for node in voters)


def _assign_addresses(networks: Iterable[str]) -> dict[str, str]:
    """Return the names by ascending node address, by which the protocol identifies and orders networks."""
    return {f"0x{number:040x}": name for number, name in enumerate(sorted(networks), 1)}


@dataclass
class _Round:
    spec: TaskSpec
    terms: Terms
    number: int
    parent: Parent
    networks: Mapping[str, InProcessNetwork]
    files: RoundFiles
    _losses_nats: dict[str, dict[str, float]] = field(default_factory=dict)
    """By voter and adapter digest."""

    def __post_init__(self) -> None:
        self._names = _assign_addresses(self.networks)
        self.files.write_bytes(bytes(self.parent.data))

    def play(self) -> SimulatedRound:
        drawn = draw_networks(self.spec, self.terms, self.number, self.networks)
        proposers, voters = ([node for node, name in self._names.items() if name in each] for each in drawn)
        entries = [self._propose(node) for node in proposers]
        reveals = {node: self._vote(node, entries) for node in voters}
        tallies = settlement.tally(proposers, voters, reveals, self.terms.tolerance_micronats)
        phase = settlement.phase_after_tally(tallies, len(proposers))
        model, improvement = self.parent, 0
        if phase is Phase.ATTESTING:
            accepted = [
                ProposalView(entry.node, entry.digest, tally.standing, tally.effect_micronats)
                for entry, tally in zip(entries, tallies, strict=True)
                if tally.accepted
            ]
            digest = scoring.write_next_parent(self.files, self.spec, self.parent.digest, accepted)
            aggregate = read_parent(self.spec, digest, mmap_copy(self.files.path(digest)))
            candidate = scoring.describe_next_parent(self.spec, self.parent.digest, accepted, digest)
            attestations = [(digest, self._attest(node, candidate, digest)) for node in voters]
            phase, _ = settlement.decide_outcome(attestations, len(voters))
            improvement = compute_improvement(self.number, attestations, len(voters)).improvement_micronats
            if phase is Phase.FINAL:
                model = aggregate
        before, after = (
            {self._names[node]: self._losses_nats[node][each.digest] for node in voters}
            for each in (self.parent, model)
        )
        standings = {self._names[each.node]: each.standing for each in tallies}
        return SimulatedRound(self.number, phase, model, standings, before, after, improvement)

    def _propose(self, node: str) -> scoring.ProposalEntry:
        trained = self.networks[self._names[node]].train(self.parent, self.number)
        digest = self.files.write_proposal(self.spec, self.parent, trained)
        return scoring.load_proposal_entry(self.files, self.spec, self.parent, node, digest)

    def _vote(self, node: str, entries: Sequence[scoring.ProposalEntry]) -> tuple[int, ...]:
        evaluate = partial(self._evaluate, node)
        vote = scoring.score_proposals(self.parent, entries, node, evaluate)
        return vote.scores_micronats

    def _attest(self, node: str, candidate: scoring.Candidate, digest: str) -> int:
        losses_nats = self._losses_nats[node]
        if candidate.digest not in losses_nats:
            self._evaluate(node, [candidate])
        losses_nats[digest] = losses_nats[candidate.digest]
        return scoring.improvement_micronats(losses_nats[self.parent.digest], losses_nats[digest])

    def _evaluate(self, node: str, candidates: Sequence[scoring.Candidate]) -> scoring.LossByDigest:
        adapters = {
            each.digest: each.recipe or extract_adapter(self.spec, mmap_copy(self.files.path(each.digest)))
            for each in candidates
            if each.digest != self.parent.digest
        }
        digests = list_proposals(each.recipe for each in candidates if each.recipe)
        proposals = {digest: mmap_copy(self.files.path(digest)) for digest in digests}
        known = self._losses_nats.setdefault(node, {})
        for name, loss_nats in (
            self.networks[self._names[node]].evaluate(self.parent, adapters, proposals).items()
        ):
            if loss_nats is None:
                raise InvalidInputError(
                    f"{self._names[node]} cannot vote: too few of its held-out records fit data.max_tokens"
                )
            known[self.parent.digest if name == scoring.PARENT else name] = loss_nats
        return known


class _NoHub:
    """An empty artifact store. All networks share one folder, so nothing is transferred."""

    def download(self, digest: str, file: Path, max_bytes: int) -> None:
        raise FileNotFoundError(file)

    def upload(self, digest: str, file: Path) -> int:
        return 0
