"""Site side of secure aggregation: keeps a finished result, and lets it leave only as part of a sum.

1. The site trains or evaluates, and replies with a signed key. Most drop-outs happen here, and cost nothing.
2. The server relays the keys. The site uploads its masked values, and signs the cohort.
3. The server relays the signatures. The site logs the cohort, and reveals the seed of its self mask.

With shared noise, a site adds its noise in step 2, when it knows the cohort of n sites. It adds 1/n of the
variance if it relies on all the others, and otherwise all of it. Nobody adds less than 1/n, so every sum has
the whole noise. After a drop-out, the remaining sites draw larger shares.

`permit` decides whether a step may be taken, and `privacy.masking` has the cryptography.
"""

import json
import math
from collections.abc import Iterable, Iterator, Sequence

import numpy as np

from contracts.aggregation.blocks import Float64Array
from contracts.digests import digest_chunks
from contracts.job import PARENT
from contracts.task import TaskSpec
from tier_local.aggregation import masked_sums
from tier_local.aggregation.fedavg import compute_site_weights
from tier_local.aggregation.votes import compute_vote_scales
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.parallel import map_in_threads
from tier_local.common.rules import Rule
from tier_local.messages import Mask, Request, Unmask
from tier_local.privacy.masking import MaskingSession, dither
from tier_local.privacy.noise import sample_gaussian
from tier_local.site.adapters import SiteAdapters
from tier_local.site.policy.schema import Policy
from tier_local.site.results import MaskedValues, MaskingKey, MaskSeed, SiteVote, Update
from tier_local.site.settings import SiteFile
from tier_local.transfers import FileSource, fetch_adapter


class PendingResult:
    """A finished result that waits in memory to be masked.

    Its methods raise `PolicyRefusalError` if a request could expose the result.

    Attributes:
        key: The site's first message.
    """

    def __init__(
        self,
        site: SiteFile,
        spec: TaskSpec,
        request: Request,
        adapters: SiteAdapters,
        result: Update | SiteVote,
        records: int,
    ) -> None:
        self._site, self._spec, self._start = site, spec, adapters.distinct[PARENT]
        self._remaining_parts = ["vote"] if isinstance(result, SiteVote) else [*masked_sums.list_parts(spec)]
        # Hashed as received. A server that gave all sites but one an adapter that training does not change
        # could otherwise subtract them from the sum (arXiv:2111.07380).
        digests = {
            name: digest_chunks(spec.manifest.iter_chunks(each)) for name, each in adapters.distinct.items()
        }
        context = json.dumps([describe_work(request), digests, adapters.aliases], sort_keys=True)
        self._counts: tuple[int, ...] = ()
        self._session = MaskingSession(site.load_identity(Rule.SECURE_AGGREGATION), context, records)
        self.key = MaskingKey(result, self._session.signed_key, digests[PARENT])

    def mask(self, request: Mask, policy: Policy, files: FileSource, counts: tuple[int, ...]) -> MaskedValues:
        """Mask the result for one sum with peers that the policy pins, and sign their cohort.

        Args:
            request: The server's request, whose keys are verified here.
            policy: The hospital's policy.
            files: Has the request's adapter.
            counts: The result of `Permit.select_counts`, from which the site's weight follows.
        """
        spec, result = self._spec, self.key.held
        # Each sum is made once. The server chooses the B of `lora_A`, and could otherwise probe with many.
        if request.part not in self._remaining_parts[:1]:
            raise PolicyRefusalError(Rule.SECURE_AGGREGATION, f"{request.part} is not the job's next sum")
        label, fitted = str(request.part), self._start
        if request.part == "lora_A":
            fitted = fetch_adapter(files, spec.manifest, request.adapters[PARENT], self._site.work_folder)
            label += digest_chunks(spec.manifest.iter_chunks(fitted))
        if spec.shares_noise and isinstance(result, Update):
            self._counts = counts
            return self._mask_with_noise(request, policy, result)
        signature = self._session.join(request.keys, label, policy.peers, _get_min_sites(policy))
        self._counts, position = counts, sorted(request.keys).index(self._site.site)
        if isinstance(result, SiteVote):
            factor = compute_vote_scales(counts)[position]
            terms = masked_sums.iter_vote_terms(
                {name: each.scale(factor) for name, each in result.sums.items()}
            )
            return MaskedValues(self._session.mask(terms, masked_sums.VOTE_RESOLUTION), signature)
        weights = compute_site_weights(spec, counts)
        share = weights[position] / sum(weights)
        terms = masked_sums.iter_update_terms(spec, request.part, result.adapter, self._start, fitted)
        weighted: Iterator[Float64Array] = (share * each for each in _log_overflow(terms, self._site))
        if request.part == "lora_A":
            secret = digest_chunks(spec.manifest.iter_chunks(result.adapter))
            weighted = dither(weighted, masked_sums.UPDATE_RESOLUTION, secret + label)
        return MaskedValues(self._session.mask(weighted, masked_sums.UPDATE_RESOLUTION), signature)

    def unmask(self, request: Unmask) -> MaskSeed:
        """Finish the current sum, if all of its sites have signed the same cohort."""
        seed = self._session.reveal(request.signatures)
        del self._remaining_parts[:1]
        return MaskSeed(seed, self._session.cohort, self._counts)

    def _mask_with_noise(self, request: Mask, policy: Policy, gradient: Update) -> MaskedValues:
        spec, keys = self._spec, request.keys
        assert spec.privacy is not None
        if spec.training.secure_aggregation:
            signature = self._session.join(keys, request.part, policy.peers, _get_min_sites(policy))
        else:
            signature = self._session.join(keys, request.part, peers=None, min_sites=1)
        pins = {name: policy.peers.get(name) for name in policy.grants[spec.digest].relies_on}
        pins[self._site.site] = self.key.key.fingerprint
        others = sorted(name for name, key in keys.items() if key.fingerprint != pins.get(name))
        if others and request.inner_round.number == 1:
            self._site.log_locally(
                f"adding all of the noise, because of {', '.join(others)}: "
                "not named in the approval, or not with the key that `peers` pins"
            )
        std = spec.privacy.noise_multiplier / math.sqrt(1 if others else len(keys))
        std = std if self._site.adds_noise else 0.0
        terms = masked_sums.iter_update_terms(spec, request.part, gradient.adapter, self._start, self._start)
        noisy = map_in_threads(lambda each: each + sample_gaussian(each.size, std), terms, self._site.threads)
        return MaskedValues(self._session.mask(noisy, masked_sums.NOISY_RESOLUTION), signature)


def require_pinned_peers(site: SiteFile, policy: Policy, members: Sequence[str]) -> None:
    """Raise `PolicyRefusalError`, before any work, if the site could not mask a result for these sites."""
    site.require_own_pin(policy, Rule.SECURE_AGGREGATION)
    if 0 < len(members) < _get_min_sites(policy) or set(members) - policy.peers.keys():
        raise PolicyRefusalError(
            Rule.SECURE_AGGREGATION,
            f"the job's sites ({', '.join(members)}) are fewer than min_sites, or not all pinned as peers",
        )


def describe_work(request: Request) -> str:
    """Return what all requests for one result, and all sites of one sum, must have in common."""
    job = {"kind", "spec", "parent_digest", "round_number", "destination"}
    return request.model_dump_json(include={"job": job, "inner_round": {"number"}})


def _get_min_sites(policy: Policy) -> int:
    # A policy without this setting permits no masked task.
    assert policy.secure_aggregation is not None
    return policy.secure_aggregation.min_sites


def _log_overflow(terms: Iterable[Float64Array], site: SiteFile) -> Iterator[Float64Array]:
    """Pass the terms on. Clipping or refusing large ones would tell the server about a single site."""
    count = 0
    for term in terms:
        count += int((~(np.abs(term) <= masked_sums.MAX_CHANGE)).sum())
        yield term
    if count:
        site.log_locally(
            f"{count} values exceed ±{masked_sums.MAX_CHANGE:g}, so the masked sum may be corrupt"
        )
