"""Secure aggregation in a provisioned NVFlare federation whose fourth site is killed or frozen."""

import json
import os
import random
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from safetensors.numpy import load_file

from tests.support.deployed_rounds import hold_site, start_round
from tests.support.federation import Federation, provision
from tests.support.local_policies import make_private
from tests.support.local_world import make_world, write_records
from tests.support.task_specs import changed
from tests.support.workers import assert_close, wait_until
from tests.support.world_network import WorldNetwork
from tier_local.site.policy.egress import UnmaskingEvent, read_rows, select_events

pytestmark = [pytest.mark.slow, pytest.mark.fault, pytest.mark.usefixtures("forks", "no_memory_limit")]
SITES = *SURVIVORS, VICTIM = tuple(f"hospital-{number}" for number in (1, 2, 3, 4))


@pytest.fixture
def federation(tmp_path: Path, shares_noise: bool) -> Iterator[Federation]:
    world = make_world(tmp_path, records=25)
    for number in (3, 4):
        for name in ("train.jsonl", "heldout.jsonl"):
            write_records(world.hospital(number) / name, 20 * number, random.Random(f"{number} {name}"))
    training = world.spec.training.model_dump() | {"secure_aggregation": True, "inner_rounds": 2}
    spec = changed(world.spec, training=training)
    if shares_noise:
        training = world.spec.training.model_dump() | {"gradient_averaging": True, "steps": 2}
        spec = changed(make_private(world.spec), training=training | {"site_weights": "equal"})
    world.spec_file.write_bytes(spec.canonical_bytes())
    federation = provision(world, SITES)
    peers = {site: federation.kits[site].read_key_fingerprint() for site in SITES}
    for site in SITES:
        consent = (
            {"grant": {"relies_on": SITES}} if shares_noise else {"secure_aggregation": {"min_sites": 3}}
        )
        federation.change_policy(site, peers=peers, **consent)
    try:
        for name in ("server", *SITES):
            federation.start(name)
        wait_until(federation.all_sites_connected)
        yield federation
    finally:
        federation.stop()


@pytest.mark.parametrize(
    ("fault", "shares_noise"),
    [(signal.SIGKILL, False), (signal.SIGSTOP, False), (signal.SIGKILL, True)],
    ids=["killed", "frozen", "killed-with-shared-noise"],
)
def test_a_site_that_drops_out_after_training_is_left_out(
    federation: Federation, tmp_path: Path, fault: signal.Signals, shares_noise: bool
) -> None:
    world, out = federation.world, tmp_path / "out"
    # Hold one survivor back, so that the masking cannot begin before the fault.
    with hold_site(federation.site_file(SURVIVORS[0])) as is_held:
        job = start_round(federation, out, "drop-out", min_sites=3, reply_timeout_seconds=400)
        wait_until(is_held)
        # The server has the victim's key now, so the survivors will have to mask twice.
        wait_until(lambda: json.loads((out / "progress.json").read_bytes()).get("done") == len(SITES) - 1)
        os.kill(federation.find_job_process(VICTIM), fault)
    try:
        assert job.finish()["sites_left_out"] == {VICTIM: "no reply"}
    finally:
        job.process.kill()
        federation.freeze(VICTIM, signal.SIGCONT)

    if shares_noise:
        rows = read_rows(federation.site_file(SURVIVORS[0]).state_folder)
        assert [list(each.cohort) for each in select_events(rows, UnmaskingEvent)] == [SURVIVORS] * 2
        return
    survivors = WorldNetwork(world, world.spec, len(SURVIVORS))
    assert_close(load_file(out / "adapter.safetensors"), survivors.train(1), survivors.parent.adapter)
