"""A node's built-in inner tier: implements ``tier_global``'s ``InnerBackend`` with ``tier_local``."""

import math
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from collegium.common.system.checks import Check
from contracts.api.lifecycle import NetworkReports, Offer
from contracts.api.statistics import DatasetStatistics
from contracts.api.status import NetworkStatus
from contracts.job import Job, JobFiles
from contracts.protocol.network_policy import NetworkPolicy
from contracts.task import TaskSpec
from contracts.validation.statistics import NetworkValidation
from tier_global.errors import InnerJobError, InnerJobRefusedError, InnerJobTimeoutError
from tier_global.node.inner import EvaluationResult
from tier_local.common.errors import (
    DeadlineExceededError,
    InnerRoundError,
    PolicyRefusalError,
    SiteRefusalError,
)
from tier_local.common.network import Network
from tier_local.nvflare.runners.network_status import get_network_status, offer_tasks
from tier_local.nvflare.runners.production import PersistentSession, run_deployed
from tier_local.runners import commands
from tier_local.runners.network_checks import network_checks
from tier_local.site.policy.network_policy import build_network_policy


class LocalTierBackend:
    """``InnerBackend`` that runs a node's jobs at the hospitals in the ``network`` table of its settings.

    Args:
        settings_file: The node's ``node.toml``. It is read again for every call.
        runner: Runs the jobs. Default: the one for the network's ``environment``.
    """

    def __init__(self, settings_file: Path, runner: commands.Runner | None = None) -> None:
        self._settings_file, self._runner = settings_file, runner
        self._login = PersistentSession()

    def preload(self) -> None:
        """Import NVFlare's admin API, so that no job has to."""
        from tier_local.nvflare.admin_session import preload_admin_api

        preload_admin_api()

    def train(self, job: Job, files: JobFiles, out: Path) -> None:
        """Train at the hospitals, and write ``adapter.safetensors`` and ``report.json`` to ``out``."""
        with _translate_errors():
            network = Network.read(self._settings_file)
            commands.train(network, job, files, out, self._select_round_runner(network))

    def evaluate(self, job: Job, files: JobFiles, out: Path) -> EvaluationResult:
        """Return the loss in nats of "parent" and of each candidate on held-out or on probe records."""
        with _translate_errors():
            network = Network.read(self._settings_file)
            report = commands.evaluate(network, job, files, out, self._select_round_runner(network))
        losses_nats = {name: math.nan if loss is None else loss for name, loss in report.losses_nats.items()}
        return EvaluationResult(losses_nats, report.voter_metric)

    def validate(self, job: Job, files: JobFiles, out: Path, min_sites: int = 1) -> NetworkValidation:
        """Evaluate the job's parent on the hospitals' test patients, if `min_sites` accept the job."""
        with _translate_errors():
            return commands.validate(
                Network.read(self._settings_file), job, files, out, self._runner, min_sites
            )

    def deliver(self, job: Job, files: JobFiles, out: Path, sites: Collection[str]) -> set[str]:
        """Have `sites` store the job's parent as the task's final model, and return those to try again."""
        with _translate_errors():
            return commands.deliver(Network.read(self._settings_file), job, files, out, sites, self._runner)

    def offer(self, offers: Sequence[Offer], file: bytes, chain_unix_s: float) -> NetworkReports:
        """Give the network's server the offers and one of their files, and return the hospitals' reports."""
        with _translate_errors():
            return offer_tasks(Network.read(self._settings_file), offers, file, chain_unix_s)

    def count(self, spec: TaskSpec) -> DatasetStatistics:
        """Return the sum of the hospitals' counts of their records for a task."""
        with _translate_errors():
            return commands.collect_statistics(spec, Network.read(self._settings_file))

    def network_policy(self) -> NetworkPolicy:
        """Return the digest of the policy that the network approves for each hospital."""
        with _translate_errors():
            return build_network_policy(Network.read(self._settings_file))

    def checks(self, spec: TaskSpec | None, folder: Path, *, must_run: bool, rounds: int = 1) -> list[Check]:
        """Check the NVFlare server and the sites' connections and, with ``spec``, do a dry run of a task."""
        with _translate_errors():
            return network_checks(
                Network.read(self._settings_file), spec, folder, must_run=must_run, rounds=rounds
            )

    def status(self) -> NetworkStatus:
        """Ask the network's NVFlare server which sites are connected."""
        with _translate_errors():
            return get_network_status(Network.read(self._settings_file))

    def _select_round_runner(self, network: Network) -> commands.Runner | None:
        """Return a runner for training and voting, which in production reuses the NVFlare session."""
        if self._runner is None and network.environment == "production":
            return partial(run_deployed, login=self._login)
        return self._runner


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except (PolicyRefusalError, SiteRefusalError) as error:
        raise InnerJobRefusedError(error.rule.value, str(error)) from error
    except DeadlineExceededError as error:
        raise InnerJobTimeoutError("the deadline passed", str(error)) from error
    except InnerRoundError as error:
        raise InnerJobError("the job failed", str(error)) from error
