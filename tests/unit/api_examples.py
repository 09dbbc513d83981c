"""Whole answers of the hub for tests that care for a few of their fields."""

import json
from pathlib import Path
from typing import Any

from contracts.api.rounds import RoundAnswer

DESCRIPTION = json.loads((Path(__file__).parents[2] / "docs" / "openapi.json").read_text())


def _example(path: str) -> dict[str, Any]:
    return DESCRIPTION["paths"][path]["get"]["responses"]["200"]["content"]["application/json"]["example"]


AN_INTENT = _example("/v1/intents/{intent}")
A_NODE = _example("/v1/nodes/{node}")
A_TASK = _example("/v1/tasks/{task}")
A_ROUND = _example("/v1/tasks/{task}/rounds/{round_number}")
A_PROPOSAL, A_VOTE, AN_ATTESTATION = (A_ROUND[part][0] for part in ("proposals", "votes", "attestations"))


def round_with(**fields: object) -> RoundAnswer:
    """A round in which nothing was handed in, but for the fields given."""
    return RoundAnswer.model_validate(A_ROUND | {"proposals": (), "votes": (), "attestations": ()} | fields)
