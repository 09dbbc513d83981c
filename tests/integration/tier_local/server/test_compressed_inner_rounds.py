"""Compressed inner rounds with real training: their bytes, the egress log, failures and withdrawals."""

import shutil
from collections.abc import Callable
from contextlib import closing
from io import BytesIO
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from contracts.adapter.manifest import Tensors
from contracts.digests import sha256_digest
from contracts.job import Job
from contracts.task import TaskSpec
from contracts.task.communication import count_hospital_bytes, get_inner_format
from tests.integration.tier_local.server.test_inner_rounds import record_calls, with_training
from tests.support.local_world import LocalWorld, make_world
from tests.support.replies import decode_success
from tests.support.task_specs import changed
from tests.support.training_site import TrainingSite
from tests.support.transfers import record_transfers
from tier_local.common.network import Network
from tier_local.compression import DeltaEncoder, require_delta_format
from tier_local.learning.training.learner import Learner
from tier_local.messages import Train, decode_request, is_failure
from tier_local.runners import in_process
from tier_local.runners.commands import JobResult, run_job
from tier_local.server import replies
from tier_local.site.cache import SiteCache
from tier_local.site.handlers import handle_request
from tier_local.site.policy.egress import EgressEvent, read_rows, select_events
from tier_local.site.settings import SiteFile
from tier_local.site.simulated import ApprovalOptions, create_simulated_hospital
from tier_local.transfers import fetch_file

pytestmark = pytest.mark.usefixtures("no_memory_limit")
SITES, INNER_ROUNDS = ("hospital-1", "hospital-2"), 3


class Killed(BaseException):
    """Ends the server and its sites."""


@pytest.fixture
def world(tmp_path: Path) -> LocalWorld:
    return make_world(tmp_path)


@pytest.fixture
def spec(world: LocalWorld) -> TaskSpec:
    return changed(with_training(world, inner_rounds=INNER_ROUNDS), compression={"method": "quantized_delta"})


def set_up_network(world: LocalWorld, spec: TaskSpec) -> Network:
    """Return two hospitals with empty logs, which keep their state between jobs."""
    shutil.rmtree(folder := world.folder / "hospitals", ignore_errors=True)
    approval = ApprovalOptions(accepts_initial_adapter=True)
    sites = tuple(
        create_simulated_hospital(folder / name, name, world.hospital(number), spec, {}, approval)
        for number, name in enumerate(SITES, 1)
    )
    return Network(name="aurora", sites=sites, model_cache=world.model_cache, min_sites=1)


def train(world: LocalWorld, spec: TaskSpec, network: Network) -> JobResult:
    """Run round 1 with a server and sites that have just started."""
    job = Job(kind="train", spec=spec, parent_digest=spec.initial_adapter_digest)
    files = {job.parent_digest: world.initial_adapter_file}
    with closing(in_process.InProcessRunner()) as runner:
        return run_job(network, job, files, world.folder / "out", runner)


def list_logged_updates(network: Network) -> list[tuple[int, str]]:
    logs = (
        select_events(read_rows(site.state_folder), EgressEvent)
        for site in network.sites
        if site.state_folder
    )
    payloads = (payload for log in logs for event in log for payload in event.payloads)
    return sorted((each.size_bytes, each.digest) for each in payloads if each.kind == "adapter")


def before_request(
    monkeypatch: pytest.MonkeyPatch, site: str, inner_round: int, act: Callable[[SiteCache], object]
) -> None:
    """Call `act` once, with the sites' cache, before a site gets the request for an inner round."""
    pending = [act]

    def intercept(file: SiteFile, message: Any, transport: Any, cache: SiteCache, on_progress: Any) -> Any:
        request = decode_request(message)
        if (
            pending
            and isinstance(request, Train)
            and (file.site, request.inner_round.number) == (site, inner_round)
        ):
            pending.pop()(cache)
        return handle_request(file, message, transport, cache, on_progress)

    monkeypatch.setattr(in_process, "handle_request", intercept)


def test_only_the_parent_travels_whole_and_the_log_names_what_left(
    world: LocalWorld, spec: TaskSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    received = []

    def fetch_and_record(*arguments: Any) -> memoryview:
        data = fetch_file(*arguments)
        received.append((len(data), sha256_digest(data)))
        return data

    monkeypatch.setattr(replies, "fetch_file", fetch_and_record)
    with record_transfers() as sizes_bytes:
        train(world, spec, network := set_up_network(world, spec))

    delta_bytes = get_inner_format(spec).file_bytes
    per_site = [spec.manifest.file_bytes] + [delta_bytes] * (2 * INNER_ROUNDS - 1)
    assert sorted(sizes_bytes) == sorted(per_site * len(SITES))
    assert list_logged_updates(network) == sorted(received)
    later_round_bytes = sum(sizes_bytes) / len(SITES) - spec.manifest.file_bytes
    assert count_hospital_bytes(spec, proposals=0) == later_round_bytes


def test_result_is_close_to_that_of_exact_inner_rounds(world: LocalWorld, spec: TaskSpec) -> None:
    def flatten(data: Any) -> Any:
        return np.concatenate([each.ravel() for each in spec.manifest.decode(data).values()])

    compressed, exact = (
        flatten(train(world, each, set_up_network(world, each)).adapter)
        for each in (spec, changed(spec, compression={"method": "none"}))
    )
    update = exact - flatten(world.initial_adapter_file.read_bytes())
    assert 0 < np.linalg.norm(compressed - exact) < 0.2 * np.linalg.norm(update)


def test_killed_round_is_replayed_with_the_same_files(
    world: LocalWorld, spec: TaskSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    expected = train(world, spec, network := set_up_network(world, spec)).adapter
    expected_updates, network = list_logged_updates(network), set_up_network(world, spec)

    def kill(_: SiteCache) -> None:
        raise Killed

    before_request(monkeypatch, SITES[1], INNER_ROUNDS, kill)
    with pytest.raises(Killed):
        train(world, spec, network)
    trainings = record_calls(monkeypatch, Learner, "train")
    assert train(world, spec, network).adapter == expected
    assert len(trainings) == 1
    assert sorted(set(list_logged_updates(network))) == expected_updates


def test_site_that_has_lost_its_start_is_left_out(
    world: LocalWorld, spec: TaskSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    before_request(
        monkeypatch, SITES[0], 2, lambda cache: cache.adapters.starts.pop((SITES[0], world.hospital(1)))
    )
    outcome = train(world, spec, set_up_network(world, spec)).outcome
    assert (outcome.sites, outcome.sites_left_out) == (SITES[1:], {SITES[0]: "failed"})


@pytest.mark.parametrize("has_true_digest", [True, False])
def test_site_trains_only_from_the_start_that_the_server_names(
    world: LocalWorld, spec: TaskSpec, has_true_digest: bool
) -> None:
    (site := TrainingSite(world, spec)).permit()
    file_format, parent = (
        require_delta_format(spec),
        spec.manifest.decode(world.initial_adapter_file.read_bytes()),
    )
    site.transport.fetch(decode_success(site.request(1)).adapter, delta := BytesIO(), file_format.file_bytes)
    start = file_format.decode(parent, delta.getvalue()) if has_true_digest else parent
    digest = sha256_digest(spec.manifest.encode(start))
    reply = site.request(2, adapters={}, delta=site.transport.publish(delta), start_digest=digest)
    assert is_failure(reply) != has_true_digest


def withdraw_while_model_loads(site: TrainingSite) -> None:
    def select_limits(_: object) -> None:
        site.withdraw_first_record()

    site.cache.select_limits = select_limits


@pytest.mark.parametrize(
    ("between", "inner_round", "has_residual"),
    [
        (lambda site: site.cache.free(), 2, True),
        (TrainingSite.withdraw_first_record, 2, False),
        (withdraw_while_model_loads, 2, False),
        (lambda site: None, 1, False),
    ],
    ids=["idle timeout", "withdrawal", "late withdrawal", "retry"],
)
def test_residual_lasts_for_the_round_unless_a_record_is_withdrawn(
    world: LocalWorld,
    spec: TaskSpec,
    monkeypatch: pytest.MonkeyPatch,
    between: Callable[[TrainingSite], object],
    inner_round: int,
    has_residual: bool,
) -> None:
    encode, alone = DeltaEncoder.encode, []

    def also_encode_alone(encoder: DeltaEncoder, start: Tensors, adapter: Tensors) -> memoryview:
        alone.append(encode(DeltaEncoder(spec, world.folder), start, adapter))
        return encode(encoder, start, adapter)

    monkeypatch.setattr(DeltaEncoder, "encode", also_encode_alone)
    (site := TrainingSite(world, spec)).permit()
    decode_success(site.request(1))
    between(site)
    reference = decode_success(site.request(inner_round)).adapter
    assert (fetch_file(site.transport, reference, len(alone[-1]), world.folder) != alone[-1]) == has_residual
