"""Site side of secure aggregation: keeps a finished result, and releases it only as part of a sum.

1. The site trains or evaluates, and replies with a signed key. Most drop-outs happen here, and cost nothing.
2. The server relays the keys. The site uploads its masked values, and signs the cohort.
3. The server relays the signatures. The site logs the cohort, and reveals the seed of its self mask.

`workflow` is the server's side, and `privacy.masking` the cryptography.
"""

import json
from collections.abc import Iterable, Iterator, Sequence

import numpy as np

from contracts.aggregation.blocks import Float64Array
from contracts.digests import digest_chunks
from contracts.task import TaskSpec
from contracts.task.training import MIN_MASKING_SITES
from tier_local.aggregation import masked_sums
from tier_local.aggregation.fedavg import compute_site_weights
from tier_local.errors import PolicyRefusalError
from tier_local.messages import PARENT, Assignment, MaskRequest, Reply, SiteFile, UnmaskRequest
from tier_local.privacy.masking import Identity, MaskingSession, dither
from tier_local.rules import Rule
from tier_local.site.adapters import SiteAdapters
from tier_local.site.policy.enforcer import Enforcer, SiteResult
from tier_local.transfers import FileTransport, fetch_adapter, publish_chunks


class PendingResult:
    """A finished result that waits in memory to be masked.

    The constructor logs its release. With differential privacy, the first unmasking does.

    Attributes:
        reply: The site's first message, with its key.
    """

    def __init__(
        self,
        site: SiteFile,
        spec: TaskSpec,
        assignment: Assignment,
        adapters: SiteAdapters,
        result: SiteResult,
        enforcer: Enforcer,
    ) -> None:
        # A private result uses up its charge only when it is unmasked, so that failed attempts are free.
        self._deferred_enforcer = None if spec.privacy is None else enforcer
        if spec.privacy is None:
            enforcer.release_result(result)
        else:
            enforcer.log_dry_run()
        self._remaining_parts = ["vote"] if result.adapter is None else [*masked_sums.list_parts(spec)]
        self._site, self._spec, self._result, self._start = site, spec, result, adapters.distinct[PARENT]
        self._work, self._permissions = _describe_work(assignment), enforcer.hash_permissions()
        # Hashed as received. A server that gave all sites but one an adapter that training does not change
        # could otherwise subtract them from the sum (arXiv:2111.07380).
        digests = {
            name: digest_chunks(spec.manifest.iter_chunks(each)) for name, each in adapters.distinct.items()
        }
        self._start_digest, records = digests[PARENT], int(result.metrics.get("records", 0))
        context = json.dumps([self._work, digests, adapters.aliases], sort_keys=True)
        self._session = MaskingSession(_load_identity(site), context, records)
        self.reply = Reply(
            records=records,
            masking_key=self._session.signed_key,
            earlier_cohort=enforcer.find_cohort(self._start_digest),
        )

    def respond(self, assignment: Assignment, enforcer: Enforcer, transport: FileTransport) -> Reply:
        """Mask the result or reveal its self mask, as the assignment requests.

        Raises:
            PolicyRefusalError: The request could expose the result, or the policy or consent has changed.
        """
        if _describe_work(assignment) != self._work:
            raise PolicyRefusalError(Rule.SECURE_AGGREGATION, "the request is not for the site's last result")
        if enforcer.hash_permissions() != self._permissions:
            raise PolicyRefusalError(Rule.CONSENT, "the policy or the withdrawals changed during the job")
        if isinstance(assignment.masking, UnmaskRequest):
            seed = self._session.reveal(assignment.masking.signatures)
            if self._deferred_enforcer is not None:
                self._deferred_enforcer.release_result(self._result)
                self._deferred_enforcer = None
            enforcer.log_unmasking(self._start_digest, self._session.cohort)
            del self._remaining_parts[:1]
            return Reply(self_mask_seed=seed)
        assert assignment.masking is not None
        return self._mask(assignment.masking, assignment, enforcer, transport)

    def _mask(
        self, request: MaskRequest, assignment: Assignment, enforcer: Enforcer, transport: FileTransport
    ) -> Reply:
        spec, trained, folder = self._spec, self._result.adapter, self._site.progress_file.parent
        # Each sum is made once. The server chooses the B of `lora_A`, and could otherwise probe with many.
        if request.part not in self._remaining_parts[:1]:
            raise PolicyRefusalError(Rule.SECURE_AGGREGATION, f"{request.part} is not the job's next sum")
        # Refuse before signing, or the peers would commit themselves to a cohort that can never finish.
        if (earlier := enforcer.find_cohort(self._start_digest)) not in ((), tuple(sorted(request.keys))):
            raise PolicyRefusalError(
                Rule.SECURE_AGGREGATION, f"only {', '.join(earlier)} may be summed again"
            )
        label, fitted = str(request.part), self._start
        if request.part == "lora_A":
            fitted = fetch_adapter(transport, spec.manifest, assignment.adapters[PARENT], folder)
            label += digest_chunks(spec.manifest.iter_chunks(fitted))
        signature = self._session.join(request.keys, label, *_read_pins(enforcer, request.keys))
        if trained is None:
            chunks = self._session.mask(
                masked_sums.iter_vote_terms(self._result.sums), masked_sums.VOTE_RESOLUTION
            )
        else:
            # From signed counts: a server that chose the weights could give all to one site.
            weights = compute_site_weights(spec.training, [key.records for key in request.keys.values()])
            share = weights[list(request.keys).index(self._site.site)] / sum(weights)
            terms = masked_sums.iter_update_terms(spec, request.part, trained, self._start, fitted)
            weighted: Iterator[Float64Array] = (share * each for each in _log_overflow(terms, enforcer))
            if request.part == "lora_A":
                secret = digest_chunks(spec.manifest.iter_chunks(trained))
                weighted = dither(weighted, masked_sums.UPDATE_RESOLUTION, secret + label)
            chunks = self._session.mask(weighted, masked_sums.UPDATE_RESOLUTION)
        return Reply(adapter=publish_chunks(transport, chunks, folder), cohort_signature=signature)


def require_pinned_peers(site: SiteFile, members: Sequence[str], enforcer: Enforcer) -> None:
    """Raise `PolicyRefusalError`, before any work, if the site could not mask a result for these sites."""
    peers, min_sites = _read_pins(enforcer, [site.site, *members])
    if peers.get(site.site) != (own := _load_identity(site).fingerprint):
        raise PolicyRefusalError(
            Rule.SECURE_AGGREGATION, f"secure_aggregation.peers.{site.site} must be {own}"
        )
    if 0 < len(members) < min_sites or set(members) - peers.keys():
        raise PolicyRefusalError(
            Rule.SECURE_AGGREGATION,
            f"the job's sites ({', '.join(members)}) are fewer than min_sites, or not all pinned as peers",
        )


def _read_pins(enforcer: Enforcer, sites: Iterable[str]) -> tuple[dict[str, str], int]:
    """Return the pinned fingerprints and the smallest cohort."""
    if (settings := enforcer.secure_aggregation()) is not None:
        return settings.peers, settings.min_sites
    return {site: Identity.for_simulation(site).fingerprint for site in sites}, MIN_MASKING_SITES


def _load_identity(site: SiteFile) -> Identity:
    if site.key_file is not None:
        return Identity.from_pem(site.site, site.key_file.read_bytes())
    if not site.is_simulated:
        raise PolicyRefusalError(Rule.SECURE_AGGREGATION, "the site has no certificate to sign with")
    return Identity.for_simulation(site.site)


def _describe_work(assignment: Assignment) -> str:
    fields = {"kind", "spec", "parent_digest", "round_number", "inner_round", "destination"}
    return assignment.model_dump_json(include=fields)


def _log_overflow(terms: Iterable[Float64Array], enforcer: Enforcer) -> Iterator[Float64Array]:
    """Pass the terms on. Clipping or refusing large ones would tell the server about a single site."""
    count = 0
    for term in terms:
        count += int((~(np.abs(term) <= masked_sums.MAX_CHANGE)).sum())
        yield term
    if count:
        enforcer.log_locally(
            f"{count} values exceed ±{masked_sums.MAX_CHANGE:g}, so the masked sum may be corrupt"
        )
