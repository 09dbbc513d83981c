"""Scripted nodes: they sign real messages about tiny random adapters, and neither train nor evaluate.

Nothing here sends a message. `ChainConsortium` relays them to the contracts, and the fault tests to a hub.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from eth_utils.crypto import keccak

from contracts.adapter.manifest import Manifest, TensorSpec
from contracts.aggregation import Contribution
from contracts.api.rounds import RoundResponse
from contracts.digests import sha256_digest
from contracts.protocol.deployment import Deployment
from contracts.protocol.messages import (
    BROKEN_SCORE,
    UNAVAILABLE_SCORE,
    Approval,
    Attestation,
    Commit,
    Opening,
    Proposal,
    Reveal,
)
from contracts.protocol.phase import Phase
from contracts.protocol.signatures import derive_address
from contracts.protocol.views import RoundView, calldata
from contracts.task import TaskSpec
from contracts.task.parent import next_parent, read_parent
from contracts.task.proposal import decode_proposal, get_proposal_format, weigh_proposals
from tests.support.task_specs import task_spec

NO_EXPIRY_UNIX_S = 1 << 40
POLICY_DIGEST = sha256_digest(b"policy")
HARMFUL_SCORE_MICRONATS = -900_000
MANIFEST = Manifest(
    tensors=(
        TensorSpec(name="layer.a", dtype="F32", shape=(2, 3)),
        TensorSpec(name="layer.b", dtype="F16", shape=(4,)),
    )
)
INITIAL_ADAPTER = MANIFEST.encode(
    {"layer.a": np.zeros((2, 3), np.float32), "layer.b": np.zeros(4, np.float16)}
)
_FUNCTIONS_AND_ROUTES = {
    Approval: ("approve", "approvals"),
    Proposal: ("propose", "proposals"),
    Opening: ("open", "openings"),
    Commit: ("commit", "commits"),
    Reveal: ("reveal", "reveals"),
    Attestation: ("attest", "attestations"),
}

RoundState = RoundView | RoundResponse
"""A round as the chain or a hub reports it."""


def derive_key(name: str) -> str:
    """Return a private key that is deterministic in the name."""
    return "0x" + keccak(text=name).hex()


def build_spec(name: str = "scripted", **changes: object) -> TaskSpec:
    """Return a valid task spec that starts from `INITIAL_ADAPTER`, with some of its fields changed."""
    own = {"purpose": "Tests the protocol.", "initial_adapter_digest": sha256_digest(INITIAL_ADAPTER)}
    return task_spec(MANIFEST, name=name, **own | changes)


def build_adapter(*seed: int) -> bytes:
    """Return a random adapter that is deterministic in the seed."""
    random = np.random.default_rng(seed)
    return MANIFEST.encode(
        {
            "layer.a": random.normal(size=(2, 3)).astype(np.float32),
            "layer.b": random.normal(size=4).astype(np.float16),
        }
    )


def build_report(node: str, task: int, number: int) -> bytes:
    """Return the report that comes with a node's proposal in a round."""
    return f'{{"node": "{node}", "task": {task}, "round": {number}}}'.encode()


@dataclass(frozen=True)
class ArtifactFolder:
    """Files by digest, in the layout that the hub and the verifier read."""

    folder: Path

    def path(self, digest: str) -> Path:
        return self.folder / digest[2:4] / digest[2:]

    def read(self, digest: str) -> bytes:
        return self.path(digest).read_bytes()

    def store(self, data: bytes) -> str:
        """Write a file, unless it is there already, and return its digest."""
        path = self.path(digest := sha256_digest(data))
        if not path.exists() or path.read_bytes() != data:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data)
        return digest


@dataclass(frozen=True)
class Submission:
    """A node's message, in the forms that the contracts and the hub's API take.

    Attributes:
        signature: None for openings and reveals, which their commitments authenticate.
        artifacts: The digests that the hub must store first, by field name.
    """

    message: Approval | Proposal | Opening | Commit | Reveal | Attestation
    signature: str | None = None
    artifacts: Mapping[str, str] = field(default_factory=dict)

    @property
    def calldata(self) -> bytes:
        function, _ = _FUNCTIONS_AND_ROUTES[type(self.message)]
        arguments = (self.message, self.signature) if self.signature else (self.message,)
        return calldata("Tasks" if isinstance(self.message, Approval) else "Rounds", function, *arguments)

    @property
    def api_path(self) -> str:
        _, route = _FUNCTIONS_AND_ROUTES[type(self.message)]
        in_round = "" if isinstance(self.message, Approval) else f"/rounds/{self.message.round}"
        return f"/v1/tasks/{self.message.task}{in_round}/{route}"

    @property
    def api_body(self) -> dict[str, Any]:
        body = {"message": self.message.model_dump(mode="json")}
        if self.signature:
            body["signature"] = self.signature
        # The hub opens a seal for its proposer, so a proposal comes with the digests behind it.
        return body | dict(self.artifacts) if isinstance(self.message, Proposal) else body


@dataclass(frozen=True)
class ScriptedNode:
    """A network's node.

    Attributes:
        account_key: Signs what goes to the registry.
        key: Signs approvals and round messages. A real node keeps it in its key file.
    """

    name: str
    group: int
    account_key: str
    key: str

    @cached_property
    def address(self) -> str:
        return derive_address(self.account_key)

    @cached_property
    def signer(self) -> str:
        return derive_address(self.key)

    def sign_approval(
        self,
        deployment: Deployment,
        task: int,
        terms_digest: str,
        nonce: int = 0,
        policy_digest: str = POLICY_DIGEST,
    ) -> Submission:
        approval = Approval(
            node=self.address,
            task=task,
            terms_digest=terms_digest,
            policy_digest=policy_digest,
            nonce=nonce,
            expiry_unix_s=NO_EXPIRY_UNIX_S,
        )
        return Submission(approval, approval.sign(deployment.tasks_domain, self.key))


def create_nodes(groups: Iterable[int]) -> list[ScriptedNode]:
    """Return a node for each entry of `groups`. Its two keys differ, and are deterministic in its place."""
    return [
        ScriptedNode(f"network-{place}", group, derive_key(f"account {place}"), derive_key(f"signer {place}"))
        for place, group in enumerate(groups, start=1)
    ]


@dataclass(frozen=True)
class RoundScript:
    """How nodes, given by address, depart from an honest round that becomes final.

    Attributes:
        silent_proposers: Propose nothing.
        unopened: Proposers whose seals nobody opens.
        silent_voters: Never commit.
        hiding_voters: Commit and never reveal.
        silent_attesters: Never attest.
        broken: Proposers of an invalid file, which every voter scores as broken.
        harmful: Proposers whose adapter every voter finds harmful.
        unavailable: Proposers whose file no voter gets.
        objecting: Voters that attest that the aggregate is worse than the parent.
        adapters: The file that a proposer submits. Voters score it as they would an honest one.
        attested: The digest that a voter attests instead of the aggregate's.
        ended_early: The phases that the hub ends before their deadline.
    """

    silent_proposers: Collection[str] = ()
    unopened: Collection[str] = ()
    silent_voters: Collection[str] = ()
    hiding_voters: Collection[str] = ()
    silent_attesters: Collection[str] = ()
    broken: Collection[str] = ()
    harmful: Collection[str] = ()
    unavailable: Collection[str] = ()
    objecting: Collection[str] = ()
    adapters: Mapping[str, bytes] = field(default_factory=dict)
    attested: Mapping[str, str] = field(default_factory=dict)
    ended_early: Collection[Phase] = ()


HONEST = RoundScript()


@dataclass(frozen=True)
class ScriptedRound:
    """The messages that a script makes the nodes send in one state of a round.

    Building a message stores the files that it names in `artifacts`.
    """

    deployment: Deployment
    nodes: Mapping[str, ScriptedNode]
    artifacts: ArtifactFolder
    spec: TaskSpec
    task: int
    number: int
    state: RoundState
    script: RoundScript

    @property
    def senders(self) -> list[str]:
        """The nodes that send a message in the current phase, in draw order."""
        state, script = self.state, self.script
        drawn, silent = {
            Phase.TRAINING: (state.proposers, script.silent_proposers),
            Phase.OPENING: (state.proposers, {*script.silent_proposers, *script.unopened}),
            Phase.COMMITTING: (state.voters, script.silent_voters),
            Phase.REVEALING: (state.voters, {*script.silent_voters, *script.hiding_voters}),
            Phase.ATTESTING: (state.voters, script.silent_attesters),
        }.get(state.phase, ((), ()))
        return [node for node in drawn if node not in silent]

    def build_submission(self, node: str) -> Submission:
        """Return a sender's message of the current phase."""
        match self.state.phase:
            case Phase.TRAINING:
                opening = self.build_opening(node)
                digests = opening.model_dump(include={"adapter_digest", "report_digest"})
                return self._sign(opening.proposal(self.state.parent_digest), **digests)
            case Phase.OPENING:
                return Submission(self.build_opening(node))
            case Phase.COMMITTING:
                return self._sign(self.build_reveal(node).commit())
            case Phase.REVEALING:
                return Submission(self.build_reveal(node))
        aggregate_digest = self.artifacts.store(self.compute_aggregate())
        attestation = Attestation(
            **self._header(node),
            aggregate_digest=self.script.attested.get(node, aggregate_digest),
            score_micronats=-50_000 if node in self.script.objecting else 50_000,
        )
        return self._sign(attestation, aggregate_digest=aggregate_digest)

    def build_opening(self, proposer: str) -> Opening:
        if proposer in self.script.adapters:
            adapter = self.script.adapters[proposer]
        elif proposer in self.script.broken:
            adapter = f"no adapter of {proposer}".encode()
        else:
            # In a task that is weighted by size, each network states the first bytes of its address.
            header_bytes = get_proposal_format(self.spec).header_bytes
            size = bytes.fromhex(proposer[2:6]).ljust(header_bytes, b"\0")[:header_bytes]
            adapter = size + build_adapter(int(proposer, 16), self.number)
        return Opening(
            **self._header(proposer),
            adapter_digest=self.artifacts.store(adapter),
            report_digest=self.artifacts.store(build_report(proposer, self.task, self.number)),
        )

    def build_reveal(self, voter: str) -> Reveal:
        bad = dict.fromkeys(self.script.broken, BROKEN_SCORE)
        bad |= dict.fromkeys(self.script.harmful, HARMFUL_SCORE_MICRONATS)
        bad |= dict.fromkeys(self.script.unavailable, UNAVAILABLE_SCORE)
        return Reveal(
            **self._header(voter),
            scores_micronats=tuple(
                bad.get(proposal.node, 20_000 + 2_000 * place + int(voter, 16) % 1_000)
                for place, proposal in enumerate(self.state.proposals)
            ),
            salt=sha256_digest(f"salt of {voter} in {self.task}/{self.number}".encode()),
        )

    def compute_aggregate(self, read: Callable[[str], bytes] | None = None) -> bytes:
        """Return the aggregate of the accepted adapters. `read` fetches files from another store."""
        read, spec, parent_digest = read or self.artifacts.read, self.spec, self.state.parent_digest
        digests = {each.node: each.adapter_digest for each in self.state.proposals if each.accepted}
        files = {digest: read(digest) for digest in digests.values()}
        weights = weigh_proposals(spec, files, lambda digest, size: files[digest][:size])
        parent = read_parent(spec, parent_digest, read(parent_digest))
        contributions = [
            Contribution(node, digest, decode_proposal(spec, parent.adapter, files[digest]), *weights[digest])
            for node, digest in digests.items()
        ]
        return bytes(next_parent(spec, parent, contributions).data)

    def _header(self, node: str) -> dict[str, Any]:
        return {"node": node, "task": self.task, "round": self.number, "context": self.state.context}

    def _sign(self, message: Proposal | Commit | Attestation, **artifacts: str) -> Submission:
        signature = message.sign(self.deployment.rounds_domain, self.nodes[message.node].key)
        return Submission(message, signature, artifacts)
