"""``collegium hub worker``: the orchestrator's worker, plus the hub's periodic maintenance."""

from dataclasses import replace

import typer

from collegium.common.cli.output import exit_on_error
from collegium.common.system.garbage_collection import restore_full_collections
from deploy.hub.errors import translate_errors
from orchestrator.cli.server import ConfigOption, become_hub_user, require_hardened_settings, require_schema

app = typer.Typer(add_completion=False)


@app.command()
@exit_on_error()
@translate_errors()
def worker(_config: ConfigOption = None) -> None:
    """Run the hub's worker: index the chain, relay signed messages, advance rounds and raise warnings."""
    # Imported late, because every `collegium hub` command loads this module.
    from collegium.common.chain.client import EndpointPool, Rpc
    from deploy.hub.maintenance import Maintenance
    from deploy.hub.superlink_client import SuperLinkRuns
    from orchestrator.composition import open_artifacts
    from orchestrator.settings import Settings
    from orchestrator.worker.absentees import AbsenteeTracker
    from orchestrator.worker.loop import Worker, build_worker, run

    def build_with_maintenance(settings: Settings) -> Worker:
        built = build_worker(
            settings, None if settings.flower_home is None else SuperLinkRuns(settings.flower_home)
        )
        # In development without Flower, rounds are coordinated externally and need no maintenance.
        if settings.flower_home is not None or not settings.development:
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

    settings = become_hub_user()
    require_hardened_settings(settings)
    require_schema(settings)
    restore_full_collections()
    run(settings, build_with_maintenance)
