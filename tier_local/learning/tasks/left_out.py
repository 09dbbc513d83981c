"""The limit on how much of a hospital's data a task may leave out, whatever the kind and the cause.

A model that is trained on the rest describes other patients than the hospital has, such as those with short
letters. A rejected record counts whole, and a truncated one with the share of its tokens that is cut off.
"""

import math
from collections.abc import Mapping

from contracts.sanitize import sanitize_line
from tier_local.common.errors import DataLeftOutError
from tier_local.learning.data.mapping import MAX_LEFT_OUT_KEY

TRUNCATED = "truncated to max_tokens"
_MIN_RECORDS = 10
"""Fewer are slips in a small file, which the report lists."""
_SHOWN_CAUSES = 3


def leaves_out_too_much(losses: Mapping[str, float], records: int, limit: float) -> bool:
    """Return whether a task loses more of a hospital's data than it may.

    Args:
        losses: The number of records that are lost, by cause.
        records: The number of all records.
        limit: The share that may be lost.
    """
    return (lost := sum(losses.values())) >= _MIN_RECORDS and lost > limit * records


def explain_left_out(losses: Mapping[str, float], records: int, limit: float) -> str | None:
    """Return the causes and a remedy if the task `leaves_out_too_much`; otherwise None."""
    if not leaves_out_too_much(losses, records, limit):
        return None
    lost = sum(losses.values())
    causes = sorted(losses.items(), key=lambda each: -each[1])[:_SHOWN_CAUSES]
    listed = "; ".join(f"{count / records:.0%} {cause}" for cause, count in causes if count)
    remedy = (
        "Ask the task's author for a higher max_tokens, or a base model with a longer context"
        if "max_tokens" in causes[0][0]
        else "Correct the export, or remove the rows that do not belong to the cohort"
    )
    return sanitize_line(
        f"the task would leave out {math.ceil(lost):,} of the {records:,} records, but at most "
        f"{100 * limit:g}% may be ({listed}). {remedy}"
    )


def refuse_left_out(
    losses: Mapping[str, Mapping[str, float]], records: Mapping[str, int], limit: float
) -> None:
    """Raise `DataLeftOutError` if any site loses too much. Without a site column, the only site is ""."""
    problems = [
        f"{sanitize_line(site)}: {problem}" if site else problem
        for site, own in losses.items()
        if (problem := explain_left_out(own, records[site], limit))
    ]
    if problems:
        # No more than this export needs, so that the limit still protects the next one.
        share = max(sum(own.values()) / records[site] for site, own in losses.items() if records[site])
        setting = f"{MAX_LEFT_OUT_KEY} = {min(1, (math.floor(100 * share) + 1) / 100):g}"
        accept = f"If that is intended, start a mapping file (--mapping) with `{setting}`"
        raise DataLeftOutError(".\n".join([*problems, accept]))
