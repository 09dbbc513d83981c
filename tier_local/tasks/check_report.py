"""The report of `collegium local data check`, as JSON data and as text.

Shapes: N usable records.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from contracts.sanitize import sanitize_text
from contracts.task import TaskSpec
from contracts.task.data import Data, ModuleData, get_strata
from tier_local.data.identifiers import Detector, count_identifiers, match_patterns
from tier_local.data.row_files import RowFile
from tier_local.data.split import Split
from tier_local.errors import InvalidInputError
from tier_local.kinds.features import UNUSUAL_BINS
from tier_local.kinds.language.layouts import Layout, detect_layouts
from tier_local.kinds.registry import load_module_kind
from tier_local.models.model_size import require_fits_context
from tier_local.models.tokenizer import load_tokenizer
from tier_local.plugins.store import Plugin
from tier_local.tasks.check import AnyLayout, CheckResult, DataChecker
from tier_local.tasks.fields import check_fields, detect_field_layouts


@dataclass(frozen=True)
class CheckedFiles:
    """The layouts of some data files, and the result of checking them.

    `preview` renders a row, or for None a synthetic record, as a causal language model sees it.
    """

    layouts: Mapping[RowFile, AnyLayout]
    result: CheckResult
    preview: Callable[[int | None], str] | None = None


def check_files(
    spec: TaskSpec,
    model_folder: Path | None,
    paths: Sequence[Path],
    columns: Sequence[str],
    progress: Callable[[int], None],
    plugin: Plugin | None = None,
) -> CheckedFiles:
    """Check data files against a task of any kind.

    Args:
        spec: The task.
        model_folder: The folder of its base model, if it has one.
        paths: The files.
        columns: Column assignments, as `ROLE=NAME`.
        progress: Called every 1,000 rows with the number done.
        plugin: The plugin with the task's kind, if that is not built in.

    Raises:
        InvalidInputError: A file is unreadable, or no record is usable; the message then holds the report.
    """
    if isinstance(spec.data, ModuleData):
        fields = detect_field_layouts(paths, spec.data, columns)
        checked = CheckedFiles(
            fields, check_fields(load_module_kind(spec.data, model_folder, plugin), fields, progress)
        )
    else:
        assert model_folder is not None
        layouts = detect_layouts(paths, columns)
        require_fits_context(spec, model_folder)
        checker = DataChecker(spec.data, load_tokenizer(model_folder))
        result = checker.check(layouts, progress)
        checked = CheckedFiles(layouts, result, partial(_preview, checker, layouts, result))
    if not checked.result.lines:
        report = build_check_report(checked.layouts, spec.data, checked.result, None)
        raise InvalidInputError(f"no record is usable\n{format_check_report(report)}")
    return checked


def _preview(
    checker: DataChecker, layouts: Mapping[RowFile, Layout], result: CheckResult, row: int | None
) -> str:
    if row is not None:
        return checker.preview_row(*next(iter(layouts.items())), row)
    return checker.preview_synthetic(
        result.lines[0], any("options" in each.columns for each in layouts.values())
    )


def build_check_report(
    layouts: Mapping[RowFile, AnyLayout],
    data: Data,
    result: CheckResult,
    split: Split | None,
    detector: Detector = match_patterns,
) -> dict[str, Any]:
    """Summarize a data check as a JSON-serializable dict that contains no record text.

    Args:
        layouts: The files, each with its column layout.
        data: The `data` section of the task spec.
        result: The result of `DataChecker.check`.
        split: The train/held-out split, or None if no files were written.
        detector: Finds direct identifiers in the usable records.
    """
    usable = len(result.lines)
    strata_N = np.array(result.strata, dtype=np.int64)
    heldout_N = np.zeros(usable, dtype=np.bool_) if split is None else split.is_held_out
    strata = []
    for number, name in enumerate(get_strata(data)):
        records, held_out = int((strata_N == number).sum()), int(heldout_N[strata_N == number].sum())
        written = {} if split is None else {"training": records - held_out, "heldout": held_out}
        strata.append({"name": name, "records": records, **written})
    lengths = np.array(result.lengths or [0])
    return {
        "files": [
            {"name": file.path.name, "format": str(file), "columns": str(layout)}
            for file, layout in layouts.items()
        ],
        "usable": usable,
        "patients": len(set(result.patients)) or None,
        "rejected": [
            {"reason": reason, "records": rejected.records, "first": rejected.locations}
            for reason, rejected in sorted(result.rejected.items(), key=lambda each: -each[1].records)
        ],
        "identifiers": count_identifiers(result.lines, detector),
        "features": result.features,
        "tokens": None
        if isinstance(data, ModuleData)
        else {
            "median": int(np.median(lengths)),
            "p95": int(np.percentile(lengths, 95)),
            "longest": int(lengths.max()),
            "limit": data.max_tokens,
            "over_limit": int((lengths > data.max_tokens).sum()),
            "truncated": result.truncated,
        },
        "strata": strata,
        "kept_in_training": 0 if split is None else split.kept_in_training,
        "possible_leaks": 0 if split is None else split.possible_leaks,
        "shared_between_patients": 0 if split is None else split.shared_between_patients,
        "min_stratum_records": data.min_stratum_records,
    }


def format_check_report(report: Mapping[str, Any]) -> str:
    """Format the result of `build_check_report` as text for the terminal."""
    tokens, rejected = report["tokens"], report["rejected"]
    total = report["usable"] + sum(reason["records"] for reason in rejected)
    lines = [
        *(f"{file['name']}: {file['format']}; {file['columns']}" for file in report["files"]),
        f"{report['usable']} of {total} records are usable",
        *(f"  {each['records']} rejected: {each['reason']} ({_format_locations(each)})" for each in rejected),
    ]
    if tokens and tokens["longest"]:
        over = tokens["over_limit"]
        lines += [
            (
                f"tokens per record: median {tokens['median']}, 95th percentile {tokens['p95']}, maximum "
                f"{tokens['longest']}"
            ),
            f"longer than max_tokens ({tokens['limit']}): {over}"
            + (
                f", of which {tokens['truncated']} are truncated and {over - tokens['truncated']} skipped"
                if over
                else ""
            ),
        ]
    if report["usable"]:
        for feature, counts in report["features"].items():
            lines.append(
                f"{feature}: " + ", ".join(f"{name} ({count})" for name, count in counts.items() if count)
            )
            if 2 * sum(counts.get(name, 0) for name in UNUSUAL_BINS) > report["usable"]:
                lines.append(f"  warning: most values of {feature} are missing, or not among its categories")
        lines += _strata_lines(report["strata"], report["min_stratum_records"])
        lines.append(
            f"{report['patients']} patients; each is either trained on or held out"
            if report["patients"]
            else "warning: without --column patient=NAME, a patient can be both trained on and held out"
        )
    if identifiers := report["identifiers"]:
        kinds = ", ".join(f"{kind} ({count})" for kind, count in identifiers.items())
        lines.append(
            f"warning: records seem to contain direct identifiers, which a model may memorize: {kinds}"
        )
    if shared := report["shared_between_patients"]:
        lines.append(f"{shared} held-out records are near-duplicates of other patients' training records")
    if kept := report["kept_in_training"]:
        lines.append(f"{kept} records stay in the training set because their near-duplicates are there")
    if alike := report["possible_leaks"]:
        lines += [
            f"{alike} held-out records resemble training records because of a prefix that most share",
            "  if that prefix is an instruction, no action is needed",
            (
                "  if it is one document repeated, keep only one copy, or the held-out metrics will be too "
                "optimistic"
            ),
        ]
    return sanitize_text("\n".join(lines))


def _strata_lines(strata: Sequence[Mapping[str, Any]], min_records: int) -> list[str]:
    lines = []
    for stratum in strata:
        name = f"stratum {stratum['name']}" if len(strata) > 1 else "all"
        line = f"{name}: {stratum['records']}"
        if "heldout" in stratum:
            line += f", {stratum['training']} for training and {stratum['heldout']} held out"
        if stratum["records"] < min_records:
            line += f"; ignored unless the whole network has at least {min_records}"
        lines.append(line)
    return lines


def _format_locations(rejected: Mapping[str, Any]) -> str:
    first = rejected["first"]
    return ", ".join(first) + (", …" if rejected["records"] > len(first) else "")
