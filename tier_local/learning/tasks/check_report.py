"""The report of a data check as text."""

from collections.abc import Mapping, Sequence
from typing import Any

from contracts.sanitize import sanitize_text
from tier_local.learning.kinds.features import UNUSUAL_BINS


def format_check_report(report: Mapping[str, Any]) -> str:
    """Format the result of `CheckResult.summarize` as text for the terminal."""
    tokens, rejected = report["tokens"], report["rejected"]
    total = report["usable"] + sum(reason["records"] for reason in rejected)
    lines = [
        *(f"{file['name']}: {file['format']}; {file['columns']}" for file in report["files"]),
        f"{report['usable']} of {total} records are usable",
        *(f"  {each['records']} rejected: {each['reason']} ({_format_locations(each)})" for each in rejected),
        *(f"warning: {each}" for each in report["warnings"]),
    ]
    if tokens and tokens["longest"]:
        over, kept = tokens["over_limit"], tokens["truncated"] + tokens["windowed"]
        effect = "split into windows" if tokens["windowed"] else "truncated"
        lines += [
            (
                f"tokens per record: median {tokens['median']}, 95th percentile {tokens['p95']}, maximum "
                f"{tokens['longest']}"
            ),
            f"longer than max_tokens ({tokens['limit']}): {over}"
            + (f", of which {kept} are {effect} and {over - kept} skipped" if over else ""),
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
            f"{report['patients']} patients; each is either trained on, held out or tested on"
            if report["patients"]
            else "warning: without --column patient=NAME, anyone with two rows may be trained on and held out"
        )
    if sites := report["sites"]:
        lines.append(f"{sites} sites; their column is no input of the model")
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
            line += f", {stratum['training']} for training, {stratum['heldout']} held out"
            line += f" and {stratum['test']} for testing"
        if stratum["records"] < min_records:
            line += f"; ignored unless the whole network has at least {min_records}"
        lines.append(line)
    if any(all(each.get(part) == 0 for each in strata) for part in ("training", "heldout")):
        lines.append("warning: these records are too few to train and vote; they can only validate")
    elif untrained := [each["name"] for each in strata if each["records"] and each.get("training") == 0]:
        lines.append(
            f"warning: no training record has {', '.join(untrained)}; other hospitals must teach that"
        )
    return lines


def _format_locations(rejected: Mapping[str, Any]) -> str:
    first = rejected["first"]
    return ", ".join(first) + (", …" if rejected["records"] > len(first) else "")
