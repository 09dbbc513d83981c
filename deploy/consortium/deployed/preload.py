"""Modules that a run's fork server preloads (see `collegium.common.system.forking`)."""

from tier_local.common.devices import count_gpus

_SERVICES = (
    # Commands
    "collegium.cli.main",
    "collegium.verify.cli",
    "deploy.hub.cli",
    "deploy.node.cli",
    "deploy.submit",
    "nvflare.cli",
    "nvflare.tool.agent.inspector",
    "nvflare.tool.cert.cert_commands",
    "nvflare.tool.package.package_commands",
    "tier_local.cli.jobs",
    "tier_local.hospital.cli",
    "tier_local.hospital.service",
    # The hub
    "deploy.hub.init",
    "deploy.hub.worker",
    "orchestrator.app",
    "orchestrator.cli.server",
    "orchestrator.worker.loop",
    "tier_global.flower.superlink.__main__",
    "tier_global.flower.superlink.daemon",
    # Nodes
    "coincurve",
    "collegium.common.chain.bindings",
    "deploy.node.inner_backend",
    "tier_global.daemon.start",
    "tier_global.daemon.status_reporter",
    "tier_global.flower.supernode.daemon",
    "tier_global.flower.supernode.message_process",
    "uvicorn.protocols.http.httptools_impl",
    "uvicorn.protocols.websockets.websockets_impl",
    # NVFlare's servers, sites and their jobs
    "cryptography.hazmat.backends.openssl.backend",
    "nvflare.app_common.np.np_downloader",
    "nvflare.fuel.flare_api.flare_api",
    "nvflare.private.fed.app.client.client_train",
    "nvflare.private.fed.app.client.worker_process",
    "nvflare.private.fed.app.server.runner_process",
    "nvflare.private.fed.app.server.server_train",
    "tabulate",
    "tier_local.nvflare.controller",
    "tier_local.nvflare.executor",
    "tier_local.nvflare.job_process",
)
_TRAINING = ("tier_local.learning.training.learner",)


def list_modules(*, trains: bool) -> tuple[str, ...]:
    """Return the modules of the hub, the nodes and the sites, and if they train on a CPU, those for that."""
    # On a GPU, some of these initialize CUDA, which a fork then cannot use.
    return _SERVICES + (_TRAINING if trains and not count_gpus() else ())
