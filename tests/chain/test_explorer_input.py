"""The input for a block explorer rebuilds what was deployed, as an explorer would compile it."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any, get_args

import pytest
import typer
from eth_abi.abi import decode

from collegium.common.chain import explorer
from collegium.common.chain.client import Rpc
from contracts.protocol import abi
from tests.chain.consortium import MEMBERS, OUTSIDER
from tests.chain.history import ChainHistory

CONTRACTS = [name for name in get_args(abi.ContractName) if name != "TestToken"]
REBUILT = CONTRACTS if os.environ.get("COLLEGIUM_DEEP") == "1" else ["Council"]
"""Generating the code of all contracts takes minutes, and their inputs have the same settings."""
_COMPILE_EACH = """
const solc = require("solc"), inputs = JSON.parse(require("fs").readFileSync(0, "utf8"));
console.log(`[${inputs.map((input) => solc.compile(JSON.stringify(input)))}]`);
"""


@pytest.fixture(scope="module")
def written(history: ChainHistory, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("explorer")
    (folder / "deployment.json").write_bytes(history.consortium.deployment.to_json())
    explorer.main(folder / "deployment.json", history.consortium.anvil.rpc_url, folder / "out")
    return folder / "out"


def compile_contracts(written: Path, names: list[str], output: str) -> dict[str, Any]:
    """Compile each contract's input by itself, and return one kind of solc's output by contract."""
    index = json.loads((written / "contracts.json").read_text())
    inputs = [json.loads((written / f"{name}.input.json").read_text()) for name in names]
    for each in inputs if output == "metadata" else ():
        # The metadata needs no code generation.
        each["settings"]["outputSelection"] = {"*": {"*": [output]}}
    done = subprocess.run(
        ["node", "-e", _COMPILE_EACH],
        cwd=explorer.PROJECT,
        input=json.dumps(inputs).encode(),
        capture_output=True,
        timeout=600,
        check=True,
    )
    found = {}
    for name, compiled in zip(names, json.loads(done.stdout), strict=True):
        assert "contracts" in compiled, compiled["errors"]
        source, _, contract = index[name]["contract"].partition(":")
        found[name] = compiled["contracts"][source][contract][output]
    return found


def assert_created_from(history: ChainHistory, written: Path, name: str, bytecode: str) -> None:
    entry, rpc = json.loads((written / "contracts.json").read_text())[name], history.consortium.anvil.rpc
    creation = rpc("eth_getTransactionByHash", rpc("ots_getContractCreator", entry["address"])["hash"])
    assert creation["input"] == bytecode + entry["constructor_arguments"], name


@pytest.mark.parametrize("name", REBUILT)
@pytest.mark.slow
def test_the_input_rebuilds_the_creation_transaction(history: ChainHistory, written: Path, name: str) -> None:
    rebuilt = compile_contracts(written, [name], "evm")[name]["bytecode"]["object"]
    assert_created_from(history, written, name, "0x" + rebuilt)


def test_every_input_is_complete_and_has_the_same_settings(history: ChainHistory, written: Path) -> None:
    shared = []
    for name, metadata in compile_contracts(written, CONTRACTS, "metadata").items():
        settings = json.loads(metadata)["settings"]
        libraries = {path.partition(":")[2]: address for path, address in settings.pop("libraries").items()}
        assert_created_from(history, written, name, abi.load(name).link(libraries).bytecode)
        shared.append(settings | {"compilationTarget": None})
    assert shared == shared[:1] * len(CONTRACTS)


def test_index_lists_every_contract_with_its_constructor_arguments(
    history: ChainHistory, written: Path
) -> None:
    index, deployment = json.loads((written / "contracts.json").read_text()), history.consortium.deployment
    assert {name: entry["address"] for name, entry in index.items()} == deployment.committed_contracts
    assert index["Rounds"]["libraries"] == {"Settlement": deployment.settlement}
    solc = json.loads((explorer.PROJECT / "package.json").read_text())["devDependencies"]["solc"]
    assert index["Rounds"]["compiler"].startswith(f"v{solc}+commit.")
    # The history replaced a member later.
    members, _ = decode(["address[]", "uint8"], bytes.fromhex(index["Council"]["constructor_arguments"]))
    assert set(members) == {member.lower() for member in MEMBERS}


def test_a_wrong_deployment_file_is_refused(history: ChainHistory, tmp_path: Path) -> None:
    deployment, rpc_url = history.consortium.deployment, history.consortium.anvil.rpc_url
    for address in (OUTSIDER, deployment.lens):
        with pytest.raises(explorer.ExplorerInputError, match=address):
            explorer.write_explorer_input(
                Rpc(rpc_url), deployment.model_copy(update={"anchors": address}), tmp_path
            )
    with pytest.raises(typer.Exit):
        explorer.main(tmp_path / "missing.json", rpc_url, tmp_path)
