"""The worker's process: the orchestrator's worker, plus the hub's periodic maintenance."""

from dataclasses import replace

from collegium.common.chain.client import EndpointPool, Rpc
from collegium.common.system.garbage_collection import restore_full_collections
from deploy.hub.components import write_flower_connection
from deploy.hub.maintenance import Maintenance
from deploy.hub.superlink_client import SuperLinkRuns
from orchestrator.cli.server import become_hub_user, require_hardened_settings, require_schema
from orchestrator.composition import open_artifacts
from orchestrator.settings import Settings
from orchestrator.worker.absentees import AbsenteeTracker
from orchestrator.worker.loop import Worker, build_worker, run


def run_worker() -> None:
    """Index the chain, relay signed messages, advance rounds and raise warnings, until a stop signal."""
    settings = become_hub_user()
    require_hardened_settings(settings)
    require_schema(settings)
    if _runs_flower(settings):
        write_flower_connection(settings)
    restore_full_collections()
    run(settings, _build_with_maintenance)


def _runs_flower(settings: Settings) -> bool:
    # In development without Flower, rounds are coordinated externally and need no maintenance.
    return settings.flower_home is not None or not settings.development


def _build_with_maintenance(settings: Settings) -> Worker:
    built = build_worker(
        settings, None if settings.flower_home is None else SuperLinkRuns(settings.flower_home)
    )
    if _runs_flower(settings):
        outbox, chain = (
            built.outbox,
            Rpc(EndpointPool(settings.chain_rpc_urls()), settings.deployment().chain_id),
        )
        maintenance = Maintenance(
            settings, outbox.database, outbox.clock, open_artifacts(settings), chain, outbox.lane.sender
        )
        built.maintenance = maintenance.run_once
        built.reconciler = replace(built.reconciler, can_run_round=maintenance.may_request)
        built.waits = built.waits and replace(built.waits, get_readiness=maintenance.get_readiness)
        built.absentees = AbsenteeTracker(outbox.database, outbox.clock, maintenance.get_readiness)
    return built
