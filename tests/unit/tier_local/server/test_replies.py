"""Tests for how the network's server fetches, validates, stores and aggregates site replies."""

import io
import tempfile
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from collegium.common.cli.exit_codes import ExitCode
from contracts.adapter.manifest import Manifest, Tensors
from contracts.aggregation import Contribution, aggregate
from contracts.aggregation.spec import Mean
from contracts.aggregation.weighted_mean import weighted_mean
from contracts.digests import ZERO_DIGEST
from contracts.job import Job, JobKind
from tests.support.local_policies import MANIFEST, make_spec, make_tensors
from tests.support.lora_adapters import lora_adapter
from tests.support.task_specs import task_spec
from tests.support.transport_double import TransportDouble
from tier_local.aggregation.fedavg import federated_average
from tier_local.common.errors import InvalidInputError
from tier_local.common.network import Roster
from tier_local.learning.training.scoring import StratumSums
from tier_local.messages import (
    AcceptanceReply,
    Failure,
    FileReference,
    JobHeader,
    LossSums,
    Precheck,
    Reply,
    UpdateReply,
    VoteReply,
)
from tier_local.server.participants import OutgoingRequest
from tier_local.server.replies import ReplyReader, StoredAdapter

SPEC = make_spec()
SUMS = LossSums.from_stratum_sums(StratumSums.zeros(len(SPEC.data.labels)))


def make_job(kind: JobKind) -> Job:
    candidates = {"step-0": ZERO_DIGEST} if kind == "evaluate" else {}
    return Job(kind=kind, spec=SPEC, parent_digest=ZERO_DIGEST, candidates=candidates)


def fetched(reply: Reply, transport: TransportDouble, folder: Path, kind: JobKind = "train") -> Any:
    job, read = make_job(kind), ReplyReader.read_update if kind == "train" else ReplyReader.read_vote
    header = JobHeader.from_job(job, Roster(sites=("one",), min_sites=1, reply_deadline_unix_s=1e11))
    return OutgoingRequest(Precheck(job=header), read, ["one"]).receive(
        ReplyReader(job, transport, folder), reply
    )


def publish(transport: TransportDouble, data: bytes) -> FileReference:
    return transport.publish(io.BytesIO(data))


def stored(tensors: Tensors, folder: Path, manifest: Manifest = MANIFEST) -> StoredAdapter:
    file = tempfile.TemporaryFile(dir=folder)  # noqa: SIM115 # the adapter's
    file.write(manifest.encode(tensors))
    file.flush()
    return StoredAdapter(file, manifest)


def failure_message(failure: Failure) -> str:
    assert failure.exit_code is ExitCode.FAILED
    return failure.message


def test_a_fetched_adapter_has_the_bytes_that_the_site_sent(tmp_path: Path) -> None:
    transport, tensors = TransportDouble(), make_tensors(1)
    metrics, adapter = fetched(
        UpdateReply(adapter=publish(transport, MANIFEST.encode(tensors)), records=7), transport, tmp_path
    )
    assert MANIFEST.encode(adapter) == MANIFEST.encode(tensors)
    assert (metrics.records, len(adapter)) == (7, len(tensors))
    # A killed server leaves no file behind.
    assert list(tmp_path.iterdir()) == []


def test_the_mean_of_stored_adapters_is_that_of_those_in_memory(tmp_path: Path) -> None:
    adapters = [make_tensors(seed) for seed in range(3)]
    into = io.BytesIO()
    files = [stored(tensors, tmp_path) for tensors in adapters]
    into.writelines(federated_average(files, [1, 1, 1], SPEC, make_tensors(4)))
    assert into.getvalue() == MANIFEST.encode(weighted_mean(adapters, [1] * len(adapters), len(adapters)))


def test_sites_are_aggregated_in_the_space_set_by_the_task(tmp_path: Path) -> None:
    initial_adapter, *adapters = (lora_adapter(seed) for seed in range(4))
    manifest = Manifest.from_tensors(initial_adapter)
    spec = task_spec(manifest, aggregation={"rule": "krum", "byzantine": 1, "space": "updates"})
    into = io.BytesIO()
    files = [stored(tensors, tmp_path, manifest) for tensors in adapters]
    into.writelines(federated_average(files, [1, 1, 1], spec, initial_adapter))
    contributions = [Contribution(f"0x{n}", f"digest {n}", each) for n, each in enumerate(adapters)]
    expected = aggregate(Mean(rule="mean", space="updates"), contributions, parent=initial_adapter)
    assert into.getvalue() == manifest.encode(expected)


def corrupt(data: bytes, which: str) -> bytes:
    values = len(MANIFEST.file_header())
    return {
        "shorter": data[:-1],
        "longer": data + b"\0",
        "empty": b"",
        "another head": data.replace(b"layer.a", b"layer.c"),
        "not finite": data[:values] + np.array([np.nan], "<f4").tobytes() + data[values + 4 :],
    }[which]


@pytest.mark.parametrize(
    ("which", "expected"),
    [
        ("shorter", "download failed"),
        ("longer", "download failed"),
        ("empty", "download failed"),
        ("another head", "missing"),
        ("not finite", "NaN"),
    ],
)
def test_adapter_that_violates_the_manifest_is_a_failure(which: str, expected: str, tmp_path: Path) -> None:
    transport = TransportDouble()
    reply = UpdateReply(adapter=publish(transport, corrupt(MANIFEST.encode(make_tensors(1)), which)))
    assert expected in failure_message(fetched(reply, transport, tmp_path))


def test_a_site_that_stops_sending_has_failed(tmp_path: Path) -> None:
    gone = UpdateReply(adapter=FileReference(owner_cell="one", reference="gone"))
    assert "download failed" in failure_message(fetched(gone, TransportDouble(), tmp_path))


@pytest.mark.parametrize(
    ("kind", "reply"),
    [
        ("train", VoteReply(sums={"parent": SUMS})),
        ("evaluate", AcceptanceReply()),
        ("evaluate", VoteReply(sums={"parent": SUMS})),
        ("evaluate", VoteReply(sums={"parent": SUMS, "step-0": SUMS, "step-1": SUMS})),
        (
            "evaluate",
            VoteReply(sums={"parent": SUMS, "step-0": LossSums.from_stratum_sums(StratumSums.zeros(1))}),
        ),
    ],
)
def test_reply_to_another_request_is_a_failure(kind: JobKind, reply: Reply, tmp_path: Path) -> None:
    assert failure_message(fetched(reply, TransportDouble(), tmp_path, kind))


def test_sums_for_all_adapters_are_a_valid_reply(tmp_path: Path) -> None:
    reply = VoteReply(sums={"parent": SUMS, "step-0": SUMS})
    assert fetched(reply, TransportDouble(), tmp_path, "evaluate").keys() == reply.sums.keys()


def test_failure_reply_is_passed_through(tmp_path: Path) -> None:
    failure = Failure.from_error(InvalidInputError("line 3"))
    assert fetched(failure, TransportDouble(), tmp_path) == failure
