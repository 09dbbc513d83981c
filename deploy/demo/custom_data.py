"""``collegium demo --data``: draft a task for the user's file, and scale it down to fit a laptop."""

import math
import random
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np

from collegium.common.cli.output import print_status
from deploy.demo.profile import DEMO_PARAMETERS, Profile
from tier_local.common.errors import InvalidInputError, RecordsTooLongError
from tier_local.learning.data.layout import parse_assignments
from tier_local.learning.data.row_files import Row, RowFile
from tier_local.learning.data.tables import MemoryTable
from tier_local.learning.models.model_size import count_parameters, recommend_learning_rate
from tier_local.learning.models.tokenizer import load_tokenizer
from tier_local.learning.tasks import drafting
from tier_local.learning.tasks.check import CheckResult
from tier_local.learning.tasks.task import Task

DEMO_MODEL = str(Task.load(Path(__file__).with_name("icd10_task.json")).spec.base_model.source)

_MAX_ROWS = 4000
"""More rows than eight hospitals can train on in three rounds."""
_MAX_EPOCHS = 2
"""Per round. More make a small data set overfit."""
_CHAT_TOKENS = 256
_MIN_BLOCKS = 8
_MIN_PATIENTS = 100
_MIN_PATIENTS_FOR_GROUPS = 100
"""Per hospital. A tenth is held out, which is twice the default ``min_group_records``."""

# Token budgets with which a model of the demo's size takes about as long as the default demo.
_TRAINING_TOKENS = 8_000
"""Per hospital and round."""
_HELDOUT_TOKENS = 3_000
"""Per hospital; each voter evaluates five adapters on them."""
_TEST_TOKENS = 20_000
_MAX_STEPS, _MAX_BATCH_SIZE = 10, 16
_HELDOUT_RECORDS, _TEST_RECORDS = (4, 64), (40, 300)
"""Minimum and maximum."""


@dataclass(frozen=True)
class DemoSize:
    """Training steps, batch size and records in a vote per hospital, and the size of the test set."""

    steps: int
    batch_size: int
    heldout_records: int
    test_records: int

    @classmethod
    def for_laptop(cls, parameters: int, record_tokens: float, passes_per_record: int) -> "DemoSize":
        """Choose training steps, batch size and evaluation set sizes that a laptop's CPU can handle.

        They follow from fixed token budgets, which shrink for models above 135 million parameters.

        Args:
            parameters: The base model's parameter count.
            record_tokens: The mean length of a record, in tokens.
            passes_per_record: The forward passes needed to evaluate one record.
        """
        records_per_token = min(1.0, DEMO_PARAMETERS / parameters) / record_tokens
        trained_records = max(1, int(_TRAINING_TOKENS * records_per_token))
        steps = min(_MAX_STEPS, trained_records)
        heldout, test = (
            min(maximum, max(minimum, int(tokens * records_per_token / passes_per_record)))
            for tokens, (minimum, maximum) in (
                (_HELDOUT_TOKENS, _HELDOUT_RECORDS),
                (_TEST_TOKENS, _TEST_RECORDS),
            )
        )
        return cls(steps, min(_MAX_BATCH_SIZE, trained_records // steps), heldout, test)


def sample_rows(path: Path, max_rows: int = _MAX_ROWS) -> MemoryTable:
    """Return a uniform sample of a file's rows, in file order and with a fixed seed.

    Raises:
        InvalidInputError: The file is unreadable or empty.
    """
    file, rng = RowFile.detect(path), random.Random(1)
    sampled: list[Row] = []
    # Reservoir sampling (Algorithm R, Vitter 1985).
    for number, row in enumerate(file.rows()):
        position = number if number < max_rows else rng.randrange(number + 1)
        if position < max_rows:
            sampled[position : position + 1] = [row]
    return MemoryTable(**vars(file), content=sorted(sampled, key=lambda row: row.number))


@dataclass(frozen=True)
class CustomData:
    """The user's data file and base model, which replace the profile's.

    Attributes:
        file: A JSON, CSV or Parquet file.
        columns: Column mappings of the form ``ROLE=NAME``.
        model: A folder, ``package:NAME`` or ``hub:NAME``.
        one_row_per_person: The user's statement that no person has two rows.
    """

    file: Path
    columns: Sequence[str]
    model: str
    one_row_per_person: bool = False

    def draft(self, profile: Profile, model_cache: Path) -> tuple[Task, MemoryTable, dict[str, object]]:
        """Return the task, the sample of rows to simulate, and the changes to the policy that it needs.

        Also downloads or copies the base model into ``model_cache``.

        Raises:
            InvalidInputError: The file or the model cannot be used.
            CommandError: The model does not fit into memory.
        """
        rows = sample_rows(self.file)
        draft = partial(
            drafting.draft,
            [rows],
            self.model,
            model_cache=model_cache,
            columns=parse_assignments(self.columns, "--column"),
            one_row_per_person=self.one_row_per_person,
            private=False,
        )
        try:
            task = draft().expand()
        except RecordsTooLongError:
            # The demo takes no options. The draft warns, and says how many records it truncates.
            task = draft(options={"too_long": "cut"}).expand()
        task, checked = _check_records(task.update(data={"min_stratum_records": 1}), rows)
        folder, labels = task.load_kind().model_folder, checked.data.labels or ()
        assert folder is not None
        if (parameters := count_parameters(folder)) > DEMO_PARAMETERS:
            profile.require_memory(parameters)
        tokenizer = load_tokenizer(folder)
        workload = DemoSize.for_laptop(
            parameters,
            record_tokens=float(np.minimum(checked.lengths, task.settings["data"]["max_tokens"]).mean()),
            passes_per_record=len(labels) if any(len(tokenizer.tokenize(each)) > 1 for each in labels) else 1,
        )
        # The test set will be the tenth of the records that each hospital sets aside.
        checked = task.check([rows := sample_rows(self.file, 10 * workload.test_records)])
        if (patients := len(set(checked.patients or checked.lines))) < _MIN_PATIENTS:
            raise InvalidInputError(
                f"{self.file} has {patients} usable records of distinct patients, but the demo needs "
                f"{_MIN_PATIENTS}; run `collegium check` to see why records were dropped"
            )
        print_status(
            f"Using {len(checked.lines)} records of {self.file.name}. Each hospital trains up to "
            f"{workload.steps} steps with batch size {workload.batch_size} per round."
        )
        hospitals = len(profile.networks) * profile.hospitals_per_network
        task = _apply_workload(task, workload, folder, 0.8 * len(checked.lines) / hospitals)
        return task, rows, {"min_group_records": 1} if patients < _MIN_PATIENTS_FOR_GROUPS * hospitals else {}


def _check_records(task: Task, file: RowFile) -> tuple[Task, CheckResult]:
    """Validate and encode the records. Truncate free text if over 90% of the records stay usable."""
    if task.spec.data.tags.learns_free_text and task.settings["data"]["max_tokens"] > _CHAT_TOKENS:
        truncated = task.update(data={"max_tokens": _CHAT_TOKENS, "too_long": "cut"})
        # It is raised if every prompt is too long.
        with suppress(InvalidInputError):
            checked = truncated.check([file])
            if len(checked.lines) > 0.9 * len(checked.lengths):
                return truncated, checked
    return task, task.check([file])


def _apply_workload(task: Task, workload: DemoSize, model: Path, records: float) -> Task:
    """Return the draft with the workload's steps for a hospital's `records`, and LoRA on the upper layers."""
    # Imported here because it takes seconds, and invalid files should be rejected before that.
    from transformers import AutoConfig

    blocks = AutoConfig.from_pretrained(model).get_text_config().num_hidden_layers
    # Adapt only the upper third, so that voters can compute the lower layers once for all adapters.
    adapted = min(blocks, max(_MIN_BLOCKS, blocks // 3))
    # Scale the learning rate with the square root of the batch size, as is usual for Adam (arXiv:2205.10287).
    # A draft's lower rate for free text would learn nothing in so few steps.
    rate = recommend_learning_rate(model) * math.sqrt(workload.batch_size / _MAX_BATCH_SIZE)
    # Baselines get all epochs, so ask only for those that a hospital needs to take all its steps.
    epochs = min(_MAX_EPOCHS, (workload.steps + 1) * workload.batch_size / records)
    return task.update(
        name="trial",
        rounds=None,
        data={"max_vote_examples": workload.heldout_records},
        adapter={"layers_to_transform": list(range(blocks - adapted, blocks))},
        training={"steps": workload.steps, "batch_size": workload.batch_size, "learning_rate": rate}
        # All hospitals are on this machine, so short updates expose nothing. Long ones would overfit.
        | {"epochs": epochs, "inner_rounds": 1, "min_inner_steps": 1, "schedule": None},
    )
