"""Rebuilding a round's parent from compressed proposals, for a node that did not attest it."""

import logging
from collections.abc import Iterable
from itertools import islice

from contracts.errors import InvalidAdapterError
from contracts.protocol.phase import Phase
from contracts.protocol.views import RoundView
from contracts.task import TaskSpec
from contracts.task.proposal import get_proposal_format
from tier_global.node.round_folder import RoundFolder
from tier_global.rounds.files import RoundFileMissingError
from tier_global.rounds.scoring import write_next_parent

MAX_EARLIER_ROUNDS = 8

log = logging.getLogger("collegium.node")


def rebuild_parent(folder: RoundFolder, spec: TaskSpec, digest: str, earlier: Iterable[RoundView]) -> None:
    """Compute a missing parent from an older one and the proposals since, if these are the smaller download.

    Otherwise the parent stays missing, and is downloaded on first use. Files are stored under their own
    digests, so a wrong result is never taken for the parent.

    Args:
        folder: The round's folder. The earlier rounds' folders must not be pruned yet.
        spec: The task spec.
        digest: The parent's digest on chain.
        earlier: The task's earlier rounds, newest first. Read only as far as needed.

    Raises:
        HubError: The hub is unavailable.
    """
    for view in _find_missed_rounds(folder, spec, digest, earlier):
        accepted = [proposal for proposal in view.proposals if proposal.accepted]
        for proposal in accepted:
            folder.adopt(proposal.adapter_digest)
        try:
            write_next_parent(folder.files, spec, view.parent_digest, accepted)
        except (RoundFileMissingError, InvalidAdapterError) as error:
            log.warning("cannot rebuild the parent from proposals, so it is downloaded whole: %s", error)
            return


def _find_missed_rounds(
    folder: RoundFolder, spec: TaskSpec, digest: str, earlier: Iterable[RoundView]
) -> list[RoundView]:
    """Return the final rounds that lead from a local parent to ``digest``, oldest first, or none."""
    spare_proposals = (spec.manifest.file_bytes - 1) // get_proposal_format(spec).file_bytes
    if not spare_proposals:
        return []
    missed: list[RoundView] = []
    for view in islice(earlier, MAX_EARLIER_ROUNDS):
        if view.phase is not Phase.FINAL or view.aggregate_digest != digest:
            continue
        spare_proposals -= sum(proposal.accepted for proposal in view.proposals)
        if spare_proposals < 0:
            break
        missed.insert(0, view)
        digest = view.parent_digest
        if folder.adopt(digest):
            return missed
    return []
