"""Deployment and verification on unusual chains, and with a custom source of randomness."""

import os
import re
import subprocess
import tomllib
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from collegium.common.chain.client import Rpc
from collegium.common.chain.errors import ChainError, ContractRevertError
from collegium.common.chain.evm_probe import EVM_VERSION, UnsupportedEvmError, require_evm_version
from collegium.common.chain.explorer import PROJECT
from collegium.verify import Verdict, verify_task
from collegium.verify.artifact_source import FolderArtifactSource
from collegium.verify.verdict import Suspect
from contracts.protocol.deployment import Deployment
from contracts.protocol.phase import Phase
from contracts.protocol.signatures import derive_address
from contracts.protocol.views import calldata
from deploy.hub import doctor
from orchestrator.chain.deploy import deploy
from tests.chain.anvil import RICH_KEYS, Anvil, running_anvil
from tests.chain.arbitrum import OFFSET_BLOCKS, arbitrum_proxy
from tests.chain.consortium import MEMBERS, OUTSIDER, PHASE_S, RELAYER, RELAYER_KEY, ChainConsortium
from tests.chain.history import ChainHistory
from tests.chain.hub_folder import COUNCIL, HubFolder
from tests.chain.provider import InjectedRpcError, tampering_proxy
from tests.chain.scripted_nodes import create_nodes
from tests.chain.test_verify import PINNED
from tests.chain.test_verify_discovery import assert_found
from tests.chain.test_verify_endpoint import OTHER_HASH, code_changed, flip, log_changed

PAGE = (PROJECT.parents[1] / "docs/how-to/chains.md").read_text()
OPERATOR_KEY = RELAYER_KEY


@pytest.fixture
def _no_coordinator_check(monkeypatch: pytest.MonkeyPatch) -> None:
    """Building Flower's bundle takes seconds, and other tests do it."""
    monkeypatch.setattr(doctor, "_check_coordinator", lambda _settings: iter(()))


def doctor_checks(hub: HubFolder) -> dict[str, dict[str, str]]:
    return {each["name"]: each for each in hub.invoke("hub", "doctor")[1]["data"]["checks"]}


def verify(
    consortium: ChainConsortium, task: int, *urls: str, deployment: Deployment | None = None
) -> Verdict:
    return verify_task(
        urls,
        FolderArtifactSource(consortium.artifacts.folder),
        deployment or consortium.deployment,
        task,
        PINNED,
    )


def forge_seed(values: list[Any]) -> None:
    values[0] = bytes.fromhex(OTHER_HASH[2:])


# The EVM version


def test_probed_evm_version_matches_the_compiler() -> None:
    profile = tomllib.loads((PROJECT / "foundry.toml").read_text())["profile"]["default"]
    assert profile["evm_version"] == EVM_VERSION


@pytest.mark.usefixtures("_no_coordinator_check")
@pytest.mark.parametrize("hardfork", ["london", "shanghai"])
def test_old_evm_is_reported_before_any_gas_is_spent(hardfork: str, tmp_path: Path) -> None:
    with running_anvil(tmp_path / "anvil.log", "--hardfork", hardfork) as anvil:
        with pytest.raises(UnsupportedEvmError):
            deploy(anvil.rpc_url, RICH_KEYS[0], MEMBERS, 2, helper=MEMBERS[0])
        hub = HubFolder(tmp_path / "hub", anvil)
        hub.give_relayer()
        assert "Cancun" in hub.run_failing(1, "hub", "init", *hub.options(), *COUNCIL)
        check = doctor_checks(hub)["rpc_url, EVM version"]
        assert (check["state"], "Cancun" in check["detail"]) == ("failed", True)
        assert anvil.rpc("eth_blockNumber") == "0x0"


def test_cancun_passes_and_a_probe_error_is_not_reported_as_old_evm(tmp_path: Path) -> None:
    def refuse(request: dict[str, Any], result: Any) -> Any:
        raise InjectedRpcError("missing field: to")

    with running_anvil(tmp_path / "anvil.log", "--hardfork", "cancun") as anvil:
        require_evm_version(Rpc(anvil.rpc_url))
        with tampering_proxy(anvil.rpc_url, refuse) as url, pytest.raises(ChainError) as failure:
            require_evm_version(Rpc(url))
    assert not isinstance(failure.value, UnsupportedEvmError)


# A custom source of randomness


def run_step(name: str, anvil: Anvil, folder: Path, key: str = OPERATOR_KEY, **variables: str) -> str:
    """Run a command of the page, and return its output."""
    (command,) = re.findall(rf"<!-- step: {name} -->\n```bash\n(.*?)```", PAGE, re.DOTALL)
    # Use the binaries directly: npm's launchers always exit with 0.
    tools = [str(each) for each in (PROJECT / "node_modules").glob("@foundry-rs/*-*/bin")]
    environment = {
        "PATH": ":".join([*tools, os.environ["PATH"]]),
        "ETH_RPC_URL": anvil.rpc_url,
        "WALLET": f"--private-key {key}",
        # Other tests compile in the project's own folders at the same time.
        "FOUNDRY_OUT": str(folder / "out"),
        "FOUNDRY_CACHE_PATH": str(folder / "cache"),
    }
    return subprocess.run(
        ["bash", "-euc", command],
        cwd=PROJECT,
        env=os.environ | environment | variables,
        stdout=subprocess.PIPE,
        text=True,
        timeout=240,
        check=True,
    ).stdout


@pytest.fixture(scope="module")
def with_beacon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ChainConsortium]:
    """A consortium that ``hub init`` founded with the beacon. Round 1 is final, round 2 got no seed."""
    folder = tmp_path_factory.mktemp("beacon")
    with running_anvil(folder / "anvil.log") as anvil:
        output = run_step("deploy the beacon", anvil, folder, OPERATOR=derive_address(OPERATOR_KEY))
        (beacon,) = re.findall(r"Deployed to: (\w+)", output)
        hub = HubFolder(folder / "hub", anvil)
        hub.give_relayer()
        hub.run(
            "hub", "init", *hub.options(), *COUNCIL, f"--helper={RELAYER}", f"--randomness={beacon.lower()}"
        )
        consortium = ChainConsortium(anvil, folder, hub.settings.deployment())
        consortium.add_nodes(create_nodes((1, 2, 3)))
        assert consortium.deployment.randomness == beacon
        task = consortium.create_task(rounds=2)
        seed_block = consortium.views.round(task, consortium.request_round(task)).seed_block
        # Longer than a block hash would last.
        anvil.mine(300)
        assert not consortium.views.read(bool, "Rounds", "isDue", task)
        run_step("publish a seed", anvil, folder, BEACON=beacon, SEED_BLOCK=str(seed_block))
        consortium.advance(task)
        consortium.play_round(task)
        consortium.request_round(task)
        anvil.pass_time(PHASE_S + 1)
        consortium.advance(task)
        yield consortium


def test_custom_randomness_verifies_and_is_noted_in_the_verdict(
    with_beacon: ChainConsortium,
) -> None:
    verdict = verify(with_beacon, 1, with_beacon.anvil.rpc_url)
    assert verdict.ok, verdict.wrong
    assert [each.phase for each in verdict.rounds] == [Phase.FINAL, Phase.ABORTED]
    (note,) = verdict.notes
    assert with_beacon.deployment.randomness in note


def test_custom_randomness_with_changed_code_or_seed_is_detected(with_beacon: ChainConsortium) -> None:
    deployment, rpc_url = with_beacon.deployment, with_beacon.anvil.rpc_url
    for alter, fact in (
        (code_changed(deployment.randomness, flip(20)), "the code hash of the source of randomness"),
        (log_changed("Drawn", "Rounds", forge_seed), "the seed, according to the source of randomness"),
    ):
        with tampering_proxy(rpc_url, alter) as url:
            wrong = verify(with_beacon, 1, url).wrong
        assert wrong is not None
        assert wrong.fact == fact
    unpinned = deployment.model_copy(update={"randomness_code_hash": None})
    wrong = verify(with_beacon, 1, rpc_url, deployment=unpinned).wrong
    assert wrong is not None
    assert (wrong.fact, wrong.suspect) == ("the code of BlockhashRandomness", Suspect.DEPLOYMENT)


def test_seed_no_longer_reported_by_custom_source_is_unchecked(with_beacon: ChainConsortium) -> None:
    selector = "0x" + calldata("BlockhashRandomness", "seedOf", 0)[:4].hex()

    def revert(request: dict[str, Any], result: Any) -> Any:
        if request["method"] == "eth_call" and request["params"][0]["data"].startswith(selector):
            raise InjectedRpcError("execution reverted")
        return result

    with tampering_proxy(with_beacon.anvil.rpc_url, revert) as url:
        verdict = verify(with_beacon, 1, url)
    assert (verdict.ok, verdict.facts_unchecked) == (True, 2)


def test_beacon_is_found_from_the_councils_address(with_beacon: ChainConsortium) -> None:
    assert_found(with_beacon.deployment, with_beacon.anvil.rpc_url)


def test_beacon_accepts_one_seed_per_past_block_from_its_operator(
    with_beacon: ChainConsortium, tmp_path: Path
) -> None:
    anvil, beacon = with_beacon.anvil, with_beacon.deployment.randomness
    published, unpublished = (with_beacon.views.round(1, number).seed_block for number in (1, 2))
    for key, block in ((OPERATOR_KEY, published), (OPERATOR_KEY, 10**9), (RICH_KEYS[0], unpublished)):
        with pytest.raises(subprocess.CalledProcessError):
            run_step("publish a seed", anvil, tmp_path, key, BEACON=beacon, SEED_BLOCK=str(block))


@pytest.mark.parametrize(
    "code",
    ["0x", "0x00", "0x5f5ffd", "0x60015f5260405ff3", "0x60075f5260405ff3"],
    ids=["no code", "returns nothing", "reverts", "always ready", "unknown status"],
)
def test_invalid_randomness_contract_is_rejected_before_deploying(anvil: Anvil, code: str) -> None:
    with anvil.rolled_back():
        anvil.rpc("anvil_setCode", OUTSIDER, code)
        before = anvil.rpc("eth_blockNumber")
        with pytest.raises(ContractRevertError, match="IRandomness"):
            deploy(anvil.rpc_url, RICH_KEYS[0], MEMBERS, 2, helper=MEMBERS[0], randomness=OUTSIDER)
        assert anvil.rpc("eth_blockNumber") == before


# Arbitrum and Orbit


def shifted(deployment: Deployment, offset_blocks: int = OFFSET_BLOCKS) -> Deployment:
    return deployment.model_copy(update={"block": deployment.block + offset_blocks})


@pytest.mark.parametrize("offset_blocks", [OFFSET_BLOCKS, 0], ids=["numbers and hashes", "hashes only"])
def test_arbitrum_like_chain_verifies_with_a_note(history: ChainHistory, offset_blocks: int) -> None:
    consortium = history.consortium
    with arbitrum_proxy(consortium.anvil.rpc_url, offset_blocks) as url:
        # The other task has a round whose seed was lost.
        for task in (history.task, history.other_task):
            honest = verify(consortium, task, consortium.anvil.rpc_url)
            verdict = verify(consortium, task, url, deployment=shifted(consortium.deployment, offset_blocks))
            assert (verdict.wrong, verdict.rounds) == (None, honest.rounds)
            assert "Arbitrum" in verdict.notes[0]
            assert not any("Arbitrum" in note for note in honest.notes)


def test_a_custom_source_verifies_on_an_arbitrum_like_chain(with_beacon: ChainConsortium) -> None:
    with arbitrum_proxy(with_beacon.anvil.rpc_url) as url:
        verdict = verify(with_beacon, 1, url, deployment=shifted(with_beacon.deployment))
    assert (verdict.ok, verdict.facts_unchecked) == (True, 2)


def test_a_forged_seed_is_wrong_whatever_chain_the_endpoint_claims_to_be(history: ChainHistory) -> None:
    consortium = history.consortium
    with tampering_proxy(consortium.anvil.rpc_url, log_changed("Drawn", "Rounds", forge_seed)) as liar:
        wrong = verify(consortium, history.task, liar).wrong
        assert wrong is not None
        assert (wrong.round, wrong.fact) == (history.final, "the event Drawn.seed")
        with arbitrum_proxy(liar, 0) as disguised:
            wrong = verify(consortium, history.task, disguised).wrong
        assert wrong is not None
        assert wrong.round == history.final


def test_an_endpoint_cannot_claim_to_be_arbitrum_for_one_round_only(history: ChainHistory) -> None:
    consortium = history.consortium
    blocks = (
        hex(consortium.views.round(history.task, history.final).seed_block),
        hex(consortium.anvil.head() - 1),
    )

    def alter(request: dict[str, Any], result: Any) -> Any:
        is_changed = request["method"] == "eth_getBlockByNumber" and request["params"][0] in blocks
        return result | {"hash": OTHER_HASH} if is_changed else result

    with tampering_proxy(consortium.anvil.rpc_url, alter) as url:
        wrong = verify(consortium, history.task, url).wrong
    assert wrong is not None
    assert (wrong.round, wrong.fact) == (history.final, "the event Drawn.seed")


def test_a_wrong_block_hash_of_the_only_draw_is_wrong_on_an_ordinary_chain(
    anvil: Anvil, tmp_path: Path
) -> None:
    consortium = ChainConsortium.deploy(anvil, tmp_path)
    task = consortium.create_task(rounds=1)
    seed_block = hex(consortium.views.round(task, consortium.play_round(task)).seed_block)

    def alter(request: dict[str, Any], result: Any) -> Any:
        is_changed = request["method"] == "eth_getBlockByNumber" and request["params"][0] == seed_block
        return result | {"hash": OTHER_HASH} if is_changed else result

    with tampering_proxy(anvil.rpc_url, alter) as url:
        wrong = verify(consortium, task, url).wrong
    assert wrong is not None
    assert wrong.fact == "the event Drawn.seed"


def test_a_second_endpoint_exposes_a_false_claim_to_be_arbitrum(history: ChainHistory) -> None:
    with arbitrum_proxy(history.consortium.anvil.rpc_url, 0) as url:
        wrong = verify(history.consortium, history.task, url, history.consortium.anvil.rpc_url).wrong
    assert wrong is not None
    assert wrong.suspect is Suspect.ENDPOINT


@pytest.mark.usefixtures("_no_coordinator_check")
def test_the_hub_deploys_and_plays_a_round_on_an_arbitrum_like_chain(tmp_path: Path) -> None:
    with running_anvil(tmp_path / "anvil.log") as anvil, arbitrum_proxy(anvil.rpc_url) as url:
        hub = HubFolder(tmp_path / "hub", replace(anvil, rpc_url=url))
        hub.give_relayer()
        hub.run("hub", "init", *hub.options(), *COUNCIL)
        checks = doctor_checks(hub)
        # The proxy's check fails on a machine without nginx.
        assert {name for name, each in checks.items() if each["state"] == "failed"} <= {"proxy"}
        assert "Arbitrum" in checks["randomness"]["detail"]

        consortium = ChainConsortium.deploy(hub.anvil, tmp_path)
        task = consortium.create_task()
        assert consortium.phase(task, consortium.play_round(task)) is Phase.FINAL
        verdict = verify_task(
            [url], FolderArtifactSource(consortium.artifacts.folder), consortium.deployment, task
        )
        # The seed is recent enough to be checked, so only the kind of chain is listed.
        assert (verdict.ok, verdict.facts_unchecked) == (True, 1), verdict.notes
