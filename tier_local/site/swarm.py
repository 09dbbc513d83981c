"""Swarm learning (doi:10.1038/s41586-021-03583-3): the hospitals take turns at aggregating.

Each site encrypts its update for the aggregator, and the network's server relays it. The server sees only the
average. Every pinned peer must contribute to that: from two averages over different members, the server could
compute one member's update.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import chain
from pathlib import Path

from contracts.adapter.manifest import Tensors
from contracts.digests import digest_chunks
from contracts.task import TaskSpec
from tier_local.aggregation.fedavg import compute_site_weights, federated_average
from tier_local.errors import PolicyRefusalError
from tier_local.files import mmap_chunks
from tier_local.messages import Aggregate, FileReference, Train
from tier_local.rules import Rule
from tier_local.site.policy.peers import OVERHEAD_BYTES, Keyring, format_public_key, load_peer_key
from tier_local.site.policy.schema import Policy
from tier_local.site.settings import SiteFile
from tier_local.transfers import FileSource, fetch_file

_COUNT_BYTES = 8


def select_aggregator(spec: TaskSpec, request: Train | Aggregate) -> str:
    """Return the member that aggregates an inner round. The role moves on with each one."""
    members = sorted(request.job.members)
    return members[request.count_earlier_inner_rounds(spec) % len(members)]


def count_update_bytes(spec: TaskSpec) -> int:
    """Return the size of an encrypted update."""
    return OVERHEAD_BYTES + _COUNT_BYTES + spec.manifest.file_bytes


def load_keyring(site: SiteFile, policy: Policy, members: Sequence[str]) -> Keyring:
    """Return the site's private key and its peers' public keys, for a swarm with these members.

    Raises:
        PolicyRefusalError: The policy pins other peers, or another key for this site.
    """
    peers, key = policy.peers, load_peer_key(site.state_folder)
    if sorted(members) != sorted(peers):
        raise PolicyRefusalError(
            Rule.PEERS, f"the swarm is {sorted(members)}, but the peers are {sorted(peers)}"
        )
    if peers.get(site.site) != format_public_key(key):
        raise PolicyRefusalError(
            Rule.PEERS, f"peers.{site.site} is not the key of `collegium hospital peer-key`"
        )
    return Keyring(site.site, key, peers)


@dataclass(frozen=True)
class SwarmRound:
    """One site's view of an inner round.

    Attributes:
        spec: The task.
        request: The server's request.
        keyring: The keys that the site's policy pins.
        start: The adapter that the inner round starts from.
    """

    spec: TaskSpec
    request: Train | Aggregate
    keyring: Keyring
    start: Tensors

    def encrypt_update(self, adapter: Tensors, records: int) -> Iterator[bytes]:
        """Encrypt the site's adapter together with its weight, so that the server can change neither."""
        chunks = chain([records.to_bytes(_COUNT_BYTES)], self.spec.manifest.iter_chunks(adapter))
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
            records.append(int.from_bytes(plaintext[:_COUNT_BYTES]))
            adapters.append(spec.manifest.decode(plaintext[_COUNT_BYTES:]))
        average = federated_average(adapters, compute_site_weights(spec.training, records), spec, self.start)
        return spec.manifest.decode(mmap_chunks(average, folder))

    @cached_property
    def _context(self) -> str:
        # All must start from the same adapter. Otherwise the server could give all sites but one an adapter
        # that training does not change, and subtract it from the average (arXiv:2111.07380).
        start_digest = digest_chunks(self.spec.manifest.iter_chunks(self.start))
        job = self.request.job
        position = [job.parent_digest, job.round_number, self.request.inner_round.number, job.destination]
        return json.dumps([self.spec.digest, start_digest, position], sort_keys=True)
