"""A whole round behind quirky RPC providers and on Hardhat, as seen by hub, node and verifier."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

from collegium.common.chain.provider_check import check_provider
from collegium.verify import verify_task
from collegium.verify.artifact_source import FolderArtifactSource
from contracts.protocol.phase import Phase
from tests.chain.provider import KEY, MANY_QUIRKS, Quirks, running_provider
from tests.compatibility.hardhat_node import hardhat_chain
from tests.faults.hub import TASK, eventually
from tests.faults.snapshot import Snapshot, initial_snapshot
from tier_global.errors import NodeRefusalError
from tier_global.rounds.chain_view import JsonRpcChainView

PROVIDERS = {
    "ranges, small batches, no tip, no pending, no hashes, system logs, quota, key": MANY_QUIRKS,
    "no base fee, no batches": Quirks(
        base_fee="none", max_batch_size=0, reverts_as="besu", system_log="last", long_extra_data=True
    ),
    "a base fee of zero, reverts without data": Quirks(
        base_fee="zero", reverts_as="without data", block_hash_filter="ignored", system_log="first"
    ),
}


def play_a_round(snapshot: Snapshot, url: str) -> None:
    # The verifier uses the chain's node as a second endpoint, and compares the two.
    with snapshot.case("a provider", rpc_url=url) as hub:
        findings = check_provider(url, hub.deployment, for_hub=True)
        assert [each for each in findings if each.state == "failed"] == []
        hub.start_worker()
        hub.play_to_the_end()
        snapshot.assert_consistent(hub)
        node = JsonRpcChainView(url, hub.deployment)
        assert node.round(TASK, 1).phase is Phase.FINAL
        assert node.approved_policy_digest(TASK, hub.consortium.addresses[0])
        with pytest.raises(NodeRefusalError, match="no task 2"):
            node.task(2)
        store = FolderArtifactSource(hub.settings.artifact_folder)
        verdict = verify_task([url, snapshot.chain.anvil.rpc_url], store, hub.deployment, TASK)
        assert verdict.ok, verdict.wrong
        assert KEY not in (hub.folder / "worker.log").read_text() + verdict.model_dump_json()


@pytest.mark.parametrize("quirks", PROVIDERS.values(), ids=PROVIDERS)
def test_a_round_behind_a_provider(initial: Snapshot, quirks: Quirks) -> None:
    with running_provider(initial.chain.anvil.rpc_url, quirks) as provider:
        play_a_round(initial, provider.url)


def test_a_round_on_hardhats_node(tmp_path: Path) -> None:
    with initial_snapshot(tmp_path, None, hardhat_chain) as snapshot:
        url = snapshot.chain.anvil.rpc_url
        play_a_round(snapshot, url)
        with snapshot.case("Hardhat") as hub:
            findings = check_provider(url, hub.deployment, for_hub=True)
            assert {each.name for each in findings if each.state != "ok"} <= {"empty blocks"}


def test_exhausted_quota_is_reported_and_the_round_resumes(initial: Snapshot) -> None:
    used_up = Quirks(requests_per_second=0, retry_after=None, requires_key=True)
    with (
        running_provider(initial.chain.anvil.rpc_url, used_up) as provider,
        initial.case("a quota", rpc_url=provider.url) as hub,
    ):
        hub.start_worker()
        eventually(lambda: bool(re.search("quota[^;]*first RPC endpoint", hub.api.get("/readyz").text)))
        log = hub.folder / "worker.log"
        eventually(lambda: bool(re.search(r"quota.*127\.0\.0\.1", log.read_text())))
        assert KEY not in log.read_text() + hub.api.get("/readyz").text
        provider.quirks = replace(used_up, requests_per_second=10_000)
        hub.play_to_the_end()
        initial.assert_consistent(hub)
