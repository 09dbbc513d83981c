"""`collegium gpu-check`: tests training on this machine's GPU, without a site or any data."""

import platform
import re
import socket
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.common.cli.output import CommandError, CommandGroup, CommandResult, print_status
from collegium.common.machine.errors import translate_errors
from collegium.common.system.checks import Check, all_pass, check_sandbox, failed, format_checks
from collegium.common.system.files import atomic_write
from contracts.sanitize import sanitize_line
from tier_local.common.errors import DeviceUnavailableError, InvalidInputError, explain_os_error
from tier_local.common.files import DEFAULT_CACHE, USER_CACHE

if TYPE_CHECKING:
    from collegium.task_folder import BuiltTask

_MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
_PACKAGES = ("collegium", "torch", "transformers", "peft", "bitsandbytes")
_TIMEOUT_S = 3600

app = CommandGroup(translate_errors)


@app.result_command("gpu-check")
def gpu_check(
    out: Annotated[Path, typer.Option(help="The Markdown file to write.")] = Path("gpu-check.md"),
    model: Annotated[
        str, typer.Option(help="A causal language model. The CPU trains it too, so keep it small.")
    ] = _MODEL,
    device: Annotated[str, typer.Option(help="cuda or cuda:N.")] = "cuda",
    model_cache: Annotated[
        Path, typer.Option(help="Folder of base models.", show_default=USER_CACHE)
    ] = DEFAULT_CACHE,
) -> CommandResult:
    """Train and vote on a GPU in a site's sandbox, in each precision and with DP-SGD.

    Compares the losses with the CPU's, the peak memory with the estimate, and the speed of the fast
    paths with the plain one's. The report names no host, user or path, so you can share it.
    """
    if not re.fullmatch("cuda(:[1-9]?[0-9])?", device):
        raise InvalidInputError(f"--device must be cuda or cuda:N, not {device!r}")
    checks = []
    for check in _run_checks(model, device, model_cache.resolve()):
        print_status(format_checks([check]))
        checks.append(check)
    name = "a local folder" if Path(model).is_dir() else model
    with explain_os_error(f"cannot write {out}"):
        atomic_write(out, _format_report(checks, name).encode())
    if not all_pass(checks):
        raise CommandError(f"the GPU has failed a check; see {out}", code="check_failed")
    return CommandResult({"file": str(out), "checks": [each.model_dump() for each in checks]}, f"wrote {out}")


def _run_checks(model: str, device: str, model_cache: Path) -> Iterator[Check]:
    from tier_local.common.devices import select_device
    from tier_local.common.parallel import count_cores
    from tier_local.hospital.doctor import run_in_sandbox
    from tier_local.site.gpu_trial import build_task
    from tier_local.site.settings import SiteFile

    yield check_sandbox()
    try:
        # Before the download.
        select_device(device)
    except DeviceUnavailableError as error:
        yield failed("device", str(error))
        return
    with tempfile.TemporaryDirectory(prefix="collegium-gpu-check-") as scratch:
        (state := Path(scratch, "state")).mkdir()
        task = build_task(model, model_cache, Path(scratch, "task"))
        site = SiteFile(
            site="gpu-check",
            data_folder=task.folder,
            model_cache=model_cache,
            threads=count_cores(),
            device=device,
            progress_file=state / "progress.json",
            policy_file=state / "policy.json",
            state_folder=state,
        )
        start = partial(_start_trials, task, model_cache, device, site.threads)
        yield from run_in_sandbox(site, start, "process", _TIMEOUT_S)


def _start_trials(task: "BuiltTask", model_cache: Path, device: str, threads: int) -> Iterator[Check]:
    from tier_local.site.gpu_trial import run_trials

    return run_trials(task, model_cache, device, threads)


def _format_report(checks: Sequence[Check], model: str) -> str:
    versions = [f"Python {platform.python_version()}"]
    for package in _PACKAGES:
        with suppress(PackageNotFoundError):
            versions.append(f"{package} {version(package)}")
    lines = [
        f"# Collegium's GPU check has {'passed' if all_pass(checks) else 'failed'}",
        "",
        f"{', '.join(versions)}, on {platform.machine()}. The model is {model}.",
        "",
        "| Check | Result | Details |",
        "|---|---|---|",
        *(f"| {each.name} | {each.state} | {_anonymize(each.detail)} |" for each in checks),
    ]
    return "\n".join(lines) + "\n"


def _anonymize(detail: str) -> str:
    """Remove the host's name and all but system paths, which a library's error may quote."""
    detail = re.sub(r"(?<![\w/])/(?!dev/|proc/)[^\s'\"`,;)]+", "(a path)", sanitize_line(detail))
    host = re.escape(socket.gethostname().partition(".")[0])
    return re.sub(rf"(?i)\b{host}(\.[\w-]+)*\b", "(the host)", detail).replace("|", "\\|")
