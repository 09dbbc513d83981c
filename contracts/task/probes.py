"""Probe records: public or synthetic records on which voters score, instead of on their own patients."""

from typing import Annotated

from pydantic import BaseModel, ConfigDict, Field, FiniteFloat

from contracts.digests import Digest
from contracts.spec_model import SpecModel

PROBES_FILE = "probes.jsonl"
MAX_PROBE_BYTES = 1 << 24


class Probes(SpecModel):
    """A JSON Lines file of records in a hospital's format. The hub stores it, and every network can read it.

    Attributes:
        digest: The file's SHA-256.
        size_bytes: Its size.
        records: Its number of lines.
    """

    digest: Digest
    size_bytes: Annotated[int, Field(ge=1, le=MAX_PROBE_BYTES)]
    records: Annotated[int, Field(ge=1, le=MAX_PROBE_BYTES)]


class ProbeMetric(BaseModel):
    """A model's main metric on the probe records, such as `auroc` or `accuracy`, with its 95% interval."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    name: Annotated[str, Field(pattern=r"^\w{1,64}$")]
    value: FiniteFloat
    low: FiniteFloat
    high: FiniteFloat

    def __str__(self) -> str:
        return f"{self.name} {self.value:.3f} [{self.low:.3f}, {self.high:.3f}]"
