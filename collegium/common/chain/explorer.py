"""Writes what a block explorer needs to verify the sources of a deployment.

It needs a checkout with ``contracts/evm/node_modules``: the wheel holds no Solidity sources.
"""

import json
import posixpath
import re
import subprocess
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import typer

from collegium.common.chain.client import Rpc
from collegium.common.chain.errors import ChainError
from collegium.common.chain.transactions import compute_contract_address
from collegium.common.chain.values import parse_array, parse_bytes, parse_object, parse_quantity
from collegium.common.cli.exit_codes import ExitCode
from contracts.errors import ProtocolError
from contracts.protocol import abi
from contracts.protocol.deployment import Deployment

PROJECT = Path(__file__).parents[3] / "contracts" / "evm"
_IMPORT = re.compile(r'^import\b[^";]*"([^"]+)"', re.MULTILINE)
_MAX_SEARCHED_BLOCKS = 10_000
_BLOCKS_PER_REQUEST = 10
_COMPILER_TIMEOUT_S = 120


class ExplorerInputError(ProtocolError):
    """The input for an explorer cannot be built from these sources and this deployment."""

    code = "explorer_input_failed"


def build_standard_json(name: abi.ContractName, libraries: Mapping[str, str]) -> dict[str, Any]:
    """Return solc's standard JSON input for one contract, with the settings of foundry.toml.

    Args:
        name: The contract.
        libraries: The address of each library that the contract links to.
    """
    profile = tomllib.loads((PROJECT / "foundry.toml").read_text())["profile"]["default"]
    return {
        "language": "Solidity",
        "sources": _collect_sources(_find_source(name), profile["remappings"]),
        "settings": {
            "remappings": profile["remappings"],
            "optimizer": {"enabled": profile["optimizer"], "runs": profile["optimizer_runs"]},
            "viaIR": profile["via_ir"],
            "evmVersion": profile["evm_version"],
            "metadata": {"bytecodeHash": profile["bytecode_hash"], "appendCBOR": profile["cbor_metadata"]},
            "libraries": {_find_source(each): {each: address} for each, address in libraries.items()},
            "outputSelection": {_find_source(name): {name: ["abi", "evm.bytecode", "evm.deployedBytecode"]}},
        },
    }


def write_explorer_input(rpc: Rpc, deployment: Deployment, out: Path) -> None:
    """Write the files that a block explorer needs to verify the source code of deployed contracts.

    Args:
        rpc: The connection to the chain.
        deployment: The contracts' addresses.
        out: The folder that receives solc's input (``NAME.input.json``) for each contract, and
            ``contracts.json`` with their addresses, compiler version, constructor arguments and libraries.

    Raises:
        ExplorerInputError: The compiler is missing, or the contracts were not created from this version.
        ChainError: The endpoint failed.
    """
    compiler, contracts = _read_compiler_version(), deployment.committed_contracts
    creations = _find_creations(rpc, deployment)
    out.mkdir(parents=True, exist_ok=True)
    index = {}
    for name, address in contracts.items():
        artifact = abi.load(name)
        linked = artifact.link_references
        libraries: dict[str, str] = {each: contracts[each] for each in contracts if each in linked}
        code = bytes.fromhex(artifact.link(libraries).bytecode[2:])
        if not creations[address].startswith(code):
            raise ExplorerInputError(
                f"{name} at {address} was created from other code; check out the version that deployed it"
            )
        (out / f"{name}.input.json").write_text(json.dumps(build_standard_json(name, libraries), indent=1))
        index[name] = {
            "address": address,
            "contract": f"{_find_source(name)}:{name}",
            "compiler": compiler,
            "constructor_arguments": creations[address][len(code) :].hex(),
            "libraries": libraries,
        }
    (out / "contracts.json").write_text(json.dumps(index, indent=2) + "\n")


def _find_source(name: str) -> str:
    (file,) = (PROJECT / "src").rglob(f"{name}.sol")
    return file.relative_to(PROJECT).as_posix()


def _collect_sources(root: str, remappings: list[str]) -> dict[str, dict[str, str]]:
    """Read a source file and all that it imports, keyed by the compiler's names for them."""
    sources: dict[str, dict[str, str]] = {}
    pending = [root]
    while pending:
        if (name := pending.pop()) in sources:
            continue
        sources[name] = {"content": (PROJECT / name).read_text("utf-8")}
        for path in _IMPORT.findall(sources[name]["content"]):
            if path.startswith("."):
                pending.append(posixpath.normpath(posixpath.join(posixpath.dirname(name), path)))
            else:
                pairs = (each.split("=") for each in remappings)
                pending += [new + path.removeprefix(old) for old, new in pairs if path.startswith(old)]
    return dict(sorted(sources.items()))


def _read_compiler_version() -> str:
    done = subprocess.run(
        ["node", PROJECT / "solc.mjs", "--version"],
        capture_output=True,
        text=True,
        timeout=_COMPILER_TIMEOUT_S,
        check=False,
    )
    if (found := re.search(r"[0-9.]+\+commit\.[0-9a-f]+", done.stdout)) is None:
        raise ExplorerInputError(f"the Solidity compiler in {PROJECT} does not run; run `make setup`")
    return f"v{found[0]}"


def _find_creations(rpc: Rpc, deployment: Deployment) -> dict[str, bytes]:
    """Return the data of the transaction that created each contract.

    The constructor arguments are read there because getters do not keep them: members and helper change.
    """
    wanted, found = set(deployment.committed_contracts.values()), {}
    blocks = range(deployment.block, rpc.request_int("eth_blockNumber") + 1)[:_MAX_SEARCHED_BLOCKS]
    for start in range(0, len(blocks), _BLOCKS_PER_REQUEST):
        numbers = blocks[start : start + _BLOCKS_PER_REQUEST]
        for block in rpc.batch([("eth_getBlockByNumber", (hex(number), True)) for number in numbers]):
            for entry in parse_array(
                parse_object(block, "block").get("transactions"), "transactions of a block"
            ):
                if (transaction := parse_object(entry, "transaction")).get("to") is None:
                    sender = "0x" + parse_bytes(transaction.get("from"), "sender", length=20).hex()
                    address = compute_contract_address(
                        sender, parse_quantity(transaction.get("nonce"), "nonce")
                    )
                    found[address] = parse_bytes(transaction.get("input"), "data of a transaction")
        if wanted <= found.keys():
            return found
    raise ExplorerInputError(
        f"no transaction in the {len(blocks)} blocks from {deployment.block} on creates "
        f"{', '.join(sorted(wanted - found.keys()))}; check the deployment file and the RPC endpoint"
    )


def main(
    deployment: Annotated[Path, typer.Option(help="The deployment file.")],
    rpc_url: Annotated[str, typer.Option(envvar="COLLEGIUM_RPC_URL", help="The chain's JSON-RPC address.")],
    out: Annotated[Path, typer.Option(help="The folder to write to.")],
) -> None:
    """Write the input for source verification on a block explorer."""
    try:
        parsed = Deployment.parse(deployment.read_bytes())
        write_explorer_input(Rpc(rpc_url, parsed.chain_id), parsed, out)
    except (ProtocolError, ChainError, OSError) as error:
        typer.echo(f"error: {error}", err=True)
        raise typer.Exit(ExitCode.FAILED) from error
    typer.echo(f"wrote {out / 'contracts.json'} and one standard JSON input for each contract")


if __name__ == "__main__":
    typer.run(main)
