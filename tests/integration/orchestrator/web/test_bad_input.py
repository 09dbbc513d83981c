"""Bad proposals and messages, one test each: refused with a clear error, and nothing changes."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import safetensors.numpy

from contracts.digests import ZERO_DIGEST, sha256_digest
from contracts.protocol.messages import BROKEN_SCORE
from tests.support.databases import Databases, all_rows
from tests.support.orchestrator_double_rig import ARTIFACT_LIMIT_BYTES, DEPLOYMENT, DOMAIN, Rig
from tests.support.orchestrator_rig import BY_ADDRESS, NETWORKS, Network, adapter, task_terms, tensors

PROPOSALS = "/v1/tasks/1/rounds/1/proposals"
COMMITS = "/v1/tasks/1/rounds/1/commits"
REVEALS = "/v1/tasks/1/rounds/1/reveals"
ATTESTATIONS = "/v1/tasks/1/rounds/1/attestations"
HEADER_OF_A_PICKLE = b"\x80\x04\x95"


@dataclass
class PhaseRig:
    """A rig whose first round is held in one phase, for sending it invalid messages."""

    rig: Rig
    state: dict[str, Any]
    sender: Network
    """A node that has not sent its message yet."""

    def refused(self, path: str, body: dict[str, Any], status: int, code: str) -> str:
        """Post a message, assert that it is refused and changes nothing, and return the error text."""
        before = self.everything()
        response = self.rig.coordinator.post(path, json=body)
        assert (response.status_code, response.json()["code"]) == (status, code), response.text
        assert response.headers["content-type"] == "application/problem+json"
        assert self.everything() == before
        return str(response.json()["detail"])

    def everything(self) -> dict[str, list[tuple[Any, ...]]]:
        """Return all database rows except the audit log."""
        rows = all_rows(self.rig.database_url)
        return {name: of_table for name, of_table in rows.items() if not name.startswith("audit")}

    def proposal(self, data: bytes | None = None, **changes: Any) -> dict[str, Any]:
        """Return the sender's proposal with different bytes or fields."""
        if data is not None:
            changes["adapter_digest"] = self.rig.put(data)
        return self.sender.proposal(DOMAIN, self.state, **changes)


def stage(folder: Path, databases: Databases, phase: str) -> PhaseRig:
    rig = Rig(folder, databases.new(folder))
    rig.start_task()
    if phase != "training":
        rig.propose_all()
    if phase in ("revealing", "attesting"):
        rig.commit_all()
    if phase == "attesting":
        rig.reveal_all()
    state = rig.round_in(phase)
    sender = BY_ADDRESS[state["proposers"][0]]
    rig.put(sender.adapter(1))
    return PhaseRig(rig, state, sender)


@pytest.fixture(scope="module")
def training(tmp_path_factory: pytest.TempPathFactory, module_databases: Databases) -> Iterator[PhaseRig]:
    staged = stage(tmp_path_factory.mktemp("training"), module_databases, "training")
    yield staged
    staged.rig.close()


@pytest.fixture(scope="module")
def revealing(tmp_path_factory: pytest.TempPathFactory, module_databases: Databases) -> Iterator[PhaseRig]:
    staged = stage(tmp_path_factory.mktemp("revealing"), module_databases, "revealing")
    yield staged
    staged.rig.close()


# --- the adapter


def test_not_safetensors(training: PhaseRig) -> None:
    body = training.proposal(HEADER_OF_A_PICKLE + b"anything")
    training.refused(PROPOSALS, body, 422, "not_safetensors")


def test_missing_tensor(training: PhaseRig) -> None:
    partial = {"block.0.lora_A": tensors(1.0)["block.0.lora_A"]}
    body = training.proposal(safetensors.numpy.save(partial))
    assert "block.0.lora_B" in training.refused(PROPOSALS, body, 422, "tensor_missing")


def test_extra_tensor(training: PhaseRig) -> None:
    more = tensors(1.0) | {"block.9.lora_A": np.zeros((1, 1), dtype=np.float32)}
    body = training.proposal(safetensors.numpy.save(more))
    assert "block.9.lora_A" in training.refused(PROPOSALS, body, 422, "tensor_unexpected")


def test_wrong_shape(training: PhaseRig) -> None:
    wrong = tensors(1.0) | {"block.0.lora_A": np.zeros((3, 2), dtype=np.float32)}
    training.refused(PROPOSALS, training.proposal(safetensors.numpy.save(wrong)), 422, "wrong_shape")


def test_wrong_dtype(training: PhaseRig) -> None:
    wrong = tensors(1.0) | {"block.0.lora_A": np.zeros((2, 3), dtype=np.float16)}
    training.refused(PROPOSALS, training.proposal(safetensors.numpy.save(wrong)), 422, "wrong_dtype")


@pytest.mark.parametrize("value", [np.nan, np.inf, -np.inf])
def test_not_finite(training: PhaseRig, value: float) -> None:
    wrong = tensors(1.0)
    wrong["block.0.lora_B"][1, 1] = value
    training.refused(PROPOSALS, training.proposal(safetensors.numpy.save(wrong)), 422, "not_finite")


def test_not_canonical(training: PhaseRig) -> None:
    other_action = safetensors.numpy.save(tensors(1.0), metadata={"note": "the same numbers, another file"})
    training.refused(PROPOSALS, training.proposal(other_action), 422, "not_canonical")


def test_much_larger_than_the_manifest(training: PhaseRig) -> None:
    body = training.proposal(adapter_digest=training.rig.put(b"\0" * ARTIFACT_LIMIT_BYTES))
    training.refused(PROPOSALS, body, 422, "not_safetensors")


def test_digest_that_does_not_match(training: PhaseRig) -> None:
    before = training.everything()
    digest = sha256_digest(b"something else")
    response = training.rig.coordinator.put(f"/v1/artifacts/{digest}", content=adapter(1.0))
    assert (response.status_code, response.json()["code"]) == (422, "digest_mismatch")
    assert training.rig.coordinator.get(f"/v1/artifacts/{digest}").status_code == 404
    assert training.everything() == before


def test_adapter_that_nobody_stored(training: PhaseRig) -> None:
    body = training.proposal(adapter_digest=sha256_digest(b"nowhere"))
    training.refused(PROPOSALS, body, 422, "artifact_missing")


def test_report_that_nobody_stored(training: PhaseRig) -> None:
    body = training.proposal(report_digest=sha256_digest(b"nowhere"))
    assert "report" in training.refused(PROPOSALS, body, 422, "artifact_missing")


def test_adapter_that_repeats_its_parent(training: PhaseRig) -> None:
    body = training.proposal(adapter_digest=training.state["parent_digest"])
    training.refused(PROPOSALS, body, 422, "repeats_parent")


def test_digests_that_are_not_the_sealed_ones(training: PhaseRig) -> None:
    for name in ("adapter_digest", "report_digest"):
        training.refused(
            PROPOSALS, training.proposal() | {name: training.rig.put(adapter(77.0))}, 422, "wrong_seal"
        )
        training.refused(PROPOSALS, training.proposal(**{name: ZERO_DIGEST}), 422, "unprocessable")


# --- the message


def test_wrong_parent(training: PhaseRig) -> None:
    body = training.proposal(parent_digest=sha256_digest(b"last year's adapter"))
    training.refused(PROPOSALS, body, 422, "wrong_seal")


def test_bad_signature(training: PhaseRig) -> None:
    body = training.proposal()
    forged = next(network for network in NETWORKS if network != training.sender)
    body["signature"] = forged.proposal(DOMAIN, training.state, node=training.sender.address)["signature"]
    training.refused(PROPOSALS, body, 422, "bad_signature")


def test_signature_of_other_fields(training: PhaseRig) -> None:
    body = training.proposal(adapter(77.0)) | {"signature": training.proposal()["signature"]}
    training.refused(PROPOSALS, body, 422, "bad_signature")


def test_signature_in_another_domain(training: PhaseRig) -> None:
    elsewhere = type(DOMAIN)(chain_id=1, verifying_contract=DOMAIN.verifying_contract)
    body = training.sender.proposal(elsewhere, training.state)
    training.refused(PROPOSALS, body, 422, "bad_signature")


def test_malformed_signature(training: PhaseRig) -> None:
    body = training.proposal() | {"signature": "0x" + "ff" * 65}
    training.refused(PROPOSALS, body, 422, "bad_signature")
    body = training.proposal() | {"signature": "0x1234"}
    training.refused(PROPOSALS, body, 422, "invalid_request")


def test_wrong_round(training: PhaseRig) -> None:
    training.refused(PROPOSALS, training.proposal(round=2), 409, "wrong_round")
    training.refused(PROPOSALS, training.proposal(task=2), 409, "wrong_round")


def test_round_that_does_not_exist(training: PhaseRig) -> None:
    body = training.proposal(round=2)
    training.refused("/v1/tasks/1/rounds/2/proposals", body, 404, "not_found")


def test_wrong_context(training: PhaseRig) -> None:
    training.refused(PROPOSALS, training.proposal(context="0x" + "ab" * 16), 409, "wrong_context")


def test_node_that_was_not_drawn(training: PhaseRig) -> None:
    idle = next(network for network in NETWORKS if network.address not in training.state["proposers"])
    training.rig.put(idle.adapter(1))
    training.refused(PROPOSALS, idle.proposal(DOMAIN, training.state), 403, "not_drawn")


def test_node_that_was_never_admitted(training: PhaseRig) -> None:
    unknown_network = Network("unknown", 5.0)
    training.rig.put(unknown_network.adapter(1))
    training.refused(PROPOSALS, unknown_network.proposal(DOMAIN, training.state), 403, "not_drawn")


def test_wrong_phase(training: PhaseRig) -> None:
    state = training.state | {"proposals": [{}] * 3}
    training.refused(COMMITS, training.sender.commit(DOMAIN, state), 409, "wrong_phase")
    training.refused(REVEALS, training.sender.reveal(state), 409, "wrong_phase")
    body = training.sender.attestation(DOMAIN, state, ZERO_DIGEST)
    training.refused(ATTESTATIONS, body, 409, "wrong_phase")


def test_fields_missing_unknown_or_malformed(training: PhaseRig) -> None:
    body = training.proposal()
    without = {key: value for key, value in body["message"].items() if key != "context"}
    assert "context" in training.refused(PROPOSALS, body | {"message": without}, 422, "invalid_request")
    more = body["message"] | {"hint": 1}
    assert "hint" in training.refused(PROPOSALS, body | {"message": more}, 422, "invalid_request")
    shouting = body["message"] | {"seal": body["message"]["seal"].upper()}
    training.refused(PROPOSALS, body | {"message": shouting}, 422, "invalid_request")


def test_after_the_deadline(tmp_path: Path, databases: Databases) -> None:
    late = stage(tmp_path, databases, "training")
    late.rig.chain.mine(seconds=300)
    late.rig.worker.indexer.run_once()
    late.refused(PROPOSALS, late.proposal(), 409, "deadline_passed")
    late.rig.close()


def test_a_second_different_proposal(tmp_path: Path, databases: Databases) -> None:
    twice = stage(tmp_path, databases, "training")
    first = twice.proposal()
    accepted = twice.rig.coordinator.post(PROPOSALS, json=first)
    again = twice.rig.coordinator.post(PROPOSALS, json=first)
    assert accepted.status_code == again.status_code == 202
    assert accepted.json() == again.json()
    twice.refused(PROPOSALS, twice.proposal(adapter(55.0)), 409, "conflict")

    twice.rig.step()
    repeated = twice.rig.coordinator.post(PROPOSALS, json=first)
    assert (repeated.status_code, repeated.json()["status"]) == (202, "mined")
    twice.refused(PROPOSALS, twice.proposal(adapter(55.0)), 409, "conflict")
    twice.rig.close()


# --- reveals


def test_reveal_of_other_scores(revealing: PhaseRig) -> None:
    body = revealing.sender.reveal(revealing.state, scores_micronats=(1, 2, 3))
    revealing.refused(REVEALS, body, 422, "wrong_commitment")


def test_reveal_with_another_salt(revealing: PhaseRig) -> None:
    body = revealing.sender.reveal(revealing.state, salt=ZERO_DIGEST)
    revealing.refused(REVEALS, body, 422, "wrong_commitment")


def test_reveal_of_another_voters_commitment(revealing: PhaseRig) -> None:
    other = BY_ADDRESS[revealing.state["proposers"][1]]
    body = other.reveal(revealing.state, node=revealing.sender.address)
    revealing.refused(REVEALS, body, 422, "wrong_commitment")


def test_reveal_with_a_score_out_of_range(revealing: PhaseRig) -> None:
    body = revealing.sender.reveal(revealing.state)
    body["message"]["scores_micronats"] = [8_000_001, BROKEN_SCORE, 0]
    revealing.refused(REVEALS, body, 422, "invalid_request")


def test_reveal_with_a_score_too_few_for_its_own_commitment(tmp_path: Path, databases: Databases) -> None:
    few = stage(tmp_path, databases, "committing")
    short = few.state | {"proposals": few.state["proposals"][:2]}
    for node in few.state["voters"]:
        few.rig.post(COMMITS, BY_ADDRESS[node].commit(DOMAIN, short))
    few.rig.round_in("revealing")
    few.refused(REVEALS, few.sender.reveal(short), 422, "wrong_score_count")
    few.rig.close()


# --- approvals and governance actions


def test_approval_of_other_terms_expired_or_by_another_key(training: PhaseRig) -> None:
    path, now_unix_s = "/v1/tasks/1/approvals", training.rig.clock.unix_s
    terms_digest = task_terms().digest
    other = training.sender.approval(DEPLOYMENT, 1, sha256_digest(b"other"), now_unix_s + 99, nonce=1)
    training.refused(path, other, 422, "wrong_terms")
    expired = training.sender.approval(DEPLOYMENT, 1, terms_digest, now_unix_s - 1, nonce=1)
    training.refused(path, expired, 422, "expired")
    used = training.sender.approval(DEPLOYMENT, 1, terms_digest, now_unix_s + 99, nonce=0)
    assert re.search(r"nonce 0\b.*next\D*1\b", training.refused(path, used, 409, "wrong_nonce"))
    forged = training.sender.approval(DEPLOYMENT, 1, terms_digest, now_unix_s + 99, nonce=1)
    forged["message"]["node"] = next(n.address for n in NETWORKS if n != training.sender)
    training.refused(path, forged, 422, "bad_signature")
    unknown_network = Network("unknown", 5.0).approval(DEPLOYMENT, 1, terms_digest, now_unix_s + 99)
    training.refused(path, unknown_network, 404, "unknown_node")
    elsewhere = training.sender.approval(DEPLOYMENT, 2, terms_digest, now_unix_s + 99)
    training.refused(path, elsewhere, 409, "wrong_round")
