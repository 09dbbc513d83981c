"""The hub and the verifier compute the same evidence of new work from a real chain, and the council acts."""

import json
import re
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import reduce
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from fastapi.testclient import TestClient
from typer.testing import CliRunner

from collegium.verify.cli import app
from contracts.adapter.manifest import Manifest
from contracts.digests import sha256_digest
from contracts.protocol.governance_actions import Cancel, GovernanceActionFile, VoidRound
from contracts.protocol.views import calldata
from contracts.task.proposal import iter_proposal_chunks
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.identity.sessions import SessionService
from orchestrator.web.access.principal import Principal
from orchestrator.worker.work_evidence import RETRY_S, WorkEvidenceTracker
from tests.chain.consortium import APPEAL_S, ChainConsortium
from tests.chain.hub_on_anvil import Hub, hub_on
from tests.chain.scripted_nodes import RoundScript
from tests.chain.test_verify import changed, verify
from tests.support.task_specs import task_spec
from tests.support.waiting import until

SHAPE, POOL = (16, 4096), 9_000
MANIFEST = Manifest.from_tensors(INITIAL := {"layer": np.zeros(SHAPE, np.float32)})
SPEC = task_spec(
    MANIFEST,
    initial_adapter_digest=sha256_digest(MANIFEST.encode(INITIAL)),
    compression={"method": "quantized_delta", "bits": 4},
)


@dataclass
class Rig:
    """Task 1 of five networks, of which the first sends noise."""

    consortium: ChainConsortium
    hub: Hub

    def play(self, **changes: Any) -> int:
        consortium, view = self.consortium, self.consortium.views.task(1)
        parent = MANIFEST.decode(consortium.artifacts.read(view.parent_digest))
        shared, *updates = np.random.default_rng(view.rounds_requested).normal(size=(6, *SHAPE))
        # The second network is unusual, so that its score shows any difference in the computation.
        shares, files = (0, 0.2, 1, 1, 1), {}
        for node, share, own in zip(consortium.addresses, shares, updates, strict=True):
            adapter = {"layer": (parent["layer"] + share * shared + own).astype(np.float32)}
            files[node] = b"".join(iter_proposal_chunks(SPEC, parent, adapter, records=100))
        return consortium.play_round(1, RoundScript(adapters=files, **changes))

    def start_tracker(self) -> WorkEvidenceTracker:
        store = FolderArtifactStore(self.consortium.artifacts.folder, 1 << 20)
        return WorkEvidenceTracker(self.hub.database, store, self.hub.clock)

    def ask_hub(self, tracker: WorkEvidenceTracker) -> Any:
        self.hub.worker.indexer.run_once()
        tracker.update()
        return self.hub.request("GET", "/v1/tasks/1").json()["work_evidence"]

    def ask_verifier(self) -> Any:
        verdict = verify(self.consortium, 1)
        assert verdict.ok
        return verdict.model_dump(mode="json")["work_evidence"]

    def find_proposal(self, number: int) -> Path:
        return self.consortium.artifacts.path(
            self.consortium.views.round(1, number).proposals[0].adapter_digest
        )


@pytest.fixture
def rig(make_consortium: Callable[..., ChainConsortium], tmp_path: Path) -> Iterator[Rig]:
    consortium = make_consortium(groups=(1, 2, 3, 4, 5), collateral=0)
    consortium.artifacts.store(MANIFEST.encode(INITIAL))
    consortium.create_task(SPEC, pool=POOL, rounds=9, proposers=5, voters=5)
    with hub_on(consortium, tmp_path) as hub:
        yield Rig(consortium, hub)


def test_hub_and_verifier_agree_after_every_kind_of_round(rig: Rig) -> None:
    nodes, tracker = rig.consortium.addresses, rig.start_tracker()
    assert rig.ask_hub(tracker) is rig.ask_verifier() is None
    rig.play()
    assert rig.ask_hub(tracker) is not None
    rig.consortium.execute_action(VoidRound(task=1, round=1))
    assert rig.ask_hub(tracker) is rig.ask_verifier() is None
    for script, compared_rounds in [
        ({"silent_proposers": nodes[3:]}, 0),
        ({}, 1),
        ({"objecting": nodes}, 2),
        ({"silent_voters": nodes}, 2),
        ({"harmful": nodes[4:]}, 3),
        ({}, 4),
    ]:
        last = rig.play(**script)
        assert (evidence := rig.ask_hub(tracker)) == rig.ask_verifier()
        assert evidence["compared_rounds"] == compared_rounds
    assert evidence["flagged"] == nodes[:1]
    assert [evidence["scores"][node] for node in nodes[2:]] == [1, 1, 1]

    rig.consortium.execute_action(VoidRound(task=1, round=last))
    assert (evidence := rig.ask_hub(tracker)) == rig.ask_verifier()
    assert evidence["compared_rounds"] == 3


def test_restarted_hub_keeps_its_results_and_retries_a_missing_file(rig: Rig) -> None:
    rig.play()
    first = rig.ask_hub(rig.start_tracker())
    with changed(rig.find_proposal(1), None):
        assert rig.ask_hub(rig.start_tracker()) == first
    rig.play()
    with changed(rig.find_proposal(2), None):
        assert rig.ask_hub(tracker := rig.start_tracker()) == first
    rig.hub.clock.unix_s += RETRY_S
    assert rig.ask_hub(tracker) == rig.ask_verifier() != first


def test_worker_computes_it_and_the_command_prints_it(rig: Rig, tmp_path: Path) -> None:
    consortium, hub = rig.consortium, rig.hub
    rig.play()
    (deployment := tmp_path / "deployment.json").write_bytes(consortium.deployment.to_json())
    options = ["--task", "1", "--rpc-url", consortium.anvil.rpc_url, "--deployment", str(deployment)]
    options += ["--artifacts", str(consortium.artifacts.folder)]
    text, data = (CliRunner().invoke(app, [*options, *more]) for more in ([], ["--json"]))
    assert (text.exit_code, data.exit_code) == (0, 0)
    flagged = [line.split()[1] for line in text.stdout.splitlines() if "flagged" in line]
    assert flagged == consortium.addresses[:1]

    with closing(rig.start_tracker()) as hub.worker.work_evidence:
        hub.step()
        until(lambda: hub.request("GET", "/v1/tasks/1").json()["work_evidence"])
    evidence = hub.request("GET", "/v1/tasks/1").json()["work_evidence"]
    assert evidence == json.loads(data.stdout)["data"]["work_evidence"]


def test_a_free_rider_goes_from_its_flag_through_the_council_to_no_pay(rig: Rig) -> None:
    consortium, hub = rig.consortium, rig.hub
    rig.play()
    (idle,) = rig.ask_hub(rig.start_tracker())["flagged"]
    holder = Principal("an-admin", "admin", hub.clock.unix_s + 3600)
    browser = TestClient(hub.app, base_url="http://hub.test", headers={"origin": "http://hub.test"})
    browser.cookies.set("collegium_session", SessionService(hub.database, hub.clock).open(holder))

    (link,) = re.findall(r'href="([^"]*/withhold)"', browser.get("/tasks/1").text)
    assert browser.post(link, data={"reason": "It sent only noise"}).is_success
    (drafted,) = hub.request("GET", "/v1/governance-actions").json()["items"]
    file = reduce(
        GovernanceActionFile.signed, consortium.council.values(), GovernanceActionFile(**drafted["file"])
    )
    consortium.execute_action(Cancel(task=1))
    hub.submit(file)
    hub.until(file, "executed")
    consortium.anvil.pass_time(APPEAL_S)
    token = consortium.views.read(str, "Treasury", "token")

    def read_balances() -> list[int]:
        hub.step()
        calls = (calldata("TestToken", "balanceOf", node) for node in consortium.addresses)
        return [int.from_bytes(consortium.anvil.call(token, each)) for each in calls]

    until(lambda: sum(read_balances()) == 800)
    assert dict(zip(consortium.addresses, read_balances(), strict=True))[idle] == 0
    until(lambda: read_balances() and consortium.views.read(int, "Treasury", "totalOwed") == 0)
    assert "It sent only noise" in browser.get("/tasks/1").text
    verdict = verify(consortium, 1)
    assert (verdict.ok, verdict.withheld) == (True, {consortium.nodes[idle].group: "It sent only noise"})
