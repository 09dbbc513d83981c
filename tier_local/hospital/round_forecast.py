"""The forecast of a task's rounds for an approval or a registration, measured in the command's process."""

import math
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

from contracts.task import TaskSpec
from tier_local.common.errors import InvalidInputError, NoForecastError
from tier_local.learning.kinds.base import AnyKind
from tier_local.site.forecast import HELDOUT_SHARE, DataSize, NoForecast, write_forecast
from tier_local.site.settings import SiteFile

_GPU_TIMEOUT_S = 60
"""An approval does not wait for another task's round to end."""


def update_forecast(
    site: SiteFile, spec: TaskSpec, dataset: str, file: Path | None, progress: Callable[[str], None]
) -> None:
    """Store a task's forecast, or why there is none, unless a recent one holds.

    Args:
        site: The site's settings.
        spec: The task, approved or not.
        dataset: Its data set, which need not have records yet.
        file: The data that is about to become that data set.
        progress: Is told when a trial starts.
    """
    if site.workers is not None:
        # The API's sandbox has no credentials for SSH or Slurm.
        reason = "`collegium hospital doctor` measures it on the site's workers"
        write_forecast(site.state_folder, spec, NoForecast(reason=reason), replaces=False)
        return
    # Imported late, because they load PyTorch.
    from tier_local.site.cache import SiteCache
    from tier_local.site.timing import forecast_round, measure_dataset

    deadline_s = time.monotonic() + _GPU_TIMEOUT_S

    def on_waiting() -> None:
        if time.monotonic() > deadline_s:
            raise NoForecastError("other work is using the GPU; `collegium hospital doctor` waits for it")

    def measure_size(kind: AnyKind) -> DataSize:
        progress("timing a round on synthetic examples")
        return (
            _measure_file(kind, spec, file)
            if file
            else measure_dataset(kind, site.with_dataset(dataset), spec)
        )

    with closing(SiteCache()) as cache, cache.use(site):
        forecast_round(site, spec, cache, measure_size, on_waiting, reuses=True)


def _measure_file(kind: AnyKind, spec: TaskSpec, file: Path) -> DataSize:
    from tier_local.learning.tasks.check import check_data

    # Its registration reports what is wrong with it.
    with suppress(InvalidInputError):
        checked = check_data(kind, file, on_contradictions=lambda _: None, encodes=False)
        lines, share = checked.lines, 1 - HELDOUT_SHARE - spec.data.test_share
        patients = math.ceil(share * (len(set(checked.patients)) or len(lines)))
        size = DataSize.measure(kind, lines, patients, int(HELDOUT_SHARE * len(lines)))
        return size.model_copy(update={"records": math.ceil(share * len(lines))})
    return DataSize.assume(spec)
