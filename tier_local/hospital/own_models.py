"""The models that a hospital keeps: the one that its network delivered, and its own ones built on that."""

import shutil
import tempfile
import time
import zipfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from pydantic import BaseModel, ValidationError

from collegium.common.cli.output import bad_input
from collegium.common.machine.errors import MachineStateError, UnknownItemError
from collegium.common.system.files import atomic_writer, locked_folder
from contracts.adapter.manifest import Buffer
from contracts.digests import digest_chunks, file_digest, sha256_digest
from contracts.task import TaskSpec
from contracts.task.parent import read_parent
from tier_local.common.errors import PluginError
from tier_local.common.files import mmap_chunks
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.registration import hash_patients
from tier_local.hospital.uploads import hiding_folder
from tier_local.learning.data.mapping import SiteMapping
from tier_local.learning.evaluation.calibration import Calibration
from tier_local.learning.evaluation.results import COMPARISON_FILE, FEDERATED, SHARED, Evaluation
from tier_local.nvflare.provisioning import hospital as provisioning
from tier_local.nvflare.runners.sandbox_profiles import build_site_profile
from tier_local.site.final_models import (
    delete_final_model,
    find_arrival_unix_s,
    iter_final_model,
    keep_final_model,
)
from tier_local.site.policy import approval
from tier_local.site.policy.consent import RoundInfo, open_ledger

CONSORTIUM = "consortium"
"""Names the delivered model as it is. The hospital's own `shared` is that model, adjusted to its patients."""
_OWN_PROTECTION = (
    "It was fitted to this hospital's records without noise, so no differential privacy covers it. "
    "Protect it like the records."
)
_SECONDS_BETWEEN_PROGRESS = 5.0


class FinalModel(BaseModel):
    """The model that the network delivered. Compare `digest`, that of the stored file, with the chain's."""

    digest: str
    size_bytes: int
    protection: str


class ExportedModel(BaseModel):
    """The model that was exported, by the name with which to download it, and what protects its patients."""

    adapter: str
    protection: str


def describe_final_model(hospital: Hospital, spec: TaskSpec) -> FinalModel:
    """Hash the model that the network has delivered for a task."""
    _require_delivered(hospital, spec)
    digest = digest_chunks(_iter_final_model(hospital, spec))
    return FinalModel(
        digest=digest, size_bytes=spec.manifest.file_bytes, protection=_describe_protection(spec)
    )


def check_delivery(hospital: Hospital, spec: TaskSpec, digest: str | None, *, trusts_network: bool) -> str:
    """Return the delivered model's digest, if it is the expected one. The site cannot read the chain.

    Args:
        hospital: The hospital.
        spec: The task.
        digest: The final model's digest on the chain, from another source than the network.
        trusts_network: Without `digest`, accept whatever the network has delivered.

    Raises:
        CommandError: No model has arrived, it is another one, or there is nothing to compare it with.
    """
    if digest is None:
        _require_delivered(hospital, spec)
    found = digest_chunks(_iter_final_model(hospital, spec))
    if digest is None and not trusts_network:
        raise bad_input(
            "the site cannot tell whether its network delivered the consortium's model: pass the model's "
            "digest from the hub's dashboard or a validator as --model-digest, or pass --trust-network",
            "model_unchecked",
        )
    _require_digest(found, digest)
    return found


def _require_digest(found: str, expected: str | None) -> None:
    if expected not in (None, found):
        message = f"the site's model is {found}, not {expected}: check that digest, and then ask your network"
        raise bad_input(message, "wrong_model")


def delete_models(hospital: Hospital, digest: str) -> None:
    """Delete a task's delivered model, the hospital's own models for it, and their exports."""
    state, folder = hospital.settings.state_folder, _get_results_folder(hospital, digest)
    with lock_results(hospital):
        if find_arrival_unix_s(state, digest) is None and not folder.exists():
            raise UnknownItemError(f"the hospital has no model of the task {digest}")
        delete_final_model(state, digest)
        if folder.exists():
            shutil.rmtree(folder)


@contextmanager
def lock_results(hospital: Hospital) -> Iterator[None]:
    """Keep `personalize` from storing models within the block, and delete what a killed one has left."""
    (root := hospital.file.with_name(provisioning.RESULTS_FOLDER)).mkdir(mode=0o700, exist_ok=True)
    with locked_folder(root):
        for unfinished in list(root.glob(".*/")):
            shutil.rmtree(unfinished)
        yield


def erase_own_models(hospital: Hospital, digest: str) -> None:
    """Delete the hospital's own models for a task, but never its only copy of the consortium's."""
    state, folder = hospital.settings.state_folder, find_results(hospital, digest)
    # A damaged comparison must not keep them on the disk.
    with suppress(ValidationError):
        shared = read_comparison(hospital, digest).adapter_digests[SHARED]
        copies = (each for each in folder.rglob("*.safetensors") if file_digest(each) == shared)
        if find_arrival_unix_s(state, digest) is None and (copy := next(copies, None)):
            keep_final_model(state, digest, copy)
    # In one step: `lock_results` deletes the rest after a kill.
    shutil.rmtree(folder.rename(folder.with_name(f".{digest}")))


def personalize(
    hospital: Hospital,
    spec: TaskSpec,
    model: Buffer | None,
    digest: str,
    rounds: int | None,
    progress: Callable[[str], None],
) -> Evaluation:
    """Fine-tune an approved task's shared model, and compare it with training alone.

    Args:
        hospital: The hospital.
        spec: The task.
        model: The contents of the shared model's file. None uses the one that the network delivered.
        digest: The digest that the chain has for that file.
        rounds: Default: those of the task's privacy budget, its schedule or the default terms.
        progress: Receives a message every few seconds.
    """
    hospital.require_approved(spec)
    if model is None:
        # A copy, because the site's jobs could change the file after it is checked.
        model = mmap_chunks(_iter_final_model(hospital, spec))
    shared, site = read_parent(spec, digest, model), hospital.settings.site_file()
    folder, sandbox = _get_results_folder(hospital, spec.digest), build_site_profile(site)
    for path in (hospital.settings.kit, *sandbox.read, *sandbox.write):
        if folder.resolve().is_relative_to(path.resolve()):
            message = f"the site's jobs can read {path}, which would hold the results; change {hospital.file}"
            raise MachineStateError(message, "results_exposed")
    # Imported late, because it loads PyTorch.
    from tier_local.hospital.personalization import FinishedTask, personalize

    rounds = rounds or approval.count_planned_rounds(spec)
    return personalize(site, FinishedTask(spec, shared, rounds), folder, _throttle(progress))


def find_results(hospital: Hospital, digest: str) -> Path:
    """Return the folder with the hospital's own models for a task, which `collegium.Run` can open."""
    if not has_results(hospital, digest):
        raise UnknownItemError(
            f"the hospital has no models of its own for the task {digest}: personalize its model first. "
            f"The delivered one is called {CONSORTIUM}"
        )
    return _get_results_folder(hospital, digest)


def read_comparison(hospital: Hospital, digest: str) -> Evaluation:
    """Return the result of a task's last `personalize`."""
    return Evaluation.model_validate_json((find_results(hospital, digest) / COMPARISON_FILE).read_bytes())


def recalibrate_model(
    hospital: Hospital,
    digest: str,
    adapter: str | None,
    file: Path,
    mapping: SiteMapping,
    progress: Callable[[str], None],
) -> Calibration | None:
    """Fit the risks of one of the hospital's own models to a file with outcomes, for later exports."""
    from tier_local.learning.run import Run

    run = Run.load(find_results(hospital, digest), hospital.settings.model_cache)
    hospital.require_plugin(run.spec)
    progress(f"recalibrating {(name := adapter or run.default_adapter)}")
    with hiding_folder(file):
        records = run.read_outcomes(file, None, mapping.to_tables(), partial(hash_patients, hospital))
    with open_ledger(state := hospital.settings.state_folder) as ledger:
        kept = ledger.without_withdrawn(records)
    if withdrawn := len(records) - len(kept):
        progress(f"left out {withdrawn} withdrawn records")
    if not kept:
        raise MachineStateError("all of these records have been withdrawn", "too_few_records")
    fitted = run.fit_recalibration(kept, name)
    with lock_results(hospital):
        # A withdrawal may have erased the model meanwhile. A later one finds it by this use.
        find_results(hospital, digest)
        with open_ledger(state) as ledger:
            ledger.log_use(RoundInfo(run.spec.name, digest, 0, digest, "personalize"), kept, int(time.time()))
        run.set_recalibration(name, fitted)
        for export in run.folder.glob("export*.zip"):
            export.unlink()
    return fitted


def get_export_file(hospital: Hospital, digest: str, adapter: str) -> Path:
    """Return where `export_model` puts one of a task's models."""
    return _get_results_folder(hospital, digest) / f"export-{adapter}.zip"


def require_exportable(hospital: Hospital, digest: str, adapter: str | None) -> None:
    """Raise unless the hospital has this model. Before `personalize`, it has only the consortium's."""
    if _means_consortium(hospital, digest, adapter):
        _require_delivered(hospital, spec := hospital.find_offer(digest))
        next(_iter_final_model(hospital, spec))
    else:
        find_results(hospital, digest)


def check_export(
    hospital: Hospital, digest: str, adapter: str | None, model_digest: str | None, *, trusts_network: bool
) -> str | None:
    """Apply `check_delivery` to an export. The hospital's own models were checked when they were built."""
    require_exportable(hospital, digest, adapter)
    if _means_consortium(hospital, digest, adapter):
        spec = hospital.find_offer(digest)
        return check_delivery(hospital, spec, model_digest, trusts_network=trusts_network)
    _require_digest(read_comparison(hospital, digest).adapter_digests[SHARED], model_digest)
    return model_digest


def export_model(
    hospital: Hospital,
    digest: str,
    adapter: str | None,
    progress: Callable[[str], None],
    *,
    merged: bool,
    model_digest: str | None = None,
) -> ExportedModel:
    """Export the consortium's model, which must have `model_digest`, or one of the hospital's own.

    An `adapter` of None is the hospital's choice, if it has any models of its own.
    """
    from tier_local.learning.kinds.base import is_merged_by_default
    from tier_local.learning.models import model_cache
    from tier_local.learning.run import Run

    require_exportable(hospital, digest, adapter)
    cache = hospital.settings.model_cache
    with tempfile.TemporaryDirectory() as scratch:
        if _means_consortium(hospital, digest, adapter):
            run = Run.create(Path(scratch, "run"), hospital.find_offer(digest), model_cache=cache)
            name, adapter, protection = CONSORTIUM, None, _describe_protection(run.spec)
            # The site's jobs could have changed the file since it was checked.
            delivered = mmap_chunks(_iter_final_model(hospital, run.spec))
            if sha256_digest(delivered) != model_digest:
                raise bad_input("the delivered model is not the one that was checked", "wrong_model")
            run.add_adapter(FEDERATED, delivered)
        else:
            run = Run.load(find_results(hospital, digest), cache)
            name, protection = adapter or run.default_adapter, _OWN_PROTECTION
        hospital.require_plugin(run.spec)
        progress(f"exporting {name}")
        # After a failure, nobody must take an earlier export for this one.
        (target := get_export_file(hospital, digest, name)).unlink(missing_ok=True)
        base, model = None, run.spec.base_model
        if not (merged or is_merged_by_default(run.spec.adapter) or model.source.kind == "hub"):
            # Under its bare name, PEFT would load whatever Hugging Face has that is called so.
            base = str(model_cache.find(model, cache))
        try:
            exported = run.export(Path(scratch, "model"), adapter=adapter, merged=merged, base=base)
        except PluginError:
            # More roles may read a job's error than may download the weights that the plugin got.
            raise PluginError("the plugin's export failed; `collegium export` shows why") from None
        with lock_results(hospital):
            # A withdrawal may have erased the model meanwhile.
            require_exportable(hospital, digest, name)
            target.parent.mkdir(mode=0o700, exist_ok=True)
            with atomic_writer(target, is_private=True) as file, zipfile.ZipFile(file, "w") as archive:
                for path in sorted(exported.rglob("*")):
                    archive.write(path, path.relative_to(exported))
    return ExportedModel(adapter=name, protection=protection)


def _means_consortium(hospital: Hospital, digest: str, adapter: str | None) -> bool:
    return adapter == CONSORTIUM or (adapter is None and not has_results(hospital, digest))


def _describe_protection(spec: TaskSpec) -> str:
    if (privacy := spec.privacy) is None:
        return (
            "It was trained without differential privacy, so it can reveal the records of every hospital "
            "that took part. Treat it as personal data."
        )
    return (
        f"It was trained with differential privacy, at most ε = {privacy.epsilon:g} and "
        f"δ = {privacy.delta:g} per {privacy.unit} at each hospital, and is the same for all of them."
    )


def _require_delivered(hospital: Hospital, spec: TaskSpec) -> None:
    """Raise while the node owes the site a model, because the one that it has may be outdated."""
    if hospital.read_task_view().summarize(spec.digest, None).own_cause == "undelivered":
        raise UnknownItemError(
            f"the network has not delivered the current model of the task {spec.digest}; "
            "`collegium hospital tasks` shows why"
        )


def _iter_final_model(hospital: Hospital, spec: TaskSpec) -> Iterator[bytes]:
    try:
        yield from iter_final_model(hospital.settings.state_folder, spec)
    except FileNotFoundError:
        raise UnknownItemError(f"the network has not delivered the model of the task {spec.digest}") from None
    except OSError as error:
        message = f"the delivered model is unusable: {error.strerror or error}; ask your network for the file"
        raise MachineStateError(message, "invalid_model") from error


def has_results(hospital: Hospital, digest: str) -> bool:
    """Return whether the hospital has models of its own for a task."""
    return (_get_results_folder(hospital, digest) / COMPARISON_FILE).exists()


def has_any_results(hospital: Hospital) -> bool:
    """Return whether the hospital has models of its own for any task."""
    return any(hospital.file.with_name(provisioning.RESULTS_FOLDER).glob(f"*/{COMPARISON_FILE}"))


def _get_results_folder(hospital: Hospital, digest: str) -> Path:
    return hospital.file.with_name(provisioning.RESULTS_FOLDER) / digest


def _throttle(progress: Callable[[str], None]) -> Callable[[str, int, int], None]:
    next_s: dict[str, float] = {}

    def report(stage: str, done: int, total: int) -> None:
        if time.monotonic() >= next_s.get(stage, 0):
            next_s[stage] = time.monotonic() + _SECONDS_BETWEEN_PROGRESS
            progress(f"{stage}, {done} of {total}")

    return report
