"""What a local run is made of: the demo's real model and data, or the tiny ones of the end-to-end test."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import Literal, Self

TOKEN = 10**18
"""Base units of one token."""
POOL, COLLATERAL = 3_000 * TOKEN, 1_000 * TOKEN
"""Of a run with money."""
MIN_PHASE_S = 10

NETWORK_NAMES = ("oncology", "internal", "senses", "perinatal")
"""The hospital networks of a local run, in the order of the data's specialties."""
HOSPITALS_PER_NETWORK = 2

_HERE = Path(__file__).parent


class InnerMode(StrEnum):
    """Where the networks' inner rounds run."""

    SIMULATOR = "simulator"
    """In NVFlare's simulator, started anew for each round."""
    DEPLOYED = "deployed"
    """In each network's own federation, up across the rounds."""


@dataclass(frozen=True)
class Profile:
    """One kind of run; ``terms`` are the task's, but for its digests and its gate."""

    name: Literal["demo", "tiny"]
    draft: Path
    terms: Mapping[str, int]
    networks: tuple[str, ...] = NETWORK_NAMES

    def with_terms(self, **terms: int) -> Self:
        """The same with some other terms."""
        return replace(self, terms={**self.terms, **terms})


DEMO = Profile(
    name="demo",
    draft=_HERE / "icd10_task.json",
    terms={
        "rounds": 3,
        "proposers": 3,
        "voters": 4,
        "min_seats": 4,
        "tolerance_micronats": 250_000,
        # Phases end early when all is in; a busy machine may need minutes to start the process of a node.
        "training_s": 900,
        "committing_s": 900,
        "revealing_s": 600,
        "attesting_s": 600,
        # The payout waits for it. A consortium takes days.
        "appeal_s": MIN_PHASE_S,
        "notice_s": 0,
        "not_before_unix_s": 0,
    },
)

# Fewer of everything: what takes time here is not the tiny model but starting NVFlare for each inner job.
TINY = replace(DEMO, name="tiny", draft=_HERE / "tiny_task.json").with_terms(
    rounds=1, proposers=2, voters=3, training_s=300, committing_s=300, revealing_s=300, attesting_s=300
)

PROFILES: Mapping[str, Profile] = {profile.name: profile for profile in (DEMO, TINY)}
