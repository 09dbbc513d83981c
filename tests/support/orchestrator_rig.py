"""A small task, and networks that sign round messages without training."""

from dataclasses import dataclass
from functools import cache, cached_property
from typing import Any

import numpy as np
from eth_utils.crypto import keccak

from contracts.adapter.manifest import FloatArray, Manifest
from contracts.digests import sha256_digest
from contracts.protocol.abi import CONTRACT_VERSION
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import GovernanceAction, GovernanceActionFile, GovernanceCall
from contracts.protocol.messages import (
    ZERO_ADDRESS,
    Approval,
    Attestation,
    Commit,
    Domain,
    Opening,
    Proposal,
    Reveal,
    Revocation,
    Rotation,
)
from contracts.protocol.signatures import derive_address
from contracts.protocol.terms import Terms
from contracts.task import TaskSpec
from orchestrator.web.access.principal import Principal
from tests.support import task_specs

SignedMessage = Approval | Revocation | Rotation | Proposal | Commit | Attestation
ADMIN = Principal("admin", "admin", 1 << 40)
"""A principal without a stored credential, for tests that call a service directly."""
TOKEN = 10**18
POOL = 300 * TOKEN
COLLATERAL = 1000 * TOKEN
TERMS = {
    "rounds": 2,
    "proposers": 3,
    "voters": 4,
    "min_seats": 4,
    "tolerance_micronats": 250_000,
    "early_stopping_rounds": 0,
    "min_improvement_micronats": 5_000,
    "training_s": 120,
    "committing_s": 120,
    "revealing_s": 60,
    "attesting_s": 120,
    "appeal_s": 300,
    "notice_s": 300,
    "enrolment_s": 0,
    "not_before_unix_s": 0,
    "gate": ZERO_ADDRESS,
}
FIRST_BLOCK_UNIX_S = 1_800_000_000
DEPLOYMENT = Deployment(
    contract_version=CONTRACT_VERSION,
    chain_id=31337,
    council="0x" + "17" * 20,
    registry="0x" + "13" * 20,
    tasks="0x" + "12" * 20,
    rounds="0x" + "11" * 20,
    lens="0x" + "14" * 20,
    anchors="0x" + "16" * 20,
    settlement="0x" + "18" * 20,
    randomness="0x" + "19" * 20,
    treasury="0x" + "15" * 20,
    block=1,
)
COUNCIL_KEYS = tuple(bytes(keccak(text=f"member {number}")) for number in range(3))
THRESHOLD = 2


def signed_action(
    call: GovernanceCall, salt: int = 0, now_unix_s: int = FIRST_BLOCK_UNIX_S
) -> GovernanceActionFile:
    """Return a signed governance action that the in-memory chain accepts."""
    expiry_unix_s = now_unix_s + 7 * 24 * 3600
    action = GovernanceAction.draft(call, DEPLOYMENT, expiry_unix_s=expiry_unix_s, salt=f"0x{salt:064x}")
    return GovernanceActionFile(action=action).signed(COUNCIL_KEYS[0]).signed(COUNCIL_KEYS[1])


def tensors(value: float) -> dict[str, FloatArray]:
    """An adapter with one value everywhere."""
    return {
        "block.0.lora_A": np.full((2, 3), value, dtype=np.float32),
        "block.0.lora_B": np.full((3, 2), value, dtype=np.float32),
    }


MANIFEST = Manifest.from_tensors(tensors(0.0))
INITIAL_ADAPTER = MANIFEST.encode(tensors(0.0))
REPORT = b'{"kind": "train"}'


def adapter(value: float) -> bytes:
    """The canonical file of ``tensors(value)``."""
    return MANIFEST.encode(tensors(value))


@cache
def task_spec(name: str = "small-task") -> TaskSpec:
    """A valid spec over the small manifest."""
    return task_specs.task_spec(
        MANIFEST, name=name, purpose="Tests the hub.", initial_adapter_digest=sha256_digest(INITIAL_ADAPTER)
    )


def build_terms(spec: TaskSpec, **changes: Any) -> dict[str, Any]:
    """Return a spec's on-chain terms in the API's format."""
    return {
        **TERMS,
        "spec_digest": spec.digest,
        "initial_adapter_digest": spec.initial_adapter_digest,
        **changes,
    }


def task_terms(**changes: Any) -> Terms:
    """The terms of the small task."""
    return Terms.parse(build_terms(task_spec()) | changes)


@dataclass(frozen=True)
class Network:
    """A node's key, and what it signs."""

    name: str
    value: float = 0.0
    """The base value of its adapters, to which each round adds an offset."""

    @cached_property
    def key(self) -> bytes:
        """Its private key."""
        return bytes(keccak(text=f"network {self.name}"))

    @cached_property
    def address(self) -> str:
        """Its account."""
        return derive_address(self.key)

    def adapter(self, round_number: int) -> bytes:
        """Return its adapter for a round; each round's is different."""
        return adapter(self.value_in(round_number))

    def value_in(self, round_number: int) -> float:
        """Return the value that fills its adapter in a round."""
        return self.value + 10.0 * round_number

    def approval(
        self,
        deployment: Deployment,
        task: int,
        terms_digest: str,
        expiry_unix_s: int,
        nonce: int = 0,
        policy_digest: str | None = None,
    ) -> dict[str, Any]:
        """A signed approval, as the API takes it."""
        message = Approval(
            node=self.address,
            task=task,
            terms_digest=terms_digest,
            policy_digest=policy_digest or sha256_digest(b"policy"),
            nonce=nonce,
            expiry_unix_s=expiry_unix_s,
        )
        return self.signed(message, deployment.tasks_domain)

    def opening(self, state: dict[str, Any], **changes: Any) -> Opening:
        """Return the opening of its seal in a round."""
        fields = {
            **self._header(state),
            "adapter_digest": sha256_digest(self.adapter(state["round"])),
            "report_digest": sha256_digest(REPORT),
        }
        return Opening(**(fields | changes))

    def proposal(self, domain: Domain, state: dict[str, Any], **changes: Any) -> dict[str, Any]:
        """A signed seal with its digests, as the API takes it."""
        parent_digest = changes.pop("parent_digest", state["parent_digest"])
        opening = self.opening(state, **changes)
        digests = opening.model_dump(include={"adapter_digest", "report_digest"})
        return self.signed(opening.proposal(parent_digest), domain) | digests

    def reveal_message(self, state: dict[str, Any], **changes: Any) -> Reveal:
        """Return a reveal that scores every proposal 100,000 micronats."""
        fields = {
            **self._header(state),
            "scores_micronats": (100_000,) * len(state["proposals"]),
            "salt": sha256_digest(self.key),
        }
        return Reveal(**(fields | changes))

    def commit(self, domain: Domain, state: dict[str, Any], **changes: Any) -> dict[str, Any]:
        """A signed commitment to those scores."""
        return self.signed(self.reveal_message(state, **changes).commit(), domain)

    def reveal(self, state: dict[str, Any], **changes: Any) -> dict[str, Any]:
        """Those scores, revealed."""
        return {"message": self.reveal_message(state, **changes).model_dump(mode="json")}

    def attestation(
        self, domain: Domain, state: dict[str, Any], digest: str, score_micronats: int = 50_000
    ) -> dict[str, Any]:
        """A signed attestation of an aggregate, by default a little better than the parent."""
        message = Attestation(**self._header(state), aggregate_digest=digest, score_micronats=score_micronats)
        return self.signed(message, domain)

    def _header(self, state: dict[str, Any]) -> dict[str, Any]:
        return {
            "node": self.address,
            "task": state["task"],
            "round": state["round"],
            "context": state["context"],
        }

    def signed(self, message: SignedMessage, domain: Domain) -> dict[str, Any]:
        """A message of this network, as the API takes it."""
        return {"message": message.model_dump(mode="json"), "signature": message.sign(domain, self.key)}


NETWORKS = tuple(
    Network(name, value)
    for name, value in (("aurora", 1.0), ("borealis", 2.0), ("cascade", 3.0), ("delta", 4.0))
)
BY_ADDRESS = {network.address: network for network in NETWORKS}
