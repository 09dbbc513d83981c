"""A node deletes a round's files after the appeal period, even if it never gets more work."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

from contracts.protocol.phase import Phase
from tier_global.errors import ChainUnavailableError
from tier_global.node.round_folder import delete_settled_rounds


class Chain:
    """Task 1 closed its round at time 100, task 2's is open, and task 3 cannot be read."""

    def round(self, task: int, _number: int) -> Any:
        if task == 3:
            raise ChainUnavailableError("no response")
        phase, closed_unix_s = (Phase.REJECTED, 100) if task == 1 else (Phase.TRAINING, 0)
        return SimpleNamespace(phase=phase, closed_unix_s=closed_unix_s)

    def task(self, _task: int) -> Any:
        return SimpleNamespace(terms=SimpleNamespace(appeal_s=50))


def test_only_a_round_whose_appeal_period_is_over_is_deleted(tmp_path: Path) -> None:
    def sweep(now_unix_s: int) -> set[str]:
        delete_settled_rounds(tmp_path, Chain, now_unix_s)
        return {folder.name for folder in tmp_path.glob("rounds/*")}

    assert sweep(0) == set()
    for name in ("1-4", "2-1", "3-1"):
        (tmp_path / "rounds" / name / "files").mkdir(parents=True)
    assert sweep(149) == {"1-4", "2-1", "3-1"}
    assert sweep(150) == {"2-1", "3-1"}
