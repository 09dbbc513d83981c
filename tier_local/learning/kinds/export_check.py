"""The check with which every export ends: loaded again, it must compute what the trained model does."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from torch import Tensor

from tier_local.common.errors import InnerRoundError, JobFailedError, is_out_of_memory, summarize_error

FLOAT32_TOLERANCE, ROUNDED_TOLERANCE = 1e-3, 0.05
"""Allowed relative error of the outputs, without and with weights that were rounded to 16 bits."""
_EFFECT_TOLERANCE, _NOISY_EFFECT_TOLERANCE = 0.1, 0.6
"""The share of training's effect that an export may lose or gain. In 16 bits, half of it can be rounding."""
_MIN_EFFECT = 1e-4
"""Relative to the outputs. A smaller effect cannot be told from float32's rounding."""
_ADVICE = "use `collegium predict` with this model"


class ExportMismatchError(JobFailedError):
    """An export differs from the trained model."""

    def __init__(self, folder: Path, what: str, advice: str = _ADVICE) -> None:
        super().__init__(
            f"the export in {folder} differs from the trained model in {what}, so it got no model card; "
            f"delete it, and {advice}"
        )


@contextmanager
def reloading(folder: Path) -> Iterator[None]:
    """Report any error in loading or running an export as an `ExportMismatchError`."""
    try:
        yield
    except Exception as error:  # Each library has its own errors, and a plugin can write any format.
        if isinstance(error, InnerRoundError) or is_out_of_memory(error):
            raise
        raise ExportMismatchError(
            folder,
            f"that it does not load and run ({summarize_error(error)})",
            f"{_ADVICE}. A kind with its own `save` needs a `load_export` for it",
        ) from error


def require_same_outputs(
    folder: Path,
    exported: Tensor,
    trained: Tensor,
    untrained: Tensor,
    *,
    rounded_untrained: Tensor | None = None,
    is_noisy: bool = False,
) -> None:
    """Raise `ExportMismatchError` unless an export has the trained model's outputs, and training's effect.

    A faint adapter changes the outputs by less than their tolerance. So the export's change to them is also
    projected onto the trained model's, in which rounding errors average out.

    Args:
        folder: The export.
        exported: Its outputs for some probe inputs.
        trained: The trainer's.
        untrained: The trainer's, without the adapter.
        rounded_untrained: Those without the adapter in the export's precision, if it or the trainer's is
            below float32.
        is_noisy: Whether the trainer's precision is below float32.
    """
    if exported.shape != trained.shape or not exported.isfinite().equal(trained.isfinite()):
        raise ExportMismatchError(folder, "its outputs")
    before = untrained if rounded_untrained is None else rounded_untrained
    exported, trained, untrained, before = (
        each.double().nan_to_num(0, 0, 0).flatten() for each in (exported, trained, untrained, before)
    )
    tolerance = FLOAT32_TOLERANCE if rounded_untrained is None else ROUNDED_TOLERANCE
    if (exported - trained).norm() > tolerance * trained.norm():
        raise ExportMismatchError(folder, "its outputs")
    if (effect := trained - untrained).norm() > _MIN_EFFECT * trained.norm():
        share = float((exported - before).dot(effect) / effect.dot(effect))
        if abs(share - 1) > (_NOISY_EFFECT_TOLERANCE if is_noisy else _EFFECT_TOLERANCE):
            advice = (
                "pass --base instead of --merged, since rounding can erase a faint adapter"
                if is_noisy
                else _ADVICE
            )
            raise ExportMismatchError(folder, f"the effect of training, of which it has {share:.0%}", advice)
