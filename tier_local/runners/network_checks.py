"""The local tier's checks for `collegium node doctor`: server, site connections and a dry run."""

import time
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path

from collegium.common.system.checks import Check, all_pass, failed, note, ok
from contracts.job import Job
from contracts.task import TaskSpec
from tier_local.common.errors import InnerRoundError
from tier_local.common.network import Network
from tier_local.common.rules import Rule
from tier_local.messages import JOB_KIND_LABELS
from tier_local.nvflare.provisioning.kit import Kit
from tier_local.nvflare.provisioning.kit_checks import check_certificate, check_server, probe_server
from tier_local.nvflare.provisioning.offer_channel import query_decisions
from tier_local.runners.commands import run_job
from tier_local.server.outcome import DryRunFailure

DRY_RUN_TIMEOUT_S = 900.0
"""Generous, because a site reads its whole data files and may have to hash a new base model."""
_TRANSIENT_RULES = (Rule.HOURS, Rule.STEPS_PER_DAY)
_SIMULATED_CONSENT = "; it is simulated, so it approves every task, and waives differential privacy if needed"


def network_checks(
    network: Network, spec: TaskSpec | None, out_folder: Path, *, must_run: bool, rounds: int = 1
) -> list[Check]:
    """Check the network's certificates, server and site connections, and return the results.

    Problems are returned as failed checks, not raised. With `spec`, also submits a dry run: a job in which
    each site reports whether its policy, base model and number of records fit the task, without training.

    Args:
        network: The network's configuration.
        spec: A task that the sites check in a dry run, or None to skip this.
        out_folder: Receives the dry run's progress file.
        must_run: Whether an unreachable server counts as a failure.
        rounds: The task's rounds. The dry run is for the last, which the hospitals must have approved.
    """
    found: list[Check] = []
    connected = names = [site.name for site in network.sites]
    refused: list[str] = []
    try:
        if network.environment == "production" and network.admin_kit is not None:
            kit, now = Kit.load(network.admin_kit), datetime.now(UTC)
            server = list(check_server(kit, now, must_run=must_run))
            found += [check_certificate(kit, now), *server]
            if not all_pass(found) or server[0].state != "ok":
                return found
            members = probe_server(kit)[1].sites
            connected = [name for name in names if members.get(name)]
            found.append(_check_connected(network, connected, is_needed=spec is not None))
            found += [
                failed(
                    name,
                    f"not in `sites`, but may still connect: run `collegium node hospital --remove {name}`",
                )
                for name in members
                if name not in names
            ]
            if spec is not None:
                refused = [
                    name for name, each in query_decisions(kit, spec.digest).items() if each == "refused"
                ]
        if spec is not None and all_pass(found):
            network = network.select_training_sites()
            network = network.select_sites(refused, spec.training.count_required_sites(len(network.sites)))
            found += [note(name, "has refused the task") for name in refused]
            connected = [site.name for site in network.sites if site.name in connected]
            found += _check_dry_run(network, connected, spec, rounds, out_folder)
    except InnerRoundError as error:
        found.append(failed("hospitals", str(error)))
    return found


def _check_connected(network: Network, connected: Sequence[str], *, is_needed: bool) -> Check:
    missing = [site.name for site in network.sites if site.name not in connected]
    if not missing:
        return ok("hospitals", f"all are connected: {', '.join(connected)}")
    required = network.required_sites
    connected = [site.name for site in network.training_sites if site.name in connected]
    return (failed if is_needed and len(connected) < required else note)(
        "hospitals",
        f"{len(connected)} are connected, and a round needs {required}; "
        f"at {', '.join(missing)} run `collegium hospital doctor`",
    )


def _check_dry_run(
    network: Network, connected: Sequence[str], spec: TaskSpec, rounds: int, out_folder: Path
) -> Iterator[Check]:
    sites = tuple(site for site in network.sites if site.name in connected)
    if not sites:
        yield failed("hospitals", "none of those that have not refused the task is connected")
        return
    required = network.required_sites
    overrides: dict[str, object] = {
        "sites": sites,
        "min_sites": min(required, len(sites)),
        "reply_timeout_seconds": None,
    }
    if len(sites) < len(network.sites):
        # The rounds cannot reuse a standing job with other sites.
        overrides["standing_job_timeout_seconds"] = 1
    job = Job(
        kind="train",
        spec=spec,
        parent_digest=spec.initial_adapter_digest,
        deadline_unix_s=time.time() + DRY_RUN_TIMEOUT_S,
        round_number=rounds,
        is_dry_run=True,
    )
    failures = run_job(network.model_copy(update=overrides), job, {}, out_folder).outcome.dry_run_failures
    unable = {each.site for each in failures if each.rule not in _TRANSIENT_RULES}
    are_enough = len(connected) - len(unable) >= required
    without_policy = {each.name for each in sites if each.data_folder and not each.policy_file}
    for site in connected:
        own = [each for each in failures if each.site == site]
        if not own:
            ready = "ready to train and vote: policy, base model and number of records fit the task"
            yield ok(site, ready + (_SIMULATED_CONSENT if site in without_policy else ""))
        else:
            yield (failed if site in unable and not are_enough else note)(site, _format_failures(own))


def _format_failures(failures: Sequence[DryRunFailure]) -> str:
    works: dict[str, list[str]] = {}
    for each in failures:
        works.setdefault(each.message, []).append(JOB_KIND_LABELS[each.kind])
    summary = "; ".join(f"{' and '.join(work)}: {message}" for message, work in works.items())
    return f"{summary}; run `collegium hospital doctor` at {failures[0].site} for details"
