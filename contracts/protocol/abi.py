"""Loading and linking of the compiled contracts in ``evm/artifacts`` (built by ``make generate``).

Deploying and calling contracts needs an RPC connection and is done elsewhere.
"""

import re
from collections.abc import Mapping
from functools import cache
from importlib import resources
from typing import Any, Literal, Self

from pydantic import BaseModel, ConfigDict, Field

from contracts.errors import ProtocolError

CONTRACT_VERSION = 5
"""The version of the committed contracts. Any change of their bytecode needs a new one."""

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


class LibraryLinkError(ProtocolError):
    """The given libraries are not the ones that a contract needs, or an address is invalid."""

    code = "wrong_libraries"


class _Code(BaseModel):
    """Bytecode as ``0x`` hex, with a non-hex placeholder wherever a library's address belongs.

    Attributes:
        link_references: For each library that still has to be linked, the byte offsets of its placeholders.
    """

    model_config = ConfigDict(frozen=True)

    bytecode: str
    link_references: dict[str, tuple[int, ...]] = Field(alias="linkReferences")

    def link(self, libraries: Mapping[str, str]) -> Self:
        """Return a copy whose bytecode calls the given libraries.

        Args:
            libraries: The address of each library, by name.

        Raises:
            LibraryLinkError: The names are not exactly the required ones, or an address is invalid.
        """
        if (needed := self.link_references.keys()) != libraries.keys():
            raise LibraryLinkError(f"the code links to {sorted(needed)}, but got {sorted(libraries)}")
        bytecode = self.bytecode
        for library, address in libraries.items():
            if _ADDRESS.fullmatch(address) is None:
                raise LibraryLinkError(f"{address!r} is not a valid address for {library}")
            digits = address.removeprefix("0x").lower()
            for offset_bytes in self.link_references[library]:
                start = len("0x") + 2 * offset_bytes
                bytecode = bytecode[:start] + digits + bytecode[start + _ADDRESS_HEX_DIGITS :]
        return self.model_copy(update={"bytecode": bytecode, "link_references": {}})


class RuntimeCode(_Code):
    """The bytecode of a contract after deployment, with zeros for immutables.

    Attributes:
        immutables_bytes: For each immutable variable, the byte offsets of its 32-byte copies.
    """

    immutables_bytes: tuple[tuple[int, ...], ...] = Field(alias="immutables")


class ContractArtifact(_Code):
    """A compiled contract, whose ``bytecode`` is the creation code.

    Attributes:
        name: The contract's name.
        abi: The standard JSON ABI, including custom errors, as ``web3.eth.contract(abi=...)`` takes it.
        runtime: The deployed code. ``link`` does not change it.
    """

    name: str = Field(alias="contractName")
    abi: tuple[dict[str, Any], ...]
    runtime: RuntimeCode

    def entries(self, kind: Literal["function", "event", "error"]) -> dict[str, Any]:
        """Return the ABI's entries of one kind, by name."""
        return {entry["name"]: entry for entry in self.abi if entry["type"] == kind}


@cache
def load(name: ContractName) -> ContractArtifact:
    """Load a compiled contract by name. The result is cached."""
    file = resources.files("contracts").joinpath("evm", "artifacts", f"{name}.json")
    return ContractArtifact.model_validate_json(file.read_bytes())
