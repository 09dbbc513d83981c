"""Where the contracts of one consortium live: chain, addresses, and the block to read events from."""

from typing import Annotated, Self

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from contracts.digests import Digest
from contracts.errors import ProtocolError
from contracts.protocol.abi import ContractName
from contracts.protocol.messages import Address, Domain
from contracts.sanitize import describe_validation_error


class InvalidDeploymentError(ProtocolError):
    """A deployment file does not follow the schema."""

    code = "invalid_deployment"


class Deployment(BaseModel):
    """The addresses of one deployment, as ``collegium hub init`` writes them."""

    model_config = ConfigDict(frozen=True, extra="forbid")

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
    """Keccak-256 of the code at ``randomness`` if it is the consortium's own; None for block hashes."""
    treasury: Address | None = None
    """None in a consortium without money."""
    block: Annotated[int, Field(ge=0)]
    """The first block that can hold an event of these contracts."""
    min_phase_s: Annotated[int, Field(ge=1)] = 1
    """The shortest phase that the contracts take: so terms are checked before anybody signs them."""

    @property
    def addresses(self) -> dict[ContractName, str]:
        """The contracts that clients call; the treasury only where there is one."""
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
    def has_custom_randomness(self) -> bool:
        """Whether the seeds come from the consortium's own contract instead of BlockhashRandomness."""
        return self.randomness_code_hash is not None

    @property
    def committed_contracts(self) -> dict[ContractName, str]:
        """Every contract of this deployment whose code is among the committed artifacts."""
        contracts = self.addresses
        contracts["Settlement"] = self.settlement
        if not self.has_custom_randomness:
            contracts["BlockhashRandomness"] = self.randomness
        return contracts

    @property
    def registry_domain(self) -> Domain:
        """The EIP-712 domain of rotations and enrolments."""
        return Domain(chain_id=self.chain_id, verifying_contract=self.registry)

    @property
    def tasks_domain(self) -> Domain:
        """The EIP-712 domain of approvals and revocations."""
        return Domain(chain_id=self.chain_id, verifying_contract=self.tasks)

    @property
    def rounds_domain(self) -> Domain:
        """The EIP-712 domain of the messages of rounds."""
        return Domain(chain_id=self.chain_id, verifying_contract=self.rounds)

    @classmethod
    def parse(cls, data: bytes) -> Self:
        """The deployment in ``data`` (JSON).

        Raises:
            InvalidDeploymentError: not JSON or not the schema; the message names the field.
        """
        try:
            return cls.model_validate_json(data)
        except ValidationError as error:
            raise InvalidDeploymentError(
                f"deployment {describe_validation_error(error, 'the file')}"
            ) from error

    def to_json(self) -> bytes:
        """The deployment as indented JSON, ending with a line feed."""
        return (self.model_dump_json(indent=2) + "\n").encode()
