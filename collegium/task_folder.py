"""A built task: its spec, initial adapter and terms in a folder, from which it is submitted to a hub."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from collegium.client.api import Client
from collegium.common.system.text_file import read_text
from contracts.api.council import GovernanceActionResponse
from contracts.digests import file_digest
from contracts.errors import InvalidAdapterError, InvalidTaskSpecError
from contracts.protocol.terms import InvalidTermsError, Terms, convert_nats
from contracts.task import MAX_SPEC_BYTES, TaskSpec
from contracts.task.probes import PROBES_FILE

SPEC_FILE, ADAPTER_FILE, TERMS_FILE = "task.json", "adapter.safetensors", "terms.json"


@dataclass(frozen=True)
class BuiltTask:
    """A task's complete spec and its on-chain terms, and the folder with its initial adapter."""

    spec: TaskSpec
    terms: Terms
    folder: Path

    @classmethod
    def read(cls, folder: Path, /, **terms: object) -> Self:
        """Read a folder that `Task.build` wrote. `terms` override those in it.

        Raises:
            OSError: A file is unreadable.
            ProtocolError: The spec or the terms are invalid, or the adapter is not the spec's.
        """
        spec = TaskSpec.parse(read_text(folder / SPEC_FILE, MAX_SPEC_BYTES).encode())
        if file_digest(folder / ADAPTER_FILE) != spec.initial_adapter_digest:
            raise InvalidAdapterError(
                f"{folder / ADAPTER_FILE} does not match the spec's digest {spec.initial_adapter_digest}",
                "digest_mismatch",
            )
        if spec.probes and file_digest(folder / PROBES_FILE) != spec.probes.digest:
            raise InvalidTaskSpecError(
                f"{folder / PROBES_FILE} does not have the digest {spec.probes.digest}"
            )
        if (file := folder / TERMS_FILE).exists():
            try:
                stored = {**json.loads(read_text(file))}
            except (TypeError, ValueError) as error:
                raise InvalidTermsError(f"{file} is not a JSON object") from error
            terms = convert_nats(stored) | convert_nats(terms)
        return cls(spec, spec.build_terms(**terms), folder)

    @property
    def adapter_file(self) -> Path:
        """The adapter that the first round starts from."""
        return self.folder / ADAPTER_FILE

    @property
    def probes_file(self) -> Path:
        """The probe records, if the spec names any."""
        return self.folder / PROBES_FILE

    def upload(self, hub: Client) -> None:
        """Store the spec, the initial adapter and any probe records at the hub."""
        if self.spec.probes:
            hub.upload(self.spec.probes.digest, self.probes_file)
        hub.upload_bytes(self.spec.digest, self.spec.canonical_bytes())
        hub.upload(self.spec.initial_adapter_digest, self.adapter_file)

    def submit(self, hub: Client) -> GovernanceActionResponse:
        """Upload the task, and return the governance action that creates it once the council has signed.

        Args:
            hub: A client with an admin's token.

        Raises:
            ProtocolError: The task lacks a name or a purpose.
        """
        self.spec.require_name_and_purpose()
        self.upload(hub)
        return hub.create_task(name=self.spec.name, terms=self.terms)
