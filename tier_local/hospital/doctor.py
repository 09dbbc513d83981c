"""The checks of `collegium hospital doctor`."""

import os
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from itertools import islice
from pathlib import Path

from collegium.common.system.checks import (
    Check,
    all_pass,
    check_disk_space,
    check_loopback_sandbox,
    check_sandbox,
    failed,
    note,
    ok,
)
from collegium.common.system.isolation import CRASHED, KILLED, IsolatedCallError, IsolatedWorker, Spawn
from contracts.task import TaskSpec
from tier_local.common.devices import count_gpus, list_missing_build_tools, may_use_gpu
from tier_local.common.errors import (
    PROCESS_KILLED_MESSAGE,
    TRITON_REMEDY,
    InnerRoundError,
    PolicyRefusalError,
)
from tier_local.learning.data.records import HELDOUT_FILE, TEST_FILE, TRAINING_FILE
from tier_local.nvflare.provisioning.hospital import NO_CERTIFICATE_MESSAGE, HospitalSettings
from tier_local.nvflare.provisioning.kit import Kit
from tier_local.nvflare.provisioning.kit_checks import check_certificate, check_server
from tier_local.nvflare.runners.environment import SITE_ENVIRONMENT, build_federation_environment
from tier_local.nvflare.runners.participant import get_running_pid, has_changed_since_start
from tier_local.nvflare.runners.sandbox_profiles import (
    build_site_profile,
    has_dedicated_folder,
    prepare_site_state,
)
from tier_local.site.permit import Inventory, SitePolicy
from tier_local.site.policy import consent
from tier_local.site.policy.egress import lock_egress_log
from tier_local.site.policy.schema import read_policy, require_not_paused
from tier_local.site.scope import CLOCK_TOLERANCE_S
from tier_local.site.settings import SiteFile
from tier_local.site.workers.launcher import serve_launches
from tier_local.site.workers.settings import PLAIN_TRAFFIC_RISK

_DEVICE_TIMEOUT_S = 600
_TRIAL_TIMEOUT_S = 6 * 3600
"""One step of a large model can take hours on a CPU."""


def hospital_checks(
    hospital: HospitalSettings,
    settings_file: Path,
    spec: TaskSpec | None,
    now: datetime | None = None,
    *,
    with_workers: bool = True,
) -> list[Check]:
    """Check that a hospital is ready for a round: sandbox, policy, data, device, disk and connection.

    Problems are returned as failed checks. Connects to the network's server, and creates the egress log and
    the consent database if they are missing.

    Args:
        hospital: The hospital's settings.
        settings_file: The file that they were read from.
        spec: A task to try, or None. If the local checks pass, a sandboxed subprocess trains and votes on the
            longest records, and discards the results.
        now: The current time, for tests.
        with_workers: Whether to run the checks that start the site's workers, if it has any.
    """
    now = now or datetime.now(UTC)
    policy = _run_check("policy", lambda: _check_policy(hospital))
    egress_log = _run_check("egress log", lambda: _check_egress_log(hospital, now))
    sandbox = check_sandbox(), check_loopback_sandbox()
    own = [
        *sandbox,
        *_check_worker_network(hospital),
        *_check_build_tools(hospital),
        policy,
        egress_log,
        _run_check("withdrawals", lambda: _check_withdrawals(hospital)),
        *(
            check
            for folder in _select_data_folders(hospital, spec)
            for check in _check_records(hospital, folder, settings_file, is_needed=spec is not None)
        ),
    ]
    can_compute = with_workers or hospital.workers is None
    # A trial round checks the workers itself, which saves a second wait in Slurm's queue.
    if (
        can_compute
        and all_pass([*sandbox, policy, egress_log])
        and (hospital.workers is None or spec is None)
    ):
        own += _check_device(hospital)
    approvals = list(_check_approvals(hospital, now)) if all_pass([policy]) else []
    found = [
        *own,
        *approvals,
        check_disk_space(settings_file.parent),
        *_check_connection(hospital, settings_file, now),
    ]
    if not can_compute:
        found.append(note("workers", "not checked; `collegium hospital doctor` starts them and tries a task"))
    elif spec is None:
        found.append(note("task", "no task was checked; name one to run a trial round"))
    elif all_pass(own):
        found += [ok("task", f"{spec.name}, {spec.digest}"), *_check_in_sandbox(hospital, spec)]
    return found


def _run_check(name: str, check: Callable[[], str]) -> Check:
    try:
        return ok(name, check())
    except PolicyRefusalError as error:
        return failed(name, error.detail)
    except (InnerRoundError, OSError) as error:
        return failed(name, str(error))


def _check_worker_network(hospital: HospitalSettings) -> Iterator[Check]:
    if hospital.workers is not None and hospital.workers.machines > 1:
        yield note("workers' network", f"{PLAIN_TRAFFIC_RISK}. Isolate their network with a firewall")


def _check_build_tools(hospital: HospitalSettings) -> Iterator[Check]:
    if not may_use_gpu(hospital.site_file().local_device):
        return
    if (state := hospital.state_folder).exists() and os.statvfs(state).f_flag & os.ST_NOEXEC:
        yield note(
            "compile cache",
            f"{state} is mounted with noexec, so Triton cannot load what it compiles there; mount it with "
            "exec, or choose another state_folder",
        )
    if missing := list_missing_build_tools():
        yield note(
            "compiler",
            f"this machine lacks {' and '.join(missing)}, without which the GPU kernels that PyTorch and "
            f"trainers write in Triton fail; {TRITON_REMEDY}",
        )


def _check_policy(hospital: HospitalSettings) -> str:
    file = hospital.policy_file
    policy = read_policy(file)
    require_not_paused(file)
    if policy.site != hospital.name:
        raise InnerRoundError(f"{file} is the policy of {policy.site}: set its `site` to {hospital.name}")
    found = f"{file} has the digest {policy.digest}"
    if not has_dedicated_folder(hospital.site_file()):
        found += "; its folder contains other files, so restart the site after replacing the policy file"
    return found


def _check_approvals(hospital: HospitalSettings, now: datetime) -> Iterator[Check]:
    policy = read_policy(hospital.policy_file)
    current = sum(now.timestamp() < grant.expires_unix_s for grant in policy.grants.values())
    if current:
        yield ok("approved tasks", f"{current}; `collegium hospital tasks` lists them")
    else:
        found = "all have expired" if policy.grants else "none"
        yield note(
            "approved tasks", f"{found}, so the site refuses all work: see `collegium hospital approve`"
        )
    if waived := [name for name, each in policy.datasets.items() if each.privacy_waived]:
        yield note(
            "waivers",
            f"approved tasks may use {', '.join(waived)} without differential privacy; "
            "`collegium hospital waive NAME --revoke` ends that",
        )


def _check_egress_log(hospital: HospitalSettings, now: datetime) -> str:
    with lock_egress_log(hospital.state_folder) as log:
        if (behind_s := log.newest_unix_s - now.timestamp()) > CLOCK_TOLERANCE_S:
            raise InnerRoundError(
                f"this machine's clock is {behind_s:.0f} s behind the newest log entry: correct the clock"
            )
        return f"{len(log.rows)} rows, intact"


def _check_withdrawals(hospital: HospitalSettings) -> str:
    with consent.open_ledger(hospital.state_folder) as ledger:
        return f"{len(ledger.withdrawn_hashes())} entries, each for a withdrawn record or identifier"


def _select_data_folders(hospital: HospitalSettings, spec: TaskSpec | None) -> list[Path]:
    site = hospital.site_file()
    if spec is not None and (selected := site.select_dataset(spec.digest)).dataset is not None:
        return [selected.data_folder]
    return list(hospital.find_datasets().values()) or [hospital.data_folder]


def _validates_only(hospital: HospitalSettings, folder: Path) -> bool:
    """Return whether a data set has approved tasks, none of which trains or votes."""
    try:
        policy, folders = read_policy(hospital.policy_file), hospital.find_datasets()
    except PolicyRefusalError:  # The check of the policy reports it.
        return False
    tasks = [digest for digest, grant in policy.grants.items() if folders.get(grant.dataset) == folder]
    return bool(tasks) and all(map(policy.validates_only, tasks))


def _check_records(
    hospital: HospitalSettings, folder: Path, settings_file: Path, *, is_needed: bool
) -> Iterator[Check]:
    remedy = (
        "run `collegium hospital dataset FILE --dataset NAME --register`"
        if folder.resolve().is_relative_to(settings_file.resolve().parent)
        else "`collegium check --out` writes such files, and "
        "`collegium hospital init --data FOLDER` lets the site's user read them"
    )
    # Records are converted for a task, so a new site has none.
    if not is_needed and os.access(folder, os.R_OK) and folder.is_dir() and not os.listdir(folder):
        yield note("records", f"none yet; once there is a task, {remedy}")
        return
    permit = SitePolicy(hospital.site_file()).admit(Inventory(folder))
    if _validates_only(hospital, folder) and (records := sum(1 for _ in permit.read_all())):
        yield ok("records for validation", f"{records} in {folder}")
        return
    for use, name in (("training", TRAINING_FILE), ("voting", HELDOUT_FILE)):
        try:
            yield ok(f"records for {use}", f"{permit.count(name)} in {folder / name}")
        except (InnerRoundError, OSError) as error:
            yield failed(f"records for {use}", f"{error}; {remedy}")
    try:
        yield ok("records for testing", f"{permit.count(TEST_FILE)} in {folder / TEST_FILE}")
    except (InnerRoundError, OSError) as error:
        yield note(
            "records for testing",
            f"{error}; `collegium hospital personalize` needs patients who were set aside before the task",
        )


def _check_connection(hospital: HospitalSettings, settings_file: Path, now: datetime) -> Iterator[Check]:
    if not hospital.has_kit:
        yield note("certificate", NO_CERTIFICATE_MESSAGE)
        return
    try:
        kit = Kit.load(hospital.kit)
        yield check_certificate(kit, now)
        yield from check_server(kit, now, must_run=True)
    except InnerRoundError as error:
        yield failed("certificate", str(error))
        return
    if (process := get_running_pid(kit)) is None:
        yield note("site", "not running: start it with `collegium hospital start` or its systemd unit")
    elif has_changed_since_start(kit, settings_file):
        yield note("site", f"running with older settings: restart it to apply {settings_file}")
    else:
        yield ok("site", f"running as process {process}")


def _check_device(hospital: HospitalSettings) -> list[Check]:
    on_cpu = [ok("device", "cpu")]
    # Importing torch takes seconds, so it is skipped where the result is certain.
    needs_torch = may_use_gpu(hospital.device) or hospital.attn_implementation is not None
    found = _check_in_sandbox(hospital, None) if needs_torch or hospital.workers else on_cpu
    if found == on_cpu and hospital.device == "auto" and count_gpus():
        return [note("device", 'cpu, although this machine has a GPU: set device = "cuda" to see why')]
    return found


def _check_in_sandbox(hospital: HospitalSettings, spec: TaskSpec | None) -> list[Check]:
    """Run a trial round, or without a task the device check."""
    name, timeout_s = ("device", _DEVICE_TIMEOUT_S) if spec is None else ("trial round", _TRIAL_TIMEOUT_S)
    slurm = hospital.workers and hospital.workers.slurm
    timeout_s += slurm.queue_timeout_seconds if slurm else 0
    site = hospital.site_file()
    return list(run_in_sandbox(site, partial(_start_checks, site, spec), name, timeout_s))


def run_in_sandbox(
    site: SiteFile, start: Callable[[], Iterator[Check]], name: str, timeout_s: float
) -> Iterator[Check]:
    """Yield checks from a new process with exactly a site's access. If it fails, so does the check `name`.

    `start` runs in that process, and must be picklable.
    """
    deadline_s = time.monotonic() + timeout_s
    with (
        tempfile.TemporaryDirectory(prefix="collegium-doctor-") as home,
        tempfile.TemporaryFile() as output,
        serve_launches(site.worker_plan) as launcher_environment,
    ):
        compilation = prepare_site_state(site)
        profile = build_site_profile(site)
        environment = build_federation_environment(site.threads, Path(home)) | SITE_ENVIRONMENT | compilation
        process = Spawn(
            "doctor",
            environment | launcher_environment | {"HOME": home},
            replace(profile, write=(*profile.write, Path(home))),
            output,
        )
        try:
            with closing(IsolatedWorker(start, process)) as worker:
                # One at a time, so that earlier results survive if the process is killed.
                while checks := worker.call(_take_check, list[Check], deadline_s - time.monotonic()):
                    yield from checks
        except IsolatedCallError as error:
            output.seek(0)
            # If the sandbox cannot be entered, only the output says why.
            last_line = output.read().decode(errors="replace").strip().rpartition("\n")[2]
            causes = {KILLED: PROCESS_KILLED_MESSAGE, CRASHED: last_line}
            yield failed(name, causes.get(error.code) or str(error))


def _start_checks(site: SiteFile, spec: TaskSpec | None) -> Iterator[Check]:
    # Imported in the child, because it loads PyTorch.
    from tier_local.site.doctor import run_site_checks

    return run_site_checks(site, spec)


def _take_check(checks: Iterator[Check]) -> list[Check]:
    return list(islice(checks, 1))
