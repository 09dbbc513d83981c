"""Loading and linking of the compiled contracts in ``evm/artifacts`` (built by ``make generate``).

Deploying and calling contracts needs an RPC connection and is done elsewhere.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cache
from importlib import resources
from typing import Any, Literal, Self

from contracts.errors import ProtocolError

ContractName = Literal[
    "Anchors",
    "BlockhashRandomness",
    "Council",
    "Lens",
    "Registry",
    "Rounds",
    "Settlement",
    "Tasks",
    "TestToken",
    "Treasury",
]

_ADDRESS_HEX_DIGITS = 40
_ADDRESS = re.compile(r"0x[0-9a-fA-F]{40}")


class MissingContractArtifactError(ProtocolError):
    """No compiled contract has the given name."""

    code = "artifact_missing"


class LibraryLinkError(ProtocolError):
    """The given libraries are not the ones that a contract needs, or an address is invalid."""

    code = "wrong_libraries"


@dataclass(frozen=True)
class LinkReference:
    """A library that the bytecode calls, and the byte offsets where its address is inserted."""

    library: str
    offsets_bytes: tuple[int, ...]


@dataclass(frozen=True)
class RuntimeCode:
    """The bytecode of a contract after deployment.

    Attributes:
        bytecode: ``0x`` hex, with placeholders for libraries and zeros for immutables.
        link_references: The positions of the library placeholders.
        immutables_bytes: For each immutable variable, the byte offsets of its 32-byte copies.
    """

    bytecode: str
    link_references: tuple[LinkReference, ...]
    immutables_bytes: tuple[tuple[int, ...], ...]


@dataclass(frozen=True)
class ContractArtifact:
    """A compiled contract.

    Attributes:
        name: The contract's name.
        abi: The standard JSON ABI, including custom errors, as ``web3.eth.contract(abi=...)`` takes it.
        bytecode: Creation code as ``0x`` hex. If there are ``link_references``, it contains non-hex
            placeholders until ``link`` is called.
        runtime: The deployed code. ``link`` does not change it.
        link_references: The libraries that still have to be linked.
    """

    name: str
    abi: tuple[dict[str, Any], ...]
    bytecode: str
    runtime: RuntimeCode
    link_references: tuple[LinkReference, ...] = ()

    def link(self, libraries: Mapping[str, str]) -> Self:
        """Return a copy whose creation code calls the given libraries.

        Args:
            libraries: The address of each library, by name.

        Raises:
            LibraryLinkError: The names are not exactly the required ones, or an address is invalid.
        """
        needed = {reference.library for reference in self.link_references}
        if needed != libraries.keys():
            raise LibraryLinkError(f"{self.name} links to {sorted(needed)}, but got {sorted(libraries)}")
        for library, address in libraries.items():
            if _ADDRESS.fullmatch(address) is None:
                raise LibraryLinkError(f"{address!r} is not a valid address for {library}")
        bytecode = self.bytecode
        for reference in self.link_references:
            digits = libraries[reference.library].removeprefix("0x").lower()
            for offset_bytes in reference.offsets_bytes:
                start = len("0x") + 2 * offset_bytes
                bytecode = bytecode[:start] + digits + bytecode[start + _ADDRESS_HEX_DIGITS :]
        return replace(self, bytecode=bytecode, link_references=())


@cache
def load(name: ContractName) -> ContractArtifact:
    """Load a compiled contract by name. The result is cached.

    Raises:
        MissingContractArtifactError: There is no such contract.
    """
    file = resources.files("contracts").joinpath("evm", "artifacts", f"{name}.json")
    try:
        parsed = json.loads(file.read_bytes())
    except FileNotFoundError as error:
        raise MissingContractArtifactError(f"there is no compiled contract {name!r}") from error
    return ContractArtifact(
        name=parsed["contractName"],
        abi=tuple(parsed["abi"]),
        bytecode=parsed["bytecode"],
        runtime=RuntimeCode(
            bytecode=parsed["runtime"]["bytecode"],
            link_references=_link_references(parsed["runtime"]),
            immutables_bytes=tuple(tuple(offsets) for offsets in parsed["runtime"]["immutables"]),
        ),
        link_references=_link_references(parsed),
    )


def _link_references(parsed: Mapping[str, Any]) -> tuple[LinkReference, ...]:
    return tuple(
        LinkReference(library=library, offsets_bytes=tuple(offsets))
        for library, offsets in sorted(parsed["linkReferences"].items())
    )
