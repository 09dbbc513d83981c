"""The web application: REST API and dashboard over the services."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import cache
from pathlib import Path
from typing import Any

from anyio.to_thread import current_default_thread_limiter
from fastapi import APIRouter, FastAPI, Response
from fastapi.responses import JSONResponse
from starlette.concurrency import run_in_threadpool
from starlette.types import Lifespan

from contracts.deployment import Deployment
from orchestrator import dashboard
from orchestrator.adapters.artifacts import FolderArtifactStore
from orchestrator.api import description, problems
from orchestrator.api.access import Caller, TokenFirst
from orchestrator.api.audit import AuditMiddleware
from orchestrator.api.correlation import CorrelationMiddleware
from orchestrator.api.deadlines import DeadlineMiddleware
from orchestrator.api.downloads import Downloads
from orchestrator.api.heads import HeadLimitMiddleware
from orchestrator.api.metrics import Metrics
from orchestrator.api.observation import ObservationMiddleware
from orchestrator.api.response_cache import ResponseCache
from orchestrator.api.routers import artifacts as artifact_router
from orchestrator.api.routers import (
    audit,
    declarations,
    enrolment,
    events,
    health,
    intents,
    metrics,
    models,
    nodes,
    rewards,
    rounds,
    sessions,
    sign_in,
    slashes,
    tasks,
    tokens,
    webhooks,
)
from orchestrator.api.security_headers import SecurityHeadersMiddleware
from orchestrator.api.uploads import Uploads
from orchestrator.composition import (
    SystemClock,
    WebhookOutlet,
    build_services,
    open_artifacts,
    open_database,
    open_outlet,
    open_signers,
)
from orchestrator.dashboard import SingleSignOn
from orchestrator.database import Records, open_records
from orchestrator.domain.artifacts import ArtifactStore
from orchestrator.domain.ports import Clock, ContractSigners
from orchestrator.logs import configure_logs
from orchestrator.options import AppOptions
from orchestrator.services.audit import AuditedRecords, AuditService
from orchestrator.services.gas_allowance import GasAllowance
from orchestrator.services.node_sign_in import NodeSignInService
from orchestrator.services.refusals import RefusalLog
from orchestrator.services.signatures import SignatureService
from orchestrator.services.throttle import Throttle
from orchestrator.services.tokens import TokenService
from orchestrator.services.turns import THREADS, Places
from orchestrator.settings import load_settings
from orchestrator.telemetry import start_tracing, trace_requests

_ROUTERS = (
    artifact_router.router,
    nodes.router,
    tasks.router,
    rounds.router,
    models.router,
    intents.router,
    rewards.router,
    slashes.router,
    tokens.router,
    sign_in.router,
    audit.router,
    enrolment.open_router,
    enrolment.router,
    declarations.router,
    events.router,
    metrics.router,
    webhooks.router,
    sessions.router,
)
_USUAL = AppOptions()


def create_app(
    records: Records,
    artifacts: ArtifactStore,
    deployment: Deployment,
    clock: Clock,
    outlet: WebhookOutlet | None = None,
    options: AppOptions = _USUAL,
    contract_signers: ContractSigners | None = None,
) -> FastAPI:
    """The application over given adapters; ``deployment`` names the contracts that nodes sign for.

    Without an ``outlet`` there are no webhooks; without ``contract_signers`` only keys sign.
    """
    # The API's description is served behind a token; the interactive pages would load foreign scripts.
    audited = AuditedRecords(records, clock)
    audit_log = AuditService(records, clock, RefusalLog(records, clock))
    app = FastAPI(
        title="Collegium",
        version="1",
        openapi_url=None,
        docs_url=None,
        redoc_url=None,
        lifespan=_running(audit_log),
    )
    throttle, places = Throttle(options.limits), Places()
    signatures = SignatureService(contract_signers, throttle)
    # What strangers cause without being let in is not audited as a deed: attempts have rows of their own.
    node_sign_in = NodeSignInService(
        records, clock, TokenService(audited, clock), deployment, options.public_url, signatures
    )
    app.state.services = build_services(
        audited,
        artifacts,
        deployment,
        clock,
        audit_log,
        outlet or WebhookOutlet(),
        node_sign_in,
        throttle,
        places,
        signatures,
        GasAllowance(options.node_gas_daily),
        options.artifact_daily_bytes,
    )
    app.state.uploads, app.state.downloads = Uploads(), Downloads()
    app.state.metrics = Metrics(app.state.services)
    problems.install(app)
    description.install(app)
    for router in (health.router, *_ROUTERS, _description(app)):
        # Not ``include_router``: it would describe every route a second time, in the first requests.
        app.router.routes.extend(router.routes)
    dashboard.register(
        app,
        audited,
        clock,
        throttle,
        places,
        app.state.services.feed,
        _single_sign_on(options),
        options.is_https,
    )
    app.add_middleware(ResponseCache, records=records, clock=clock, throttle=throttle)
    app.add_middleware(DeadlineMiddleware, streamed_prefix=artifact_router.PREFIX)
    app.add_middleware(AuditMiddleware, audit=audit_log, streamed_prefix=artifact_router.PREFIX)
    app.add_middleware(HeadLimitMiddleware)
    app.add_middleware(ObservationMiddleware, metrics=app.state.metrics)
    # Added last, so that they are outermost: errors of the others carry the id and the headers too.
    app.add_middleware(CorrelationMiddleware)
    app.add_middleware(SecurityHeadersMiddleware, is_https=options.is_https)
    return app


def create_app_from_environment() -> FastAPI:
    """The application that the environment describes; what ``collegium serve`` runs."""
    settings = load_settings()
    configure_logs(settings.log_format == "lines")
    deployment = settings.deployment()
    app = create_app(
        open_database(settings),
        open_artifacts(settings),
        deployment,
        SystemClock(),
        open_outlet(settings),
        settings.app_options(),
        open_signers(settings, deployment),
    )
    provider = start_tracing(settings, "collegium-api")
    if provider is not None:
        trace_requests(app, provider)
    return app


def _running(audit_log: AuditService) -> Lifespan[FastAPI]:
    @asynccontextmanager
    async def lifespan(_: FastAPI) -> AsyncIterator[None]:
        # One for each who is at work: turns are waited for in ``Places`` alone, where nobody pushes in.
        current_default_thread_limiter().total_tokens = THREADS
        yield
        await run_in_threadpool(audit_log.close)

    return lifespan


def describe_app() -> dict[str, Any]:
    """The description of the API (OpenAPI), as every such application gives it."""
    nowhere = "0x" + "00" * 20
    deployment = Deployment(
        chain_id=1,
        registry=nowhere,
        tasks=nowhere,
        rounds=nowhere,
        lens=nowhere,
        token=nowhere,
        anchors=nowhere,
        block=0,
    )
    records = open_records("sqlite://")
    try:
        app = create_app(records, FolderArtifactStore(Path(), 1), deployment, SystemClock())
        return app.openapi()
    finally:
        records.close()


def _single_sign_on(options: AppOptions) -> SingleSignOn | None:
    provider = options.identity_provider
    return None if provider is None else SingleSignOn(provider, options.roles, options.public_url)


def _description(app: FastAPI) -> APIRouter:
    router = APIRouter(route_class=TokenFirst)

    @cache
    def description_of_app() -> bytes:
        return bytes(JSONResponse(app.openapi()).body)

    @router.get("/v1/openapi.json", operation_id="describe", include_in_schema=False)
    def describe(_: Caller) -> Response:
        return Response(description_of_app(), media_type="application/json")

    return router
