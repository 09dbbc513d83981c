"""Swarm learning (doi:10.1038/s41586-021-03583-3): the hospitals take turns at aggregating.

Each site encrypts its update for the aggregator, and the network's server relays it. The server sees only the
average. Every pinned peer must contribute to that: from two averages over different members, the server could
compute one member's update.
"""

import json
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from itertools import chain
from pathlib import Path

from contracts.adapter.manifest import Tensors
from contracts.digests import digest_chunks
from contracts.task import TaskSpec
from tier_local.aggregation.fedavg import federated_average
from tier_local.aggregation.swarm import COUNT_BYTES, Keyring, count_update_bytes, select_aggregator
from tier_local.common.errors import JobFailedError, PolicyRefusalError
from tier_local.common.files import mmap_chunks
from tier_local.common.rules import Rule
from tier_local.messages import Aggregate, FileReference, JobHeader, Train
from tier_local.privacy.keys import SessionKey, SignedKey
from tier_local.site.policy.schema import Policy
from tier_local.site.settings import SiteFile
from tier_local.transfers import FileSource, fetch_file


def require_pinned_swarm(site: SiteFile, policy: Policy, members: Collection[str]) -> None:
    """Raise `PolicyRefusalError` unless the policy pins exactly these members, and this site's own key."""
    if sorted(members) != sorted(policy.peers):
        raise PolicyRefusalError(
            Rule.PEERS, f"the swarm is {sorted(members)}, but the peers are {sorted(policy.peers)}"
        )
    site.require_own_pin(policy, Rule.PEERS)


def create_swarm_key(site: SiteFile, job: JobHeader) -> SessionKey:
    """Return a new key for a job. Members accept each other's only if they got the same header."""
    return SessionKey(site.load_identity(Rule.PEERS), job.model_dump_json())


def build_keyring(own: SessionKey | None, relayed: Mapping[str, SignedKey], policy: Policy) -> Keyring:
    """Verify the keys that the server relayed, given the one with which this site accepted the job.

    Raises:
        JobFailedError: The site has no key.
        PolicyRefusalError: They are not exactly the pinned peers' keys for the same job.
    """
    if own is None:
        raise JobFailedError("the site has no key for the swarm; its process may have restarted")
    if relayed.keys() != policy.peers.keys():
        raise PolicyRefusalError(Rule.PEERS, "the server did not relay exactly one key of each peer")
    own.require_peers(relayed, policy.peers, Rule.PEERS)
    return Keyring(own, relayed)


@dataclass(frozen=True)
class SwarmRound:
    """One site's view of an inner round.

    Attributes:
        spec: The task.
        request: The server's request.
        keyring: The members' verified keys.
        start: The adapter that the inner round starts from.
    """

    spec: TaskSpec
    request: Train | Aggregate
    keyring: Keyring
    start: Tensors

    def encrypt_update(self, adapter: Tensors, records: int) -> Iterator[bytes]:
        """Encrypt the site's adapter together with its weight, so that the server can change neither."""
        chunks = chain([records.to_bytes(COUNT_BYTES)], self.spec.manifest.iter_chunks(adapter))
        return self.keyring.encrypt(select_aggregator(self.spec, self.request), self._context, chunks)

    def aggregate(self, updates: Mapping[str, FileReference], transport: FileSource, folder: Path) -> Tensors:
        """Fetch and decrypt all members' updates, and return their average, with temporary files in `folder`.

        Raises:
            PolicyRefusalError: An update is missing, or was not encrypted for this site and inner round.
            ProtocolError: A member sent a malformed adapter.
        """
        spec = self.spec
        if updates.keys() != self.keyring.peers.keys():
            raise PolicyRefusalError(Rule.PEERS, "the server did not relay exactly one update of each peer")
        adapters, records = [], []
        for sender in sorted(updates):
            message = fetch_file(transport, updates[sender], count_update_bytes(spec), folder)
            plaintext = self.keyring.decrypt(sender, self._context, message, folder)
            records.append(int.from_bytes(plaintext[:COUNT_BYTES]))
            adapters.append(spec.manifest.decode(plaintext[COUNT_BYTES:]))
        average = federated_average(adapters, records, spec, self.start)
        return spec.manifest.decode(mmap_chunks(average, folder))

    @cached_property
    def _context(self) -> str:
        # All must start from the same adapter. Otherwise the server could give all sites but one an adapter
        # that training does not change, and subtract it from the average (arXiv:2111.07380).
        start_digest = digest_chunks(self.spec.manifest.iter_chunks(self.start))
        job = self.request.job
        position = [job.parent_digest, job.round_number, self.request.inner_round.number, job.destination]
        return json.dumps([self.spec.digest, start_digest, position], sort_keys=True)
