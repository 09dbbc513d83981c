"""The task as a rival's server and clients receive it."""

from collections.abc import Mapping
from pathlib import Path
from typing import Self

from pydantic import BaseModel

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from tier_local.common.report import ADAPTER_FILE

FOLDER_VARIABLE = "COLLEGIUM_BENCH_FOLDER"
"""Names the engine's work folder to all of its processes."""
TRAFFIC_FILE, _JOB_FILE = "traffic.json", "job.json"


class EngineJob(BaseModel):
    """The fields of a benchmark's `Task`, and the number of clients."""

    spec_json: str
    folder: Path
    model_cache: Path
    terms: Mapping[str, int]
    clients: int

    @classmethod
    def read(cls, work: Path) -> Self:
        """Read the job from an engine's work folder."""
        return cls.model_validate_json((work / _JOB_FILE).read_bytes())

    def write(self, work: Path) -> None:
        """Write the job to an engine's work folder."""
        (work / _JOB_FILE).write_text(self.model_dump_json())

    @property
    def spec(self) -> TaskSpec:
        """The task spec."""
        return TaskSpec.parse(self.spec_json.encode())

    def read_initial_adapter(self) -> Tensors:
        """Read the adapter from which training starts."""
        return self.spec.manifest.decode((self.folder / ADAPTER_FILE).read_bytes())

    def train(self, client: int, parent: Tensors, round_number: int) -> tuple[Tensors, int]:
        """Train one client's round; return its adapter and its number of examples. The model stays loaded."""
        # Imported late, so that a rival's server does not spend timed seconds on importing Transformers.
        from tests.bench._methods import train_client
        from tests.bench._tasks import Task

        return train_client(
            Task(self.spec, self.folder, self.model_cache, self.terms), client, parent, round_number
        )
