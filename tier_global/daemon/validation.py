"""The end of a task at the network's hospitals: delivery and validation of its model."""

import logging
import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from pydantic import TypeAdapter

from collegium.client.api import Client
from collegium.common.machine.errors import MachineStateError
from collegium.common.system.clock import Clock
from collegium.common.system.files import atomic_write, locked_folder, read_untrusted_file
from contracts.job import Job
from contracts.protocol.phase import Phase
from contracts.protocol.terms import DAY_S
from contracts.protocol.views import TaskView
from contracts.sanitize import sanitize_excerpt
from contracts.task import TaskSpec
from contracts.validation.statistics import NetworkValidation
from tier_global.daemon.retries import Retries, StartThread
from tier_global.errors import InnerJobError
from tier_global.node.config import NodeConfig
from tier_global.node.factory import build_hub_transport, connect_chain
from tier_global.node.hub_link import connect_hub, verify_model
from tier_global.node.inner import InnerBackend
from tier_global.rounds.chain_view import JsonRpcChainView
from tier_global.rounds.files import RoundFiles

MAX_JOB_S = DAY_S
RETRY_DAYS = 7
"""The retry period of a validation, from the task's end. A delivery goes on while a hospital awaits it."""
_MIN_JOB_S = 3600
_CLOCK_MARGIN_S = 600
_FIRST_BACKOFF_S, _MAX_BACKOFF_S = 60.0, 3600.0
_REPORTS_FOLDER = "validations"
_SITE_NAMES = TypeAdapter(set[str])

log = logging.getLogger("collegium.node")


def report_validation(
    config: NodeConfig,
    backend: InnerBackend,
    task: int,
    sign_in: Callable[[], str],
    *,
    repeat: bool = False,
    round_number: int | None = None,
) -> NetworkValidation:
    """Validate one of a task's models, send the hub the network's report, and return it.

    The report is stored before it is sent, because a private task's budget pays for only a few.

    Args:
        config: The node's settings.
        backend: Runs the job.
        task: The task's number.
        sign_in: Returns an operator token.
        repeat: Ask the hospitals even if there is a report about this model.
        round_number: The round that produced the model, or 0 for the initial adapter. Default: the latest.

    Raises:
        MachineStateError: That round produced no model.
        InnerJobError: No hospital validated the model, or too few to replace the earlier report.
        TierGlobalError: The chain cannot be read, or the model does not descend from true aggregates.
        HubError: The hub is unreachable or rejects a request.
    """
    state = (chain := connect_chain(config)).task(task)
    if round_number is not None:
        state = _rewind(chain, task, state, round_number)
    with locked_folder(folder := _make_folder(config, task)):
        file = folder / f"{state.parent_digest}.json"
        report = earlier = NetworkValidation.model_validate_json(file.read_bytes()) if file.exists() else None
        if report is None or repeat:
            report = _run_job(config, backend, task, state, sign_in(), earlier)
            if earlier and _count_cohort_sites(report) < _count_cohort_sites(earlier):
                # Counts have a budget of their own, which may be spent.
                report = report.model_copy(update={"cohort": earlier.cohort})
            atomic_write(file, report.model_dump_json().encode(), is_private=True)
        with Client(config.hub_url, sign_in(), transport=build_hub_transport(config)) as hub:
            hub.report_validation(config.address, task, report)
    return report


def download_spec(config: NodeConfig, task: int, token: str) -> TaskSpec:
    """Return the spec that the chain names for a task. Raises `TierGlobalError` or `HubError`."""
    digest = connect_chain(config).task(task).terms.spec_digest
    with TemporaryDirectory() as scratch:
        return RoundFiles(Path(scratch), connect_hub(config, token)).spec(digest)


def deliver_model(config: NodeConfig, backend: InnerBackend, task: int, token: str) -> None:
    """Send a finished task's model to the hospitals that still lack it.

    Raises:
        InnerJobError: One of them is not connected or did not store it, so the call must be repeated.
        TierGlobalError: The chain cannot be read, or the model does not descend from true aggregates.
        HubError: The model cannot be downloaded.
    """
    state = connect_chain(config).task(task)
    with locked_folder(_make_folder(config, task)):
        _deliver(config, backend, task, state, _download_model(config, task, state, token))


def read_delivered(config: NodeConfig, task: int, state: TaskView) -> set[str]:
    """Return the hospitals that need no delivery of a task's model. If that is unknown, all need one."""
    with suppress(OSError, ValueError):
        return _SITE_NAMES.validate_json(read_untrusted_file(_get_delivered_file(config, task, state)))
    return set()


def _get_delivered_file(config: NodeConfig, task: int, state: TaskView) -> Path:
    return config.state_folder / _REPORTS_FOLDER / str(task) / f"{state.parent_digest}.delivered"


def _rewind(chain: JsonRpcChainView, task: int, state: TaskView, round_number: int) -> TaskView:
    """Return a task with the model of an earlier round. It is not over, so no hospital gets it as final."""
    if round_number == 0:
        return replace(
            state, parent_digest=state.terms.initial_adapter_digest, rounds_closed=0, ended_unix_s=0
        )
    view = chain.round(task, round_number) if round_number <= state.rounds_closed else None
    if view is None or view.phase is not Phase.FINAL or view.is_voided:
        raise MachineStateError(f"round {round_number} of task {task} has produced no model", "no_model")
    return replace(state, parent_digest=view.aggregate_digest, rounds_closed=round_number, ended_unix_s=0)


def _deliver(
    config: NodeConfig,
    backend: InnerBackend,
    task: int,
    state: TaskView,
    download: AbstractContextManager[tuple[TaskSpec, Path]],
) -> None:
    if task not in select_deliveries(_read_tasks(connect_chain(config)), config.address):
        return
    file, done = _get_delivered_file(config, task, state), read_delivered(config, task, state)
    sites = [each for each in backend.status().sites if each.name not in done]
    missing = asked = {each.name for each in sites}
    # A job without a connected site would wait until its deadline.
    if any(each.problem not in ("not_connected", "server_unreachable") for each in sites):
        with download as (spec, model):
            job = Job(
                kind="deliver",
                spec=spec,
                parent_digest=state.parent_digest,
                deadline_unix_s=_compute_deadline(state),
            )
            missing = backend.deliver(job, {state.parent_digest: model}, model.with_name("out"), asked)
        atomic_write(file, _SITE_NAMES.dump_json(done | (asked - missing)), is_private=True)
    if missing:
        raise InnerJobError("the delivery is incomplete", f"it has not reached {', '.join(sorted(missing))}")


@contextmanager
def _download_model(
    config: NodeConfig, task: int, state: TaskView, token: str
) -> Iterator[tuple[TaskSpec, Path]]:
    """Yield the task's spec, and its verified model in a temporary folder."""
    verify_model(config, hub := connect_hub(config, token), task, state)
    with TemporaryDirectory() as scratch:
        spec = RoundFiles(Path(scratch), hub).spec(state.terms.spec_digest)
        hub.download(state.parent_digest, model := Path(scratch, "model"), spec.manifest.file_bytes)
        yield spec, model


def _make_folder(config: NodeConfig, task: int) -> Path:
    (folder := config.state_folder / _REPORTS_FOLDER / str(task)).mkdir(
        mode=0o700, parents=True, exist_ok=True
    )
    return folder


def _compute_deadline(state: TaskView) -> float:
    return time.time() + min(max(_MIN_JOB_S, state.terms.committing_s), MAX_JOB_S)


def select_deliveries(states: Mapping[int, TaskView], node: str) -> set[int]:
    """Return the tasks whose model the hospitals must get. They keep one per spec, so the last to end."""
    ended = sorted((each.ended_unix_s, task) for task, each in states.items() if _has_final_model(each, node))
    return set({states[task].terms.spec_digest: task for _, task in ended}.values())


def is_settled(state: TaskView, now_unix_s: float) -> bool:
    """Return whether a task has ended, and the council can no longer change its model by voiding a round."""
    return state.is_over and now_unix_s > state.ended_unix_s + state.terms.appeal_s + _CLOCK_MARGIN_S


def _read_tasks(chain: JsonRpcChainView) -> dict[int, TaskView]:
    return {task: chain.task(task) for task in range(1, chain.read(int, "Tasks", "taskCount") + 1)}


def _has_final_model(state: TaskView, node: str) -> bool:
    return (
        state.is_over and node in state.approved and state.parent_digest != state.terms.initial_adapter_digest
    )


def _run_job(
    config: NodeConfig,
    backend: InnerBackend,
    task: int,
    state: TaskView,
    token: str,
    earlier: NetworkValidation | None,
) -> NetworkValidation:
    with _download_model(config, task, state, token) as (spec, model):
        if config.delivers_models and _has_final_model(state, config.address):
            # Delivering now saves a second download and a second standing job.
            try:
                _deliver(config, backend, task, state, nullcontext((spec, model)))
            except InnerJobError as error:
                log.warning(
                    "could not deliver the model of task %d: %s", task, sanitize_excerpt(error.detail)
                )
        job = Job(
            kind="validate",
            spec=spec,
            parent_digest=state.parent_digest,
            deadline_unix_s=_compute_deadline(state),
            # After a crash, the network's server recognizes the first job by its purpose.
            purpose=secrets.token_hex(16) if earlier else f"validation:{task}",
        )
        # An outlier took part, although its result was left out.
        min_sites = earlier.statistics.sites + earlier.absent_sites.get("outlier", 0) if earlier else 1
        if earlier and earlier.absent_sites.keys() - {"outlier"} and spec.limits_validations:
            # Keep the others' budget until an absent hospital is back.
            min_sites += 1
        return backend.validate(job, {state.parent_digest: model}, model.with_name("out"), min_sites)


def _count_cohort_sites(report: NetworkValidation) -> int:
    return report.cohort.sites if report.cohort else 0


class TaskEndScheduler:
    """Runs some steps for every task that the node approved, when the task ends with a trained model.

    Each task has a thread of its own, because a validation can wait for a GPU for hours.

    Args:
        node: The node's address.
        steps: Functions of a task's number, by verb. Each is retried on its own. A restart repeats them.
        awaits_delivery: Given a task's number, returns whether a hospital still lacks its model.
        start_thread: Runs a task's steps in the background.
        clock: The time source.
    """

    def __init__(
        self,
        node: str,
        steps: Mapping[str, Callable[[int], None]],
        awaits_delivery: Callable[[int], bool],
        start_thread: StartThread,
        clock: Clock,
    ) -> None:
        self._node, self._steps, self._clock = node, steps, clock
        self._awaits_delivery, self._start_thread = awaits_delivery, start_thread
        self._states: Mapping[int, TaskView] = {}
        self._finished: set[tuple[str, int, str]] = set()
        """The step, the task and its model."""
        self._retries = Retries(clock, _FIRST_BACKOFF_S, _MAX_BACKOFF_S)

    def run_once(self, states: Mapping[int, TaskView]) -> None:
        """Start these tasks' due steps. Expected errors are logged, and retried with backoff."""
        self._states = states
        for task in self._states:
            if steps := [step for step in self._steps if self._is_due(step, task)]:
                self._start_thread(f"end task {task}", partial(self._attempt, steps, task))

    def _is_due(self, step: str, task: int) -> bool:
        state = self._states[task]
        if (step, task, state.parent_digest) in self._finished or not _has_final_model(state, self._node):
            return False
        is_recent = self._clock.now_unix_s() < state.ended_unix_s + RETRY_DAYS * DAY_S
        return is_recent or (step == "deliver" and self._awaits_delivery(task))

    def _attempt(self, steps: Sequence[str], task: int) -> None:
        for step in steps:
            self._retries.attempt(f"{step} task {task}", partial(self._run_step, step, task))

    def _run_step(self, step: str, task: int) -> None:
        model = self._states[task].parent_digest
        log.info("%s the model of task %d: started", step, task)
        self._steps[step](task)
        log.info("%s the model of task %d: done", step, task)
        self._finished.add((step, task, model))
