"""Verifies that a model on chain descends from true aggregates only.

The contracts finalize any digest that enough voters attest. So a node uses a model only after it has computed
that model, and each of its ancestors, itself. Attesting does this anyway; other rounds are recomputed here.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass

from collegium.common.hub_errors import HubError
from contracts.api.lineage import hash_aggregate_inputs
from contracts.digests import ZERO_DIGEST
from contracts.errors import InvalidAdapterError
from contracts.protocol.phase import Phase
from contracts.protocol.views import ProposalView, RoundView
from contracts.task import TaskSpec
from contracts.task.label_correction import merge_mixes
from tier_global.errors import AggregateMismatchError, ChainUnavailableError
from tier_global.node.database import NodeDatabase
from tier_global.rounds.chain_view import JsonRpcChainView
from tier_global.rounds.files import RoundFiles
from tier_global.rounds.scoring import write_next_parent

log = logging.getLogger("collegium.node")


@dataclass(frozen=True)
class Lineage:
    """One task's final rounds on chain, compared with the aggregates that this node computed."""

    task: int
    chain: JsonRpcChainView
    database: NodeDatabase

    def aggregate(self, files: RoundFiles, spec: TaskSpec, number: int, view: RoundView) -> str:
        """Write the aggregate of a round whose parent is verified, and store and return its digest.

        Raises:
            InvalidAdapterError: The accepted proposals have no valid aggregate. That is stored too.
            HubError: A file cannot be downloaded.
        """
        try:
            digest = write_next_parent(files, spec, view.parent_digest, _list_accepted(view))
        except InvalidAdapterError:
            self.database.store_aggregate(self.task, number, _hash_inputs(view), ZERO_DIGEST)
            raise
        if latest := files.read_stated_mixes(spec, _list_accepted(view)):
            earlier = self.database.find_mixes(self.task, view.parent_digest)
            self.database.store_mixes(self.task, digest, merge_mixes(earlier, latest))
        self.database.store_aggregate(self.task, number, _hash_inputs(view), digest)
        return digest

    def verify(
        self,
        files: RoundFiles,
        spec: TaskSpec,
        digest: str,
        last_round: int,
        adopt: Callable[[str], object] = lambda _: None,
    ) -> None:
        """Check a model and its ancestors. An interrupted call resumes at the round that it had reached.

        Args:
            files: Where proposals are downloaded and aggregates are written.
            spec: The task spec.
            digest: The task's model after ``last_round``, according to the chain.
            last_round: The last closed round; 0 if there is none.
            adopt: Moves a file that the node holds elsewhere into ``files``, to save its download.

        Raises:
            AggregateMismatchError: The model or an ancestor is forged.
            HubError: A file cannot be downloaded, so the model stays unverified.
            ChainUnavailableError: The chain cannot be read.
        """
        for number, view in reversed(self._list_unverified(digest, last_round)):
            log.info("recomputing the aggregate of round %d of %d in task %d", number, last_round, self.task)
            inputs = {view.parent_digest, *(each.adapter_digest for each in _list_accepted(view))}
            for each in inputs:
                adopt(each)
            # Also after an earlier mismatch, so that a passing fault of this machine does not end the task.
            try:
                self.aggregate(files, spec, number, view)
            except (HubError, InvalidAdapterError):
                if not self.is_forged(number, view):
                    raise
            if self.is_forged(number, view):
                raise AggregateMismatchError(self.task, number)
            for each in inputs - {view.aggregate_digest}:
                files.remove(each)

    def is_forged(self, number: int, view: RoundView) -> bool:
        """Return whether a round's model is in force, although the node computed another one."""
        return _is_in_force(view) and self._find_own(number, view) not in (None, view.aggregate_digest)

    def _list_unverified(self, digest: str, last_round: int) -> list[tuple[int, RoundView]]:
        """Return the rounds between a model and its last verified ancestor, newest first."""
        found: list[tuple[int, RoundView]] = []
        # By round, not by digest: a forged digest can be that of an earlier, true model.
        for number in range(last_round, 0, -1):
            view = self.chain.round(self.task, number)
            if _is_in_force(view):
                _require_same(view.aggregate_digest, digest)
                if self._find_own(number, view) == digest:
                    return found
                found.append((number, view))
                digest = view.parent_digest
        if last_round:
            _require_same(self.chain.task(self.task).terms.initial_adapter_digest, digest)
        return found

    def _find_own(self, number: int, view: RoundView) -> str | None:
        return self.database.find_aggregate(self.task, number, _hash_inputs(view))


def _require_same(model: str, parent: str) -> None:
    if model != parent:
        raise ChainUnavailableError("the task's rounds changed while they were read; try again")


def _is_in_force(view: RoundView) -> bool:
    return view.phase is Phase.FINAL and not view.is_voided


def _list_accepted(view: RoundView) -> list[ProposalView]:
    return [proposal for proposal in view.proposals if proposal.accepted]


def _hash_inputs(view: RoundView) -> str:
    return hash_aggregate_inputs(view.parent_digest, _list_accepted(view))
