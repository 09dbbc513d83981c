"""A validator's signed verdict on one closed round: lines of text, then their EIP-191 signature.

The file holds exactly the signed text in one canonical form, so a human, this module and ``cast`` all read
the same from it.
"""

import os
from pathlib import Path
from typing import Literal, Self

from pydantic import ValidationError

from collegium.verify.errors import InvalidInputError
from collegium.verify.verdict import Checkpoint
from contracts.errors import InvalidMessageError
from contracts.protocol.deployment import Deployment
from contracts.protocol.messages import Address, TaskNumber
from contracts.protocol.signatures import personal_digest, recover_signer, sign
from contracts.sanitize import describe_validation_error

_TEXT = """Collegium verdict, version 1
validator: {validator}
chain: {chain}
contract: {contract}
task: {task}
round: {round}
block: {block}
block_hash: {block_hash}
model_digest: {model_digest}
result: {result}"""
_MAX_BYTES = 1024


class SignedVerdict(Checkpoint):
    """A validator's statement that a round, closed in a specific block, is correct or wrong."""

    validator: Address
    chain: int
    contract: Address
    """The address of the Rounds contract."""
    task: TaskNumber
    result: Literal["ok", "wrong"]

    @property
    def text(self) -> str:
        """The verdict on a round as the canonical text that the validator signs."""
        return _TEXT.format(**self.model_dump())

    def is_about(self, deployment: Deployment, task: int) -> bool:
        """Return whether the verdict refers to this task of this deployment."""
        return (self.chain, self.contract, self.task) == (deployment.chain_id, deployment.rounds, task)

    def to_file(self, private_key: str) -> bytes:
        """Sign the verdict and return the content of its file."""
        return f"{self.text}\n{sign(personal_digest(self.text), private_key)}\n".encode()

    @classmethod
    def read(cls, path: Path) -> Self:
        """Parse an untrusted verdict file and check its signature.

        Raises:
            InvalidInputError: It is unreadable, malformed, or not signed by the validator that it names.
        """
        try:
            # Open without blocking, in case the file is a named pipe.
            with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK)) as file:
                data = os.read(file.fileno(), _MAX_BYTES)
            text, _, signature = data.decode("ascii", errors="replace").removesuffix("\n").rpartition("\n")
            verdict = cls.model_validate(dict(line.partition(": ")[::2] for line in text.split("\n")[1:]))
            if text != verdict.text or not signature.isalnum() or len(data) == _MAX_BYTES:
                raise InvalidInputError(f"{path} is not a verdict: it is not in the canonical format")
            if recover_signer(personal_digest(text), signature) != verdict.validator:
                raise InvalidInputError(f"{path} is not signed by the validator that it names")
        except ValidationError as error:
            raise InvalidInputError(f"{path} is not a verdict: {describe_validation_error(error)}") from error
        except (OSError, InvalidMessageError) as error:
            raise InvalidInputError(f"{path} is not a verdict: {error}") from error
        return verdict
