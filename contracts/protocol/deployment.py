"""The deployment file: a consortium's chain, contract version and addresses and first block."""

import json
from typing import Annotated, Self

from pydantic import BaseModel, ConfigDict, Field, ValidationError, field_validator

from contracts.digests import Digest
from contracts.errors import ProtocolError
from contracts.protocol.abi import CONTRACT_VERSION, ContractName
from contracts.protocol.messages import Address, Domain
from contracts.sanitize import describe_validation_error

BUILTIN_CHAIN_ID = 0x436F6C6C
"""The ID of every chain that a hub runs itself. Contract addresses keep their signatures apart."""
NO_BUILTIN_TREASURY = (
    "the built-in chain takes no treasury, because the hub's operator could rewrite its balances: omit "
    "--token and --test-token-holder, or pass the --rpc-url of an independent chain"
)


class InvalidDeploymentError(ProtocolError):
    """A deployment file does not follow the schema."""

    code = "invalid_deployment"


class OtherContractVersionError(InvalidDeploymentError):
    """A deployment names contracts of a version that this release cannot use or check."""

    code = "other_contract_version"


def find_earlier_version(data: bytes) -> int | None:
    """Return a deployment file's contract version if it precedes this release's, and otherwise None."""
    try:
        Deployment.parse(data)
    except OtherContractVersionError:
        version = int(json.loads(data)["contract_version"])
        return version if version < CONTRACT_VERSION else None
    except InvalidDeploymentError:
        pass  # whoever needs the contracts reports that
    return None


def raise_for_other_version(error: ValidationError) -> None:
    """Raise ``OtherContractVersionError`` if that is why a document that holds a deployment is invalid."""
    for each in error.errors():
        if isinstance(cause := each.get("ctx", {}).get("error"), OtherContractVersionError):
            raise cause from None


class Deployment(BaseModel):
    """The contract addresses of one consortium, as written by ``collegium hub init``.

    Example:
        ```python
        deployment = Deployment.parse(Path("deployment.json").read_bytes())
        print(deployment.chain_id, deployment.rounds)
        ```
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    contract_version: Annotated[int, Field(ge=1, lt=1 << 32, strict=True)]
    """Always this release's ``CONTRACT_VERSION``: a file with another is refused when it is read."""
    chain_id: Annotated[int, Field(ge=1)]
    council: Address
    registry: Address
    tasks: Address
    rounds: Address
    lens: Address
    anchors: Address
    settlement: Address
    """The library that Rounds is linked to."""
    randomness: Address
    """The ``IRandomness`` contract from which Rounds takes its seeds."""
    randomness_code_hash: Digest | None = None
    """Keccak-256 of the code at ``randomness`` if it is a custom contract; None for block hashes."""
    treasury: Address | None = None
    """None if the consortium uses no payments or collateral."""
    block: Annotated[int, Field(ge=0)]
    """The first block that can contain an event of these contracts."""
    min_phase_s: Annotated[int, Field(ge=1)] = 1
    """The shortest phase that the contracts accept. Lets terms be validated before they are signed."""

    @field_validator("contract_version")
    @classmethod
    def _check_version(cls, version: int) -> int:
        if version != CONTRACT_VERSION:
            release = "an earlier" if version < CONTRACT_VERSION else "a later"
            raise OtherContractVersionError(
                f"the deployment names contract version {version}, but this release supports only version "
                f"{CONTRACT_VERSION} and cannot tell whether those contracts are genuine: confirm the "
                f"version with the council, and use {release} release of Collegium whose changelog lists it"
            )
        return version

    @property
    def addresses(self) -> dict[ContractName, str]:
        """Addresses of the contracts that clients call, by name. Includes the treasury if there is one."""
        addresses: dict[ContractName, str] = {
            "Council": self.council,
            "Registry": self.registry,
            "Tasks": self.tasks,
            "Rounds": self.rounds,
            "Lens": self.lens,
            "Anchors": self.anchors,
        }
        if self.treasury is not None:
            addresses["Treasury"] = self.treasury
        return addresses

    @property
    def has_builtin_chain(self) -> bool:
        """Whether the hub runs the chain itself. Its blocks are final at once, and none appear while idle."""
        return self.chain_id == BUILTIN_CHAIN_ID

    @property
    def has_custom_randomness(self) -> bool:
        """Whether the random seeds that select a round's nodes come from a custom contract.

        By default they are block hashes, from ``BlockhashRandomness``.
        """
        return self.randomness_code_hash is not None

    @property
    def committed_contracts(self) -> dict[ContractName, str]:
        """Addresses of all contracts whose bytecode is in ``evm/artifacts``, by name."""
        contracts = self.addresses
        contracts["Settlement"] = self.settlement
        if not self.has_custom_randomness:
            contracts["BlockhashRandomness"] = self.randomness
        return contracts

    @property
    def registry_domain(self) -> Domain:
        """The EIP-712 domain for signing a node's registry messages, such as a change of its signing key."""
        return Domain(chain_id=self.chain_id, verifying_contract=self.registry)

    @property
    def tasks_domain(self) -> Domain:
        """The EIP-712 domain for signing a node's agreement to join a task, or its revocation."""
        return Domain(chain_id=self.chain_id, verifying_contract=self.tasks)

    @property
    def rounds_domain(self) -> Domain:
        """The EIP-712 domain for signing a node's messages in a round: proposal, commit and attestation."""
        return Domain(chain_id=self.chain_id, verifying_contract=self.rounds)

    @classmethod
    def parse(cls, data: bytes) -> Self:
        """Parse a deployment file.

        Raises:
            OtherContractVersionError: It names another version, whatever its other fields are.
            InvalidDeploymentError: ``data`` is not JSON or violates the schema. The message names the field.
        """
        try:
            return cls.model_validate_json(data)
        except ValidationError as error:
            raise_for_other_version(error)
            raise InvalidDeploymentError(
                f"deployment {describe_validation_error(error, 'the file')}"
            ) from error

    def to_json(self) -> bytes:
        """Serialize as indented JSON with a trailing newline."""
        return (self.model_dump_json(indent=2) + "\n").encode()
