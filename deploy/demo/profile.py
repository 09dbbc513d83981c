"""Demo profiles: a real model with ICD-10 data, or a tiny random model for tests."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal, Self

from collegium.common.cli.output import CommandError
from contracts.task.training import MIN_MASKING_SITES
from deploy.consortium.layout import MIN_PHASE_S

ProfileName = Literal["demo", "tiny"]
NETWORK_NAMES = ("oncology", "internal", "senses", "perinatal")
"""The hospital networks, in the order of ``icd10.SPECIALTIES``."""
HOSPITALS_PER_NETWORK = 2
DEMO_PARAMETERS = 135_000_000
"""The size of SmolLM2-135M, for which the memory and the workload were measured."""

_HERE = Path(__file__).parent
_SHARED_MEMORY_GB, _HOSPITAL_MEMORY_GB = 4.5, 0.375
"""From `make bench ONLY=demo`, with room for the first run, which converts the base model."""


@dataclass(frozen=True)
class Profile:
    """A task draft, the terms that differ from its defaults, and the networks' names."""

    name: ProfileName
    draft: Path
    terms: Mapping[str, int]
    networks: tuple[str, ...] = NETWORK_NAMES
    hospitals_per_network: int = HOSPITALS_PER_NETWORK
    is_private: bool = False

    @property
    def hospitals(self) -> tuple[str, ...]:
        """The hospitals' names, which are the same in every network."""
        return tuple(f"hospital-{number}" for number in range(1, self.hospitals_per_network + 1))

    def require_memory(self, parameters: int = DEMO_PARAMETERS) -> None:
        """Raise `CommandError` unless a run on a CPU, with a base model of this size, fits into memory."""
        from tier_local.site.policy.resources import measure_free_bytes

        needed_gb = _SHARED_MEMORY_GB + _HOSPITAL_MEMORY_GB * len(self.networks) * self.hospitals_per_network
        # All hospitals share one copy of the weights, in float32.
        needed_gb += 4 * max(0, parameters - DEMO_PARAMETERS) / 1e9
        if (free_gb := measure_free_bytes() / 1e9) < needed_gb:
            raise CommandError(
                f"this run needs {needed_gb:.1f} GB of memory, but only {free_gb:.1f} GB is free: close "
                "other programs or add swap, or try a task with `collegium simulate`",
                code="not_enough_memory",
            )

    def with_privacy(self) -> Self:
        """Return the variant of this profile with differential privacy and secure aggregation."""
        draft = self.draft.with_name(self.draft.name.replace("_task", "_private_task"))
        return replace(self, draft=draft, hospitals_per_network=MIN_MASKING_SITES, is_private=True)

    def with_terms(self, **terms: int) -> Self:
        """Return a copy of this demo profile with some of the task's terms replaced, such as ``rounds=2``."""
        return replace(self, terms={**self.terms, **terms})


DEMO = Profile(
    name="demo",
    draft=_HERE / "icd10_task.json",
    terms={
        # The demo shows every round that was asked for.
        "early_stopping_rounds": 0,
        "rounds": 3,
        "proposers": 3,
        "min_seats": 4,
        # A phase ends as soon as all messages are in. The limits are generous for busy machines.
        "training_s": 900,
        "committing_s": 900,
        "revealing_s": 600,
        "attesting_s": 600,
        # The payout waits for the appeal period. A real consortium would allow days.
        "appeal_s": MIN_PHASE_S,
        "notice_s": 0,
    },
)

# Fewer rounds and roles, because starting a site's job process takes longer than training the tiny model.
TINY = replace(DEMO, name="tiny", draft=_HERE / "tiny_task.json").with_terms(
    rounds=1, proposers=2, voters=3, training_s=300, committing_s=300, revealing_s=300, attesting_s=300
)

PROFILES: Mapping[str, Profile] = {profile.name: profile for profile in (DEMO, TINY)}
