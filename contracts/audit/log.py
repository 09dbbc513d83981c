"""Row format of the hash-chained audit logs of the hub, and of a node's or a hospital's API.

See ``hash_chain`` for how rows are linked. Merkle leaves are hashed twice, so that an inner node cannot be
passed off as a leaf.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import IO, Annotated, Literal, Self

from eth_abi.abi import encode
from eth_utils.crypto import keccak
from pydantic import StringConstraints, ValidationError
from pydantic_core import from_json

from contracts.audit.hash_chain import ChainedRow, LogModel, SafeInteger
from contracts.digests import Digest
from contracts.errors import ProtocolError
from contracts.protocol.messages import Address
from contracts.sanitize import describe_validation_error

ShortText = Annotated[str, StringConstraints(min_length=1, max_length=200)]
AuditOutcome = Literal["done", "refused", "started"]
"""Only nodes and hospitals log `started`: their changes are not made in the log's own transaction."""

_MAX_LINE_BYTES = 1 << 16


class InvalidAuditRowError(ProtocolError):
    """A line is not a valid audit log row."""

    code = "invalid_audit_row"


class AuditEntry(LogModel):
    """An operation that the hub performed or refused. Never contains secrets or request bodies."""

    time_unix_s: SafeInteger
    principal: ShortText
    """The caller's name at the hub, or ``anonymous``."""
    role: ShortText
    operation: ShortText
    """The OpenAPI operation ID, or the name of the CLI command."""
    task: SafeInteger | None = None
    round: SafeInteger | None = None
    node: Address | None = None
    outcome: AuditOutcome
    reason: ShortText | None = None
    """The error code of a refusal, the name of what was changed, or for a restore, which rows were lost."""
    correlation_id: ShortText
    body_digest: Digest | None = None
    """SHA-256 of the request body. None if the body may contain a guessable secret."""


class AuditRow(ChainedRow, AuditEntry):
    """An audit entry with its row number and chain hashes."""

    @classmethod
    def parse(cls, line: str | bytes) -> Self:
        """Parse a row from one line of JSON.

        Raises:
            InvalidAuditRowError: The line is not a valid row. The message names the field.
        """
        try:
            return cls.model_validate_json(line)
        except ValidationError as error:
            raise InvalidAuditRowError(describe_validation_error(error, "the line")) from error

    def leaf(self) -> bytes:
        """Return the row's Merkle leaf: ``keccak256(keccak256(abi.encode(number, hash)))``."""
        return keccak(keccak(encode(["uint64", "bytes32"], [self.number, bytes.fromhex(self.hash[2:])])))


def read_rows(file: IO[bytes], *, checks_fields: bool = True) -> Iterator[AuditRow]:
    """Yield the rows of an exported audit log.

    Args:
        file: The export, in JSON Lines format.
        checks_fields: If False, skip validation, so that one malformed row does not hide later findings.

    Raises:
        InvalidAuditRowError: A line cannot be parsed. The message gives its number.
    """
    for number, line in enumerate(iter(lambda: file.readline(_MAX_LINE_BYTES), b""), start=1):
        try:
            yield AuditRow.parse(line) if checks_fields else AuditRow.model_construct(**from_json(line))
        except (ValueError, TypeError) as error:
            raise InvalidAuditRowError(f"line {number} is not a valid audit log row: {error}") from error


def epoch_root(rows: Iterable[AuditRow]) -> str:
    """Return the Merkle root that anchors a range of audit log rows on chain.

    Args:
        rows: At least one row, in order.
    """
    return "0x" + merkle_root([row.leaf() for row in rows]).hex()


def merkle_root(leaves: Sequence[bytes]) -> bytes:
    """Return the root of a tree for OpenZeppelin's ``MerkleProof``: keccak256 over sorted pairs.

    There must be at least one leaf. Leaves keep their order, and an unpaired last node moves up unchanged.
    """
    layer = list(leaves)
    while len(layer) > 1:
        pairs = (sorted(layer[at : at + 2]) for at in range(0, len(layer), 2))
        layer = [keccak(b"".join(pair)) if len(pair) == 2 else pair[0] for pair in pairs]
    return layer[0]
