"""The demo on people's own records: from one file to a draft of a task and the files of eight hospitals.

``python -m deploy.demo.custom_data`` is a process of its own, because the launcher has no need of transformers.

Shapes: R records of a file.
"""

import argparse
import json
import math
import random
import sys
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from pydantic import TypeAdapter

from collegium.cli.exit_codes import ExitCode
from collegium.system.files import atomic_write
from contracts.task.data import ChatData, ChoicesData, Data
from deploy.demo.layout import write_json
from deploy.demo.partitioning import MAX_BATCH_SIZE, MIN_RECORDS, Workload, partition
from tier_local.data import drafts
from tier_local.data.check import CheckResult, DataChecker, record_text
from tier_local.data.columns import parse_column_options
from tier_local.data.layouts import Layout
from tier_local.data.model_size import count_parameters
from tier_local.data.near_duplicates import group_near_duplicates
from tier_local.data.row_files import Row, RowFile
from tier_local.data.task_files import read_draft
from tier_local.errors import InnerRoundError, InvalidInputError
from tier_local.files import make_output_folder
from tier_local.training import model_cache as models
from tier_local.training.encoding import Encoder, load_tokenizer
from tier_local.training.records import TRAINING_FILE

if TYPE_CHECKING:
    from transformers import PreTrainedTokenizerFast

DEMO_MODEL = str(read_draft(Path(__file__).with_name("icd10_task.json")).base_model.source)
_DATA: TypeAdapter[ChatData | ChoicesData] = TypeAdapter(Data)

_MAX_ROWS = 4000
"""More than eight hospitals learn from in three rounds."""
_MAX_EPOCHS = 2
"""In a round, without a warning."""
_CHAT_TOKENS = 256
_MIN_BLOCKS = 8


@dataclass(frozen=True)
class SampledRows(RowFile):
    """A file of which only some rows are looked at, from all over it."""

    sampled: tuple[Row, ...] = field(default=(), compare=False)

    @classmethod
    def sample(cls, path: Path, max_rows: int = _MAX_ROWS) -> "SampledRows":
        """At most so many rows of the file at ``path``, the same ones each time.

        Raises:
            InvalidInputError: it cannot be read, or holds no rows.
        """
        file, rng = RowFile.detect(path), random.Random(1)
        sampled: list[Row] = []
        # Algorithm R (Vitter 1985): each row is kept with the same chance, however many come.
        for number, row in enumerate(file.rows()):
            position = number if number < max_rows else rng.randrange(number + 1)
            if position < max_rows:
                sampled[position : position + 1] = [row]
        return cls(**vars(file), sampled=tuple(sorted(sampled, key=lambda row: row.number)))

    def rows(self) -> Iterator[Row]:
        """Those that are kept."""
        yield from self.sampled


def prepare(
    path: Path, columns: Sequence[str], model: str, model_cache: Path, seed: int, draft: Path, data: Path
) -> str:
    """Write the draft, and all records below the folder ``data``; what was done, in a sentence.

    Raises:
        InvalidInputError: the file or the model cannot be used; the message says why.
    """
    file = SampledRows.sample(path)
    layouts: Mapping[RowFile, Layout] = {file: Layout.detect(file, parse_column_options(columns))}
    source = models.resolve_source(model, model_cache)
    folder = models.model_path(models.add(source, model_cache), model_cache)
    tokenizer = load_tokenizer(folder)
    document = tomllib.loads(drafts.build_draft(source, folder, tokenizer, layouts))
    document["data"]["min_stratum_records"] = 1
    data_spec, checked = _check_records(document["data"], tokenizer, layouts)
    document["data"]["max_tokens"] = data_spec.max_tokens
    # Of near copies one is taken, so that nothing is tested that was learnt.
    groups = (
        group_near_duplicates([record_text(line) for line in checked.lines]) if checked.lines else np.zeros(0)
    )
    unique = np.unique(groups, return_index=True)[1]
    if len(unique) < MIN_RECORDS:
        raise InvalidInputError(
            f"{path} has {len(unique)} usable records that are not nearly the same, and eight hospitals need "
            f"{MIN_RECORDS}; collegium local data check says what is wrong with the others"
        )
    label_token_ids = Encoder(tokenizer, data_spec).label_token_ids
    workload = Workload.for_laptop(
        count_parameters(folder),
        record_tokens=float(np.minimum(checked.lengths, data_spec.max_tokens).mean()),
        passes_per_record=len(label_token_ids) if max(map(len, label_token_ids), default=1) > 1 else 1,
    )
    write_json(draft, _apply_workload(document, workload, folder))
    files = partition(np.array(checked.strata)[unique], workload, seed)
    for name, indices_R in files.items():
        make_output_folder((data / name).parent)
        lines = b"".join(checked.lines[unique[position]] + b"\n" for position in indices_R)
        atomic_write(data / name, lines, is_private=True)
    fewest = min(len(indices_R) for name, indices_R in files.items() if name.endswith(TRAINING_FILE))
    epochs = workload.steps * workload.batch_size // fewest
    warning = (
        f". These are few records: a hospital reads each of its {fewest} about {epochs} times in a round. "
        "The model may learn them by heart, and then the voters refuse it"
    )
    return (
        f"{len(unique)} records of {path.name} are dealt to eight hospitals and a test file; so that a laptop "
        f"can do it, each hospital does {workload.steps} steps of {workload.batch_size} records in a round"
        f"{warning if epochs > _MAX_EPOCHS else ''}"
    )


def _check_records(
    data: Mapping[str, Any], tokenizer: "PreTrainedTokenizerFast", layouts: Mapping[RowFile, Layout]
) -> tuple[ChatData | ChoicesData, CheckResult]:
    """The records as a trainer takes them; of long answers the beginning, if questions leave room for it."""
    data_spec = _DATA.validate_json(json.dumps(data))
    if isinstance(data_spec, ChatData) and data_spec.max_tokens > _CHAT_TOKENS:
        truncated = data_spec.model_copy(update={"max_tokens": _CHAT_TOKENS})
        checked = DataChecker(truncated, tokenizer).check(layouts, lambda _done: None)
        if len(checked.lines) > 0.9 * len(checked.lengths):
            return truncated, checked
    return data_spec, DataChecker(data_spec, tokenizer).check(layouts, lambda _done: None)


def _apply_workload(document: dict[str, Any], workload: Workload, model: Path) -> dict[str, Any]:
    """The draft with so much to do."""
    # Late: transformers takes seconds, and bad files are refused before.
    from transformers import AutoConfig

    blocks = AutoConfig.from_pretrained(model).get_text_config().num_hidden_layers
    # The upper third, as in the demo: voters compute what is below once for all adapters.
    adapted = min(blocks, max(_MIN_BLOCKS, blocks // 3))
    training = {name: value for name, value in document["training"].items() if name != "schedule"}
    # Smaller batches by the square root rule for Adam (arXiv:2205.10287).
    rate = training["learning_rate"] * math.sqrt(workload.batch_size / MAX_BATCH_SIZE)
    return document | {
        "name": "trial",
        "adapter": document["adapter"] | {"layers_to_transform": list(range(blocks - adapted, blocks))},
        "training": training
        | {"steps": workload.steps, "batch_size": workload.batch_size, "learning_rate": rate},
    }


def main() -> int:
    """Parse the command line, prepare, say what was done."""
    parser = argparse.ArgumentParser(prog="python -m deploy.demo.custom_data")
    parser.add_argument("file", type=Path)
    parser.add_argument("--column", action="append", default=[])
    parser.add_argument("--model", required=True)
    parser.add_argument("--seed", type=int, required=True)
    for folder in ("--model-cache", "--draft", "--data"):
        parser.add_argument(folder, type=Path, required=True)
    options = parser.parse_args()
    try:
        said = prepare(
            options.file,
            options.column,
            options.model,
            options.model_cache,
            options.seed,
            options.draft,
            options.data,
        )
    except InnerRoundError as error:
        sys.stderr.write(f"{error}\n")
        return error.exit_code
    sys.stdout.write(f"{said}\n")
    return ExitCode.OK


if __name__ == "__main__":
    sys.exit(main())
