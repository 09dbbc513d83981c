"""Complete hub responses for tests that care about only a few fields."""

import json
from typing import Any

from contracts.api.rounds import RoundResponse
from contracts.protocol.views import RoundView
from tests.support.paths import REPOSITORY

DESCRIPTION = json.loads((REPOSITORY / "docs/openapi.json").read_text())


def _example(path: str) -> dict[str, Any]:
    return DESCRIPTION["paths"][path]["get"]["responses"]["200"]["content"]["application/json"]["example"]


AN_INTENT = _example("/v1/intents/{intent}")
A_NODE = _example("/v1/nodes/{node}")
A_TASK = _example("/v1/tasks/{task}")
A_ROUND = _example("/v1/tasks/{task}/rounds/{round_number}")
A_PROPOSAL, A_VOTE, AN_ATTESTATION = (A_ROUND[part][0] for part in ("proposals", "votes", "attestations"))


def round_with(**fields: object) -> RoundResponse:
    """Return a round without submissions, overridden by ``fields``."""
    return RoundResponse.model_validate(
        A_ROUND
        | dict.fromkeys(("sealed", "proposals", "votes", "attestations", "points", "faults"), ())
        | fields
    )


def build_round_response(task: int, round_number: int, view: RoundView) -> RoundResponse:
    """Return the hub's response for a chain view of a round, with the fields a coordinator reads."""
    same = ("phase", "parent_digest", "context", "deadline_unix_s", "is_voided", "proposers", "voters")
    return round_with(
        task=task,
        round=round_number,
        **{name: getattr(view, name) for name in same},
        sealed=[each.node for each in (*view.seals, *view.proposals)],
        proposals=[
            A_PROPOSAL | vars(each) | {"standing": each.standing.name.lower() if each.standing else None}
            for each in view.proposals
        ],
        votes=[vars(each) for each in view.votes],
        attestations=[vars(each) for each in view.attestations if each.attested],
    )
