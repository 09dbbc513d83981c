"""The FastAPI application that serves the REST API and the dashboard."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import cache
from typing import Any

from anyio.to_thread import current_default_thread_limiter
from fastapi import APIRouter, FastAPI, Response
from fastapi.responses import JSONResponse
from starlette.concurrency import run_in_threadpool

from collegium.common.access.refusals import RefusalLog
from collegium.common.web import openapi, problems
from collegium.common.web.header_limits import HeaderLimitMiddleware
from collegium.common.web.headers import HeadersMiddleware
from contracts.protocol.deployment import Deployment
from orchestrator import dashboard
from orchestrator.artifacts import routes as artifact_router
from orchestrator.artifacts.downloads import Downloads
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.artifacts.uploads import Uploads
from orchestrator.audit import routes as audit
from orchestrator.audit.middleware import AuditMiddleware
from orchestrator.chain.outbox import routes as intents
from orchestrator.chain.rules import ContractSigners
from orchestrator.common.clock import SystemClock, WallClock
from orchestrator.composition import build_services, open_artifacts, open_database, open_signers
from orchestrator.database import Database
from orchestrator.events import routes as events
from orchestrator.events.feed import EventFeed
from orchestrator.governance.council import routes as council
from orchestrator.governance.drafts import routes as drafts
from orchestrator.governance.enrolment import routes as enrolment
from orchestrator.governance.members import routes as nodes
from orchestrator.governance.members import status_routes as status
from orchestrator.governance.members import withdrawal_routes as withdrawals
from orchestrator.identity import routes as identity
from orchestrator.models import routes as models
from orchestrator.monitoring import health, metrics
from orchestrator.monitoring.logs import configure_logs
from orchestrator.monitoring.metrics import HubCollector, Metrics
from orchestrator.monitoring.request_metrics import RequestMetricsMiddleware
from orchestrator.monitoring.telemetry import start_tracing, trace_requests
from orchestrator.options import AppOptions
from orchestrator.reports import routes as reports
from orchestrator.rounds import comment_routes, coordinator_routes
from orchestrator.rounds import routes as rounds
from orchestrator.rounds.messages import routes as messages
from orchestrator.settings import load_settings
from orchestrator.tasks import routes as tasks
from orchestrator.web.access.concurrency_limiter import THREADS
from orchestrator.web.authorization import AuthenticatedRoute
from orchestrator.web.timeouts import TimeoutMiddleware

_own_router = APIRouter(route_class=AuthenticatedRoute)
_ROUTERS = (
    health.router,
    health.open_router,
    artifact_router.router,
    council.router,
    nodes.router,
    tasks.router,
    council.task_router,
    drafts.router,
    rounds.router,
    messages.router,
    coordinator_routes.router,
    models.router,
    models.report_router,
    reports.router,
    intents.router,
    rounds.ledger_router,
    identity.tokens,
    identity.sign_in,
    audit.router,
    enrolment.open_router,
    enrolment.router,
    status.router,
    status.report_router,
    withdrawals.router,
    events.router,
    metrics.router,
    identity.sessions,
    identity.users,
    comment_routes.router,
)
_STREAMED_PREFIXES = (artifact_router.PREFIX, "/files/")
"""Where the API and the dashboard transfer artifacts. The proxy must allow large bodies there."""
_DEFAULT_OPTIONS = AppOptions()


def create_app(
    database: Database,
    artifacts: ArtifactStore,
    deployment: Deployment,
    clock: WallClock,
    options: AppOptions = _DEFAULT_OPTIONS,
    contract_signers: ContractSigners | None = None,
) -> FastAPI:
    """Create the hub's FastAPI application.

    Args:
        database: The hub's database.
        artifacts: Store for adapters, reports and specs.
        deployment: The contracts that nodes sign their messages for.
        clock: Source of the current time.
        options: Public URL, limits and single sign-on.
        contract_signers: Verifies ERC-1271 wallet signatures; only ECDSA is accepted if None.
    """
    services = build_services(database, artifacts, deployment, clock, options, contract_signers)
    refusals = services[RefusalLog]

    @asynccontextmanager
    async def lifespan(_: FastAPI) -> AsyncIterator[None]:
        # One thread per slot, so that requests queue only in `RequestSlots`, which is fair.
        current_default_thread_limiter().total_tokens = THREADS
        yield
        await run_in_threadpool(refusals.flush)

    # The OpenAPI schema needs a token, and Swagger UI would load third-party scripts.
    app = FastAPI(openapi_url=None, lifespan=lifespan)
    app.state.services = services
    app.state.uploads, app.state.downloads = Uploads(), Downloads()
    app.state.metrics = Metrics(HubCollector(database, artifacts, services[EventFeed], clock))
    problems.install_error_handlers(app)
    app.openapi = cache(build_openapi_schema)  # type: ignore[method-assign]
    for router in (*_ROUTERS, _own_router, *dashboard.ROUTERS):
        # `include_router` would build every route a second time.
        app.router.routes.extend(router.routes)
    app.add_middleware(TimeoutMiddleware, streamed_prefixes=_STREAMED_PREFIXES)
    app.add_middleware(AuditMiddleware, refusals=refusals, streamed_prefixes=_STREAMED_PREFIXES)
    app.add_middleware(HeaderLimitMiddleware)
    app.add_middleware(RequestMetricsMiddleware, metrics=app.state.metrics)
    # Outermost, so that error responses of the other middleware get these headers too.
    app.add_middleware(HeadersMiddleware, is_https=options.is_https)
    return app


def create_app_from_environment() -> FastAPI:
    """Create the application from `hub.toml` and environment variables, as `collegium hub start` does.

    Also configures logging for the whole process, and starts tracing if an OTLP endpoint is set.
    """
    settings = load_settings()
    configure_logs(settings.log_format == "lines")
    deployment = settings.deployment()
    app = create_app(
        open_database(settings),
        open_artifacts(settings),
        deployment,
        SystemClock(),
        settings.app_options(),
        open_signers(settings, deployment),
    )
    provider = start_tracing(settings, "collegium-api")
    if provider is not None:
        trace_requests(app, provider)
    return app


def build_openapi_schema() -> dict[str, Any]:
    """Return the OpenAPI schema of the REST API."""
    return openapi.build_schema([route for router in _ROUTERS for route in router.routes])


@cache
def _description_bytes() -> bytes:
    return bytes(JSONResponse(build_openapi_schema()).body)


@_own_router.get("/v1/openapi.json", operation_id="describe", include_in_schema=False)
def _describe() -> Response:
    return Response(_description_bytes(), media_type="application/json")
