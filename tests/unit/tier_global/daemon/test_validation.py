"""When a node validates a task's model, and what it keeps across failures."""

import queue
import threading
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest

from collegium.common.machine.errors import MachineStateError
from contracts.digests import ZERO_DIGEST
from contracts.protocol.phase import Phase
from contracts.protocol.terms import DAY_S
from contracts.protocol.views import TaskView
from tests.support.protocol_examples import TERMS
from tests.support.validation_reports import build_report
from tier_global.daemon import validation
from tier_global.daemon.retries import JobSlots, Threads
from tier_global.errors import InnerJobError

NOW_S = 100 * DAY_S


def build_task(**changes: object) -> SimpleNamespace:
    fields = {"is_over": True, "ended_unix_s": NOW_S, "approved": ["node"], "parent_digest": "trained"}
    terms = SimpleNamespace(
        initial_adapter_digest="initial", spec_digest="spec", appeal_s=DAY_S, committing_s=1
    )
    return SimpleNamespace(terms=terms, **fields | changes)


def test_each_finished_task_is_validated_once_and_a_failure_blocks_no_other() -> None:
    tasks = [build_task(), build_task(), build_task(is_over=False), build_task(approved=[])]
    tasks += [build_task(parent_digest="initial"), build_task(ended_unix_s=NOW_S - 8 * DAY_S)]
    clock = SimpleNamespace(now_unix_s=lambda: NOW_S, monotonic_s=lambda: 0)
    validate = Mock(side_effect=[InnerJobError("no hospital is connected"), *[None] * 4])
    steps = {"validate": validate, "deliver": (delivered := []).append}
    awaited: set[int] = set()
    scheduler = validation.TaskEndScheduler(
        "node", steps, awaited.__contains__, lambda _, work: work(), clock
    )
    scheduler.run_once(dict(enumerate(tasks, 1)))
    tasks[2].is_over = True
    scheduler.run_once(dict(enumerate(tasks, 1)))
    clock.monotonic_s = lambda: 3600
    scheduler.run_once(dict(enumerate(tasks, 1)))
    scheduler.run_once(dict(enumerate(tasks, 1)))
    assert [each.args[0] for each in validate.call_args_list] == [1, 2, 3, 1]
    assert delivered == [1, 2, 3]
    awaited.add(6)
    scheduler.run_once(dict(enumerate(tasks, 1)))
    assert (delivered[3:], validate.call_count) == ([6], 4), "only a delivery goes on after a week"
    tasks[1] = build_task(parent_digest="restored by voiding a round")
    scheduler.run_once(dict(enumerate(tasks, 1)))
    assert delivered[4:] == [2]


def test_of_tasks_with_one_spec_only_the_last_model_is_delivered() -> None:
    tasks = [build_task(ended_unix_s=NOW_S + 1), build_task(), build_task(is_over=False)]
    tasks += [build_task(ended_unix_s=NOW_S + 2, parent_digest="initial"), build_task()]
    tasks[-1].terms.spec_digest = "other"
    assert validation.select_deliveries(dict(enumerate(tasks, 1)), "node") == {1, 5}


def test_a_slow_validation_delays_no_other_tasks_model() -> None:
    tasks = [build_task(), build_task()]
    clock = SimpleNamespace(now_unix_s=lambda: NOW_S, monotonic_s=lambda: 0)
    has_gpu, delivered = threading.Event(), queue.SimpleQueue[int]()
    steps = {"validate": lambda task: task == 2 or has_gpu.wait(60), "deliver": delivered.put}
    scheduler = validation.TaskEndScheduler("node", steps, bool, Threads().start, clock)
    scheduler.run_once(dict(enumerate(tasks, 1)))
    assert delivered.get(timeout=30) == 2
    scheduler.run_once(dict(enumerate(tasks, 1)))
    has_gpu.set()
    assert delivered.get(timeout=30) == 1


def test_slow_jobs_leave_a_slot_for_dry_runs_and_all_leave_one_for_rounds() -> None:
    slots, started, threads = JobSlots(), queue.SimpleQueue[str](), Threads()

    def run(name: str) -> None:
        with slots.take(is_slow=name == "slow"):
            started.put(name)

    with slots.take(is_slow=True), slots.take(is_slow=True):
        threads.start("slow", partial(run, "slow"))
        with slots.take(is_slow=False):
            threads.start("dry run", partial(run, "dry run"))
            with pytest.raises(queue.Empty):
                started.get(timeout=0.2)
        assert started.get(timeout=30) == "dry run"
    assert started.get(timeout=30) == "slow"


def test_delivery_precedes_validation_and_is_repeated_only_for_a_hospital_that_is_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sites = [SimpleNamespace(name="on", problem=None), SimpleNamespace(name="off", problem="not_connected")]
    backend = Mock(status=lambda: Mock(sites=sites), deliver=Mock(side_effect=[{"off"}, set()]))
    backend.validate.side_effect = InnerJobError("no budget")
    task = build_task()
    for name in ("connect_hub", "verify_model", "Job", "RoundFiles"):
        monkeypatch.setattr(validation, name, Mock())
    monkeypatch.setattr(validation, "connect_chain", lambda _: Mock(task=lambda _: task, read=lambda *_: 1))
    arguments = Mock(state_folder=tmp_path, address="node"), backend, 1
    with pytest.raises(InnerJobError):
        validation.report_validation(*arguments, str)
    with pytest.raises(InnerJobError):
        validation.deliver_model(*arguments, "token")
    sites[1].problem = None
    for _ in range(2):
        validation.deliver_model(*arguments, "token")
    assert [each.args[-1] for each in backend.deliver.call_args_list] == [{"on", "off"}, {"off"}]


@pytest.mark.parametrize(("is_private", "min_sites"), [(False, 3), (True, 4)])
def test_a_report_survives_the_hubs_outage_and_a_failed_repeat(
    is_private: bool, min_sites: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = build_report(ZERO_DIGEST, ZERO_DIGEST)
    complete = first.model_copy(update={"absent_sites": {}})
    replies = [first, InnerJobError("too few"), complete.model_copy(update={"cohort": None})]
    backend = Mock(validate=Mock(side_effect=replies))
    hub = Mock(report_validation=Mock(side_effect=[ConnectionError, None, None]))
    task = Mock(parent_digest="trained", terms=Mock(committing_s=1))
    for name in ("build_hub_transport", "connect_hub", "verify_model", "Job"):
        monkeypatch.setattr(validation, name, Mock())
    monkeypatch.setattr(validation.RoundFiles, "spec", lambda *_: Mock(limits_validations=is_private))
    monkeypatch.setattr(validation, "connect_chain", lambda _: Mock(task=lambda _: task))
    monkeypatch.setattr(validation, "Client", Mock(return_value=nullcontext(hub)))
    arguments = Mock(state_folder=tmp_path, delivers_models=False), backend, 1, str
    with pytest.raises(ConnectionError):
        validation.report_validation(*arguments)
    with pytest.raises(InnerJobError):
        validation.report_validation(*arguments, repeat=True)
    assert validation.report_validation(*arguments) == first
    assert validation.report_validation(*arguments, repeat=True) == complete
    assert [each.args[-1] for each in backend.validate.call_args_list] == [1, min_sites, min_sites]


def test_an_earlier_rounds_model_is_validated_but_not_delivered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = TaskView(TERMS, 1, NOW_S, 3, 3, 3, 0, False, False, "last", ("node",))
    phases = {1: Phase.FINAL, 2: Phase.REJECTED}
    chain = Mock(
        task=lambda _: state,
        round=lambda _, number: Mock(phase=phases[number], is_voided=False, aggregate_digest="first"),
    )
    for name in ("build_hub_transport", "connect_hub", "verify_model", "RoundFiles", "Client"):
        monkeypatch.setattr(validation, name, MagicMock())
    monkeypatch.setattr(validation, "Job", SimpleNamespace)
    monkeypatch.setattr(validation, "connect_chain", lambda _: chain)
    backend = Mock(validate=Mock(return_value=build_report(ZERO_DIGEST, ZERO_DIGEST)))
    arguments = Mock(state_folder=tmp_path, address="node", delivers_models=True), backend, 1, str
    validation.report_validation(*arguments, round_number=1)
    assert backend.validate.call_args.args[0].parent_digest == "first"
    assert validation.verify_model.call_args.args[-1].rounds_closed == 1
    assert not backend.status.called
    for number in (2, 4):
        with pytest.raises(MachineStateError):
            validation.report_validation(*arguments, round_number=number)
