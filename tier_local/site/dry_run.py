"""Local trial of a round, run by `collegium hospital doctor` in a subprocess.

`python -m tier_local.site.dry_run FOLDER` reads `site.json` and `task.json` from the folder and writes
`checks.jsonl`. It reads the records as a real round would, trains one step and evaluates a few records. No
result is kept or sent. Without `task.json`, it checks only the site's device.
"""

import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from collegium.system.checks import Check, failed, note, ok
from collegium.system.garbage_collection import reduce_full_collections
from contracts.job import JobKind
from contracts.task import TaskSpec
from contracts.task.training import BUILTIN_TRAINER
from tier_local.devices import describe_device, require_attention
from tier_local.errors import InnerRoundError, ModelNotFoundError, PolicyRefusalError, redact_error
from tier_local.messages import JOB_KIND_LABELS
from tier_local.site.idle import evict_idle_models
from tier_local.site.model import create_learner, load_task_kind, select_workers
from tier_local.site.permit import LocalWork, SitePolicy
from tier_local.site.policy.resources import limit_to_free_memory, select_permitted_device, to_memory_refusal
from tier_local.site.policy.schema import read_policy
from tier_local.site.settings import SiteFile
from tier_local.site.weights import require_known_weights
from tier_local.site.workers.group import WorkerGroup

if TYPE_CHECKING:
    import torch

    from tier_local.training.task_model import AnyExample


@contextmanager
def _open_device(site: SiteFile) -> "Iterator[torch.device | WorkerGroup]":
    """Select the site's device, or run its workers for the duration of the block."""
    limits = read_policy(site.policy_file).resources
    evict_idle_models(site.state_folder)
    if site.worker_plan is None:
        device = select_permitted_device(site.device, limits)
        require_attention(site.attn_implementation, device)
        yield device
    else:
        with closing(WorkerGroup(site.worker_plan, limits, lambda: None)) as group:
            yield group


def _check_device(site: SiteFile) -> Check:
    try:
        with _open_device(site) as device:
            return ok(
                "device", device.description if isinstance(device, WorkerGroup) else describe_device(device)
            )
    except InnerRoundError as error:
        return failed("device", str(error.for_operator()))


def _run_checks(site: SiteFile, spec: TaskSpec) -> Iterator[Check]:
    examples: dict[JobKind, Sequence[AnyExample]] = {}
    for kind, work in JOB_KIND_LABELS.items():
        try:
            select_workers(site, spec, kind)
            permit = SitePolicy(site).admit(LocalWork("rehearse", spec, kind))
            require_known_weights(site, spec, permit.read_policy())
            encoded = permit.rehearse(load_task_kind(site, spec))
        except ModelNotFoundError:
            at = " --path FOLDER" if spec.base_model.source.kind == "folder" else ""
            problem = f"{spec.base_model.source} is not in {site.model_cache}"
            yield failed("base model", f"{problem}: run `collegium hospital fetch-model{at}`")
            return
        except PolicyRefusalError as error:
            yield failed(work, f"{error.detail} (rule {error.rule.value} of {site.policy_file})")
        except InnerRoundError as error:
            yield failed(work, str(error))
        else:
            examples[kind] = encoded.examples
            yield ok(work, f"{len(encoded.examples)} records fit the task, {encoded.too_long} are too long")
    if len(examples) < len(JOB_KIND_LABELS):
        return
    if spec.data.labels and len({each.stratum for each in examples["train"]}) == 1:
        yield note(
            "training", "all records have one label, so they cannot teach the model to tell labels apart"
        )
    min_stratum_records = spec.data.min_stratum_records
    if (
        spec.data.loss_weights == "equal"
        and max(Counter(each.stratum for each in examples["evaluate"]).values()) < min_stratum_records
    ):
        yield note(
            "voting",
            f"no stratum has {min_stratum_records} held-out records here; the network can vote only if "
            "its hospitals together have that many in one stratum",
        )
    if len(examples["evaluate"]) < (min_records := read_policy(site.policy_file).min_group_records):
        yield note("voting", f"with fewer than {min_records} held-out records, this site adds none to votes")
    try:
        with _open_device(site) as device:
            if isinstance(device, WorkerGroup):
                yield ok("device", device.description)
            yield ok(
                "trial round", _run_trial_round(site, spec, device, examples["train"], examples["evaluate"])
            )
    except PolicyRefusalError as error:
        yield failed("trial round", f"{error.detail}: {error}")
    except InnerRoundError as error:
        yield failed("trial round", str(error))
    except Exception as error:  # Libraries can raise anything, and messages may quote a record.
        refusal = to_memory_refusal(error)
        reason = f"{refusal.detail}: {refusal}" if refusal else str(redact_error("the trial", error))
        yield failed("trial round", reason)


def _run_trial_round(
    site: SiteFile,
    spec: TaskSpec,
    device: "torch.device | WorkerGroup",
    train_examples: "Sequence[AnyExample]",
    heldout_examples: "Sequence[AnyExample]",
) -> str:
    training = spec.training
    batch_size = min(training.micro_batch_size or training.batch_size, training.batch_size)
    one_step = training.model_copy(update={"steps": 1, "batch_size": batch_size})
    privacy = spec.privacy and spec.privacy.model_copy(update={"sample_rate": 1.0})
    trial = spec.model_copy(update={"training": one_step, "privacy": privacy})
    limit_to_free_memory()
    learner = create_learner(site, load_task_kind(site, spec), trial, device, lambda: None)
    # The initial adapter is not available here. Zeros need the same time and memory.
    parent = {tensor.name: np.zeros(tensor.shape, tensor.numpy_dtype) for tensor in spec.manifest.tensors}
    learner.evaluate({"parent": parent}, heldout_examples[:batch_size], lambda _done, _total: None)
    if training.trainer != BUILTIN_TRAINER:
        return f"evaluation works; the trainer {training.trainer} is installed but was not run"
    if spec.privacy is not None:
        learner.run_self_test(parent, with_gradient=True)
    batch = train_examples[:batch_size]
    learner.train(parent, batch, "doctor", 1, lambda *_: None, patients=[[at] for at in range(len(batch))])
    return "a training step and an evaluation succeeded"


def _main(folder: Path) -> None:
    site, task = SiteFile.load(folder, "site"), folder / "task.json"
    checks = _run_checks(site, TaskSpec.parse(task.read_bytes())) if task.exists() else [_check_device(site)]
    # Unbuffered, so that earlier results survive if this process is killed.
    with (folder / "checks.jsonl").open("wb", buffering=0) as file:
        for check in checks:
            file.write(check.model_dump_json().encode() + b"\n")


if __name__ == "__main__":
    reduce_full_collections()
    _main(Path(sys.argv[1]))
