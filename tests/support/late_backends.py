"""Inner backends that work honestly, but too late."""

import signal
import time
from pathlib import Path

from contracts.job import Job, JobFiles
from deploy.node.inner_backend import LocalTierBackend

OVERDUE_FILE = "overdue"


class LateProposer(LocalTierBackend):
    """Trains only once the node's state folder has an `OVERDUE_FILE`."""

    def train(self, job: Job, files: JobFiles, out: Path) -> None:
        while not (self._settings_file.parent / "state" / OVERDUE_FILE).exists():
            time.sleep(0.1)
        super().train(job, files, out)


class LateProposerAndVoter(LateProposer):
    """Also never finishes an evaluation."""

    def evaluate(self, *_: object) -> None:
        signal.pause()
