"""The input for a block explorer rebuilds what was deployed, as an explorer would compile it."""

import json
import subprocess
from pathlib import Path

import pytest
import typer
from eth_abi.abi import decode

from collegium.common.chain import explorer
from collegium.common.chain.client import Rpc
from contracts.protocol.signatures import derive_address
from tests.chain.driver import FOUNDERS, FUNDER
from tests.chain.history import ChainHistory


@pytest.fixture(scope="module")
def written(history: ChainHistory, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("explorer")
    (folder / "deployment.json").write_bytes(history.driver.deployment.to_json())
    explorer.main(folder / "deployment.json", history.driver.anvil.rpc_url, folder / "out")
    return folder / "out"


@pytest.mark.parametrize(
    "name",
    [
        "Anchors",
        "BlockhashRandomness",
        "Council",
        "Lens",
        "Registry",
        "Rounds",
        "Settlement",
        "Tasks",
        "Treasury",
    ],
)
@pytest.mark.slow
def test_the_input_rebuilds_the_creation_transaction(history: ChainHistory, written: Path, name: str) -> None:
    entry = json.loads((written / "contracts.json").read_text())[name]
    compiled = subprocess.run(
        ["node", explorer.PROJECT / "solc.mjs", "--standard-json"],
        input=(written / f"{name}.input.json").read_bytes(),
        capture_output=True,
        timeout=280,
        check=True,
    )
    output = json.loads(compiled.stdout)
    assert "contracts" in output, output["errors"]
    source, _, contract = entry["contract"].partition(":")
    rebuilt = output["contracts"][source][contract]["evm"]["bytecode"]["object"]
    creation = history.driver.rpc("ots_getContractCreator", entry["address"])["hash"]
    sent = history.driver.rpc("eth_getTransactionByHash", creation)["input"]
    assert sent == "0x" + rebuilt + entry["constructor_arguments"]


def test_index_lists_every_contract_with_its_constructor_arguments(
    history: ChainHistory, written: Path
) -> None:
    index, deployment = json.loads((written / "contracts.json").read_text()), history.driver.deployment
    assert {name: entry["address"] for name, entry in index.items()} == deployment.committed_contracts
    assert index["Rounds"]["libraries"] == {"Settlement": deployment.settlement}
    solc = json.loads((explorer.PROJECT / "package.json").read_text())["devDependencies"]["solc"]
    assert index["Rounds"]["compiler"].startswith(f"v{solc}+commit.")
    # The history replaced a member later.
    members, _ = decode(["address[]", "uint8"], bytes.fromhex(index["Council"]["constructor_arguments"]))
    assert set(members) == {derive_address(key).lower() for key in FOUNDERS}


def test_a_wrong_deployment_file_is_refused(history: ChainHistory, tmp_path: Path) -> None:
    deployment, rpc_url = history.driver.deployment, history.driver.anvil.rpc_url
    for address in (FUNDER, deployment.lens):
        with pytest.raises(explorer.ExplorerInputError, match=address):
            explorer.write_explorer_input(
                Rpc(rpc_url), deployment.model_copy(update={"anchors": address}), tmp_path
            )
    with pytest.raises(typer.Exit):
        explorer.main(tmp_path / "missing.json", rpc_url, tmp_path)
