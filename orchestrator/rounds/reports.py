"""Reads the training reports and sizes that networks submit with their proposals."""

from collections import Counter

from pydantic import ValidationError

from collegium.common.web.errors import ApiError, NotFoundError, TooLargeError
from contracts.aggregation.spec import get_weighting
from contracts.api.models import NetworkReportResponse
from contracts.errors import ProtocolError
from contracts.task.proposal import weigh_proposals
from orchestrator.artifacts.checks import load_spec
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.chain.projection.state import RoundState

_MAX_REPORT_BYTES = 1 << 16


def read_report(artifacts: ArtifactStore, digest: str) -> NetworkReportResponse | None:
    """Read a training report. Return None if it is missing, too large or invalid."""
    try:
        return NetworkReportResponse.model_validate_json(artifacts.read(digest, _MAX_REPORT_BYTES))
    except (NotFoundError, TooLargeError, ValidationError):
        return None


def compute_weight_shares(artifacts: ArtifactStore, spec_digest: str, state: RoundState) -> dict[str, float]:
    """Return each accepted proposal's share of a round's total weight, by node.

    Identical proposals split one share. The result is empty unless the task weights networks by size and the
    hub has all files.
    """
    accepted = {each.node: each.adapter_digest for each in state.accepted}
    copies = Counter(accepted.values())
    try:
        spec = load_spec(artifacts, spec_digest)
        if get_weighting(spec.aggregation) == "equal":
            return {}
        weights = weigh_proposals(
            spec, copies, lambda digest, size: b"".join(artifacts.chunks(digest, 0, size))
        )
    except (ApiError, ProtocolError):
        return {}
    total = sum(each.weight for each in weights.values())
    return {node: weights[digest].weight / total / copies[digest] for node, digest in accepted.items()}
