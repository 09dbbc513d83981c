"""Operations on a task's model: fetching it, validating it, and reporting records that it must not use."""

import shutil
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Annotated, Literal, get_args

from pydantic import BaseModel, Field

from collegium.common.cli.output import CommandResult
from collegium.common.machine.api.tokens import Scope
from collegium.common.machine.errors import MachineStateError, UnknownItemError
from collegium.common.machine.operations.declaration import (
    Caller,
    Deferred,
    InBody,
    InUrl,
    LocalOnly,
    Operation,
)
from collegium.common.system.files import atomic_writer
from collegium.common.system.privileges import create_folders, require_root_only, switch_to_owner
from contracts.api.base import StrictInteger
from contracts.api.withdrawals import WithdrawalResponse
from contracts.audit.hash_chain import MAX_SAFE_INTEGER
from contracts.validation.results import VALIDATION_FILE, Validation
from deploy.node.node import NodeInstallation
from deploy.node.operations.inputs import SafeTaskNumber, TaskId
from deploy.node.setup import MODELS_FOLDER
from tier_global.node import withdrawal
from tier_global.node.config import NodeConfig
from tier_global.node.factory import connect_chain
from tier_global.node.hub_link import connect_hub, download_model, verify_model
from tier_local.cli import jobs

ModelFile = Literal[
    "adapter.safetensors", "task.json", "validation.json", "adapter_config.json", "adapter_model.safetensors"
]
DigestOrNumber = Annotated[str, Field(pattern="^(0x[0-9a-f]{64}|[0-9]{1,9})$", examples=["0x" + "ab" * 32])]


class FetchedModel(BaseModel):
    """A task's latest final adapter, which the node has verified and stored."""

    digest: str
    rounds_played: int
    rounds: int
    is_over: bool
    is_validated: bool


def _get_model_folder(settings_file: Path, task: int) -> Path:
    return settings_file.resolve().parent / MODELS_FOLDER / str(task)


def _fetch(config: NodeConfig, task: int, progress: Callable[[str], None]) -> FetchedModel:
    state, hub, folder = (
        connect_chain(config).task(task),
        connect_hub(config),
        _get_model_folder(config.file, task),
    )
    progress("comparing the rounds' aggregates with the chain")
    verify_model(config, hub, task, state)
    progress(f"downloading the adapter {state.parent_digest}")
    download_model(hub, task, state, folder)
    return FetchedModel(
        digest=state.parent_digest,
        rounds_played=state.rounds_played,
        rounds=state.terms.rounds,
        is_over=state.is_over,
        is_validated=(folder / VALIDATION_FILE).exists(),
    )


def _save_model(
    result: FetchedModel,
    settings_file: Path,
    task: int,
    out: Annotated[
        Path, LocalOnly("Folder for the spec, the adapter, its validation and PEFT's files.", read=Path)
    ],
) -> CommandResult:
    with ExitStack() as stack:
        # The node's user controls these paths.
        with switch_to_owner(settings_file):
            files = [_get_model_folder(settings_file, task) / name for name in get_args(ModelFile)]
            sources = {file.name: stack.enter_context(file.open("rb")) for file in files if file.is_file()}
        create_folders(out)
        require_root_only(out)
        for name in get_args(ModelFile):
            if name in sources:
                with atomic_writer(out / name) as copy:
                    shutil.copyfileobj(sources[name], copy)
            else:
                # An earlier model's file must not pass for this one's.
                (out / name).unlink(missing_ok=True)
    spec, adapter = out / "task.json", out / "adapter.safetensors"
    note = (
        f"{VALIDATION_FILE} has its metrics"
        if result.is_validated
        else "no network has validated this model yet"
    )
    return CommandResult(
        result.model_dump() | {"task": str(spec), "adapter": str(adapter)},
        f"{adapter} is the adapter of task {task} after {result.rounds_played} of {result.rounds} rounds "
        f"({result.digest}); `collegium evaluate`, `predict`, `chat` and `export` take {out}\n{note}",
    )


@Operation(
    route="POST /v1/tasks/{task}/model",
    command="fetch",
    scope=Scope.OPERATE,
    audit="fetch the model of task {task}",
    save=_save_model,
)
def fetch_model(node: NodeInstallation, task: TaskId) -> Deferred[FetchedModel]:
    """Download a task's spec and latest adapter, verify them against the chain, and export it for PEFT."""
    state = connect_chain(node.config).task(task)
    if state.parent_digest == state.terms.initial_adapter_digest:
        message = f"no round of task {task} is final yet ({state.rounds_played} played); try again later"
        raise MachineStateError(message, "no_model")
    return Deferred(partial(_fetch, node.config, task))


@Operation(route="GET /v1/tasks/{task}/model/{file}", command=None, scope=Scope.OPERATE)
def download_model_file(caller: Caller, task: TaskId, file: Annotated[ModelFile, InUrl("Its name.")]) -> Path:
    """Download a file of the model that was fetched last. PEFT loads the two named `adapter_*`.

    `validation.json` has the metrics.
    """
    if not (path := _get_model_folder(caller.settings_file, task) / file).exists():
        if file == VALIDATION_FILE:
            raise UnknownItemError(f"once the model is validated, fetch it: POST /v1/tasks/{task}/model")
        if path.with_name("adapter.safetensors").exists():
            raise UnknownItemError(f"there is no {file}: full fine-tuning needs `collegium export`")
        raise UnknownItemError(f"fetch the model first: POST /v1/tasks/{task}/model")
    return path


def _format_validation(result: Validation) -> str:
    advice = "\nonce the absent hospitals can take part, run this command again with --repeat"
    return f"{result}{advice if result.absent_sites else ''}"


@Operation(
    route="POST /v1/tasks/{task}/validation",
    command="validate TASK",
    scope=Scope.POLICY,
    audit="validate the model of task {task}",
    output=_format_validation,
)
def validate(
    node: NodeInstallation,
    task: TaskId,
    repeat: Annotated[
        bool, InUrl("Ask the hospitals again, even if they have validated this model.")
    ] = False,
    round_number: Annotated[
        int | None,
        Field(ge=0, le=MAX_SAFE_INTEGER),
        InUrl("Validate this round's model instead of the latest; 0 is the initial one.", alias="round"),
    ] = None,
) -> Deferred[Validation]:
    """Validate a task's model on the hospitals' test patients, and send the sums to the hub.

    A running node does this by itself when a task that it has approved ends.
    """
    return Deferred(partial(node.validate, task, repeat=repeat, round_number=round_number))


@Operation(route=None, command="validate --adapter ADAPTER", output="{result}")
def validate_adapter(
    adapter: Annotated[Path, LocalOnly("A PEFT folder, a run or an adapter file.", read=Path)],
    spec: Annotated[Path, LocalOnly("The task spec (task.json).", read=Path)],
    network: Annotated[Path, LocalOnly("The file that lists the hospitals: JSON, or node.toml.", read=Path)],
    out: Annotated[Path, LocalOnly("The folder for validation.json.", read=Path)],
    timeout_s: Annotated[float, Field(ge=1), LocalOnly("Time limit.")] = jobs.DEFAULT_JOB_SECONDS,
) -> Validation:
    """Validate any PEFT folder, run or adapter file that fits an approved task. Nothing goes to the hub."""
    return jobs.validate_adapter(spec, network, adapter, out, timeout_s)


@Operation(
    route="POST /v1/withdrawals",
    command="withdraw",
    scope=Scope.OPERATE,
    audit="report withdrawn records",
    output=lambda result: withdrawal.format_withdrawal(result),
)
def report_withdrawal(
    node: NodeInstallation,
    task_digest: Annotated[
        DigestOrNumber, InBody("The digest of the task's spec, or its ID.", flag="--task")
    ],
    parent_digest: Annotated[
        DigestOrNumber,
        InBody("The first round that used the records: its parent's digest, or its number.", flag="--round"),
    ],
    records: Annotated[StrictInteger, Field(ge=1, le=MAX_SAFE_INTEGER), InBody("How many were withdrawn.")],
    task: Annotated[
        SafeTaskNumber | None, InUrl("The task's ID, if several tasks have that spec.", has_option=False)
    ] = None,
) -> WithdrawalResponse:
    """Pass a hospital's notice of withdrawn records on to the hub, and list the affected models."""
    return withdrawal.report_withdrawal(node.config, str(task or task_digest), parent_digest, records)
