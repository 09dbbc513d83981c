"""A simulation's progress, which is saved after each round and after the validation, so that it can resume.

The hospitals work in the scratch folder. One atomic write saves their logs, ledgers and optimizers together
with the round's result, and only then does the run's folder show either. So nothing of an interrupted round
remains: nobody has seen its updates, and the privacy budgets pay for exactly the rounds in the model.
"""

import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from zipfile import BadZipFile, ZipFile

from pydantic import BaseModel, ConfigDict

from collegium.common.system.files import atomic_write, atomic_writer
from contracts.errors import ProtocolError
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Standing
from contracts.task.label_correction import StatedMix
from contracts.task.parent import Parent, read_parent
from contracts.validation.results import Validation
from deploy.consortium.consortium import RoundResult
from deploy.consortium.layout import NETWORK_FILE, RunLayout
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import mmap_copy
from tier_local.learning.evaluation.results import FEDERATED
from tier_local.learning.round_summary import RoundSummary
from tier_local.learning.run import Run
from tier_local.site.checkpoints import CHECKPOINTS_FOLDER, list_optimizer_files
from tier_local.site.settings import SITE_LOG_FILE

_PROGRESS, _MODEL = "progress.json", "model.safetensors"


class _Progress(BaseModel):
    model_config = ConfigDict(ser_json_inf_nan="strings")

    rounds: list[RoundSummary] = []
    stagnant_rounds: list[int] = []
    stated_mixes: dict[str, StatedMix] = {}
    is_validated: bool = False
    validation: Validation | None = None


class SavedState:
    """Records a simulation's results in its run. `restore` must precede the creation of the hospitals.

    Args:
        layout: The run's paths. It can resume only if its hospitals work in a scratch folder.
        keeps_models: Keep each round's model until the run is finished.

    Attributes:
        model: The latest round's model, if a round has finished.
    """

    def __init__(self, layout: RunLayout, *, keeps_models: bool) -> None:
        self._layout, self._keeps_models, self._progress = layout, keeps_models, _Progress()
        self._shown = RunLayout(layout.folder).networks
        self._can_resume = layout.networks != self._shown
        self.model: Parent | None = None

    @property
    def is_validated(self) -> bool:
        """Whether the hospitals have been asked to validate. A private task's budget may pay only once."""
        return self._progress.is_validated

    def list_results(self) -> list[RoundResult]:
        """Return the finished rounds as far as they decide when to stop. All have the latest model."""
        stagnant, model = self._progress.stagnant_rounds, self.model
        if model is None:
            return []
        results = (_recall(each, model, is_stagnant=each.round in stagnant) for each in self._progress.rounds)
        return [replace(each, stated_mixes=self._progress.stated_mixes) for each in results]

    def get_model_file(self, round_number: int) -> Path:
        """Return the file of a round's model, which exists with `keeps_models`."""
        return self._layout.resume / f"{round_number}.safetensors"

    def restore(self, run: Run) -> None:
        """Put the hospitals back as they were at the last save. Raises `InvalidInputError`."""
        file, scratch = self._layout.resume_state, self._layout.networks.parent
        try:
            if file.exists() or run.rounds:
                with ZipFile(file) as archive:
                    self._progress = _Progress.model_validate_json(archive.read(_PROGRESS))
                    for member in archive.infolist():
                        path = Path(archive.extract(member, scratch / "restored"))
                        path.chmod(0o700 if member.is_dir() else 0o600)
                (scratch / "restored" / self._shown.name).rename(self._layout.networks)
                digest = self._progress.rounds[-1].model_digest
                self.model = read_parent(run.spec, digest, mmap_copy(scratch / "restored" / _MODEL))
            if len(run.rounds) > len(self._progress.rounds):
                raise ValueError("it is older than the run")
        except (OSError, BadZipFile, LookupError, ValueError, ProtocolError) as error:
            raise InvalidInputError(f"cannot resume from {file}: {error}; choose a new folder") from error

    def add_round(self, run: Run, result: RoundResult) -> None:
        """Record a round, and make its model the federated one."""
        self.model, self._progress.stated_mixes = result.model, dict(result.stated_mixes)
        self._progress.rounds.append(_summarize(result))
        self._progress.stagnant_rounds += [result.number] if result.is_stagnant else []
        self._save(run)

    def add_validation(self, run: Run, validation: Validation | None) -> None:
        """Record the validation, or that no network permitted it."""
        self._progress.is_validated, self._progress.validation = True, validation
        self._save(run)

    def publish(self, run: Run) -> None:
        """Bring the run's folder up to date with what is saved. Idempotent."""
        if self.model is not None:
            if self._keeps_models:
                self._layout.resume.mkdir(mode=0o700, exist_ok=True)
                atomic_write(self.get_model_file(len(self._progress.rounds)), self.model.data)
            run.add_adapter(FEDERATED, self.model.data)
        for summary in self._progress.rounds[len(run.rounds) :]:
            run.add_round(summary)
        if self._progress.validation is not None:
            run.add_validation(self._progress.validation)
        if self._can_resume:
            if self._shown.exists():
                shutil.rmtree(self._shown)
            shutil.copytree(self._layout.networks, self._shown, ignore=self._list_unpublished)

    def publish_site_logs(self) -> None:
        """Copy the hospitals' local logs, which have the cause of a failure, into the run's folder."""
        for file in self._layout.networks.glob(f"*/*/state/{SITE_LOG_FILE}") if self._can_resume else ():
            if (copy := self._shown / file.relative_to(self._layout.networks)).parent.is_dir():
                atomic_write(copy, file.read_bytes(), is_private=True)

    def finish(self, run: Run) -> None:
        """Mark the run as finished, and delete what only served to resume it."""
        self.publish(run)
        run.finish()
        shutil.rmtree(self._layout.resume, ignore_errors=True)

    def _save(self, run: Run) -> None:
        if self._can_resume and self.model is not None:
            with (
                atomic_writer(self._layout.resume_state, is_private=True) as file,
                ZipFile(file, "w") as archive,
            ):
                archive.writestr(_PROGRESS, self._progress.model_dump_json())
                archive.writestr(_MODEL, self.model.data)
                for path in self._list_state_files():
                    archive.write(path, path.relative_to(self._layout.networks.parent))
        self.publish(run)

    def _list_state_files(self) -> Iterator[Path]:
        """Yield all that the next round needs of the hospitals: no update, and no policy."""
        for state in self._layout.networks.glob("*/*/state"):
            yield state
            yield from (
                each for each in state.rglob("*") if not each.is_relative_to(state / CHECKPOINTS_FOLDER)
            )
            yield from list_optimizer_files(state)

    def _list_unpublished(self, folder: str, _names: list[str]) -> list[str]:
        """Name what a run does not get: a hospital's own updates, and paths in the scratch folder."""
        parts = Path(folder).relative_to(self._layout.networks).parts
        return [CHECKPOINTS_FOLDER] if parts[2:] == ("state",) else [NETWORK_FILE]


def _summarize(result: RoundResult) -> RoundSummary:
    return RoundSummary(
        round=result.number,
        outcome=result.phase.label,
        model_digest=result.model.digest,
        proposals={network: standing.name.lower() for network, standing in result.standings.items()},
        losses_before_nats=dict(result.losses_before_nats),
        losses_after_nats=dict(result.losses_after_nats),
        improvement_micronats=result.improvement_micronats,
        voter_metric=result.voter_metric,
        alert=result.alert,
    )


def _recall(summary: RoundSummary, model: Parent, *, is_stagnant: bool) -> RoundResult:
    return RoundResult(
        number=summary.round,
        phase=Phase[summary.outcome.upper()],
        model=model,
        standings={network: Standing[name.upper()] for network, name in summary.proposals.items()},
        votes_micronats={},
        improvement_micronats=summary.improvement_micronats or 0,
        is_stagnant=is_stagnant,
        losses_before_nats=summary.losses_before_nats,
        losses_after_nats=summary.losses_after_nats,
        voter_metric=summary.voter_metric,
    )
