"""The first hospital of a `LocalWorld`, with a policy, to which a test sends training requests."""

import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from contracts.job import PARENT
from contracts.task import TaskSpec
from tests.support.local_policies import ANY_TASK, approve_if_open, policy_fields
from tests.support.local_world import LocalWorld
from tests.support.replies import decode_success
from tests.support.site_requests import build_request
from tests.support.transport_double import TransportDouble
from tier_local.learning.data.records import read_records_by_line
from tier_local.messages import Meta, encode_request
from tier_local.site.cache import SiteCache
from tier_local.site.handlers import handle_request
from tier_local.site.policy import consent
from tier_local.site.settings import SiteFile
from tier_local.transfers import fetch_adapter, publish_chunks


@dataclass
class TrainingSite:
    """A site in the test's process. Every inner round starts from the initial adapter."""

    world: LocalWorld
    spec: TaskSpec
    cache: SiteCache = field(default_factory=SiteCache)
    transport: TransportDouble = field(default_factory=TransportDouble)

    @property
    def state(self) -> Path:
        return self.world.folder / "state"

    def permit(self, **changes: Any) -> None:
        """Write a permissive policy with `changes`; `work` needs only the limits that are set."""
        work = policy_fields()["work"] | changes.get("work", {})
        fields = policy_fields([ANY_TASK, self.spec.digest], **changes | {"work": work})
        (self.world.folder / "policy.json").write_text(json.dumps(fields))

    def request(self, inner_round: int = 1, **changes: Any) -> Meta:
        """Send a training request with `changes`, and return the reply."""
        folder, spec = self.world.folder, self.spec
        site = SiteFile(
            site="hospital-1",
            data_folder=self.world.hospital(1),
            model_cache=self.world.model_cache,
            threads=1,
            progress_file=folder / "progress",
            policy_file=folder / "policy.json",
            state_folder=self.state,
        )
        approve_if_open(site.policy_file, spec)
        parent = spec.manifest.decode(self.world.initial_adapter_file.read_bytes())
        adapters = {PARENT: publish_chunks(self.transport, spec.manifest.iter_chunks(parent), folder)}
        request = build_request(spec, inner_round=inner_round, **({"adapters": adapters} | changes))
        return handle_request(site, encode_request(request), self.transport, self.cache)

    def train(self, inner_round: int = 1, **changes: Any) -> tuple[bytes, dict[str, Any]]:
        """Send a training request that must succeed, and return the adapter's file and the metrics."""
        reply, manifest = decode_success(self.request(inner_round, **changes)), self.spec.manifest
        assert reply.adapter is not None
        adapter = fetch_adapter(self.transport, manifest, reply.adapter, self.world.folder)
        return manifest.encode(adapter), reply.model_dump(exclude={"adapter"})

    def withdraw_first_record(self) -> set[bytes]:
        """Withdraw consent for the first training record, and return its hash."""
        with consent.open_ledger(self.state) as ledger:
            hashes = ledger.hash_records([read_records_by_line(self.world.hospital(1) / "train.jsonl")[1]])
            ledger.withdraw(hashes, 1)
        return hashes
