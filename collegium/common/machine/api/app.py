"""The application, and the endpoints that every machine has: health, metrics, audit log and jobs."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import cache
from http import HTTPStatus
from pathlib import Path
from typing import Annotated

import anyio
import fastapi
from fastapi import APIRouter, FastAPI, Query, Request, Response
from fastapi.openapi.docs import get_swagger_ui_html
from fastapi.responses import HTMLResponse, PlainTextResponse
from fastapi_offline import FastAPIOffline
from prometheus_client import CollectorRegistry, Gauge, Info, generate_latest
from pydantic import BaseModel

import collegium
from collegium.common.cli.output import CommandError
from collegium.common.machine.api.jobs import JobRunner
from collegium.common.machine.api.notifications import NotifySettings
from collegium.common.machine.api.routing import (
    MAX_JOB_WAIT_S,
    AccessControl,
    create_router,
    list_reviewer_operations,
    wait_for_job,
)
from collegium.common.machine.api.store import ApiJob, ApiStore, AuditCheck, AuditEvent
from collegium.common.machine.api.tokens import Scope
from collegium.common.machine.errors import translate_errors
from collegium.common.notifications.metrics import WaitCollector
from collegium.common.system.api_settings import ApiSettings
from collegium.common.system.sandbox import Sandbox
from collegium.common.web.errors import NotAllowedError
from collegium.common.web.header_limits import HeaderLimitMiddleware
from collegium.common.web.headers import HeadersMiddleware
from collegium.common.web.media_types import JsonRoute
from collegium.common.web.openapi import describe_routes
from collegium.common.web.pagination import PagingDep
from collegium.common.web.problems import install_error_handlers
from contracts.api.base import ListPage
from contracts.api.lifecycle import TaskStatus
from contracts.audit.hash_chain import MAX_SAFE_INTEGER

_ABOUT = (
    "Send a token of this machine as `Authorization: Bearer TOKEN`. The scope `operate` includes `read`, and "
    "`policy` includes both. A hospital's scope `review` has only the operations whose tag names it. "
    "Errors are problem documents (RFC 9457) with a stable `code`. Long operations "
    "return 202 and a job: poll the URL in `Location`."
)
_DOCS_POLICY = "default-src 'self' 'unsafe-inline'; img-src 'self' data:; frame-ancestors 'none'"
_FLUSH_INTERVAL_S = 60
_ANONYMOUS_THREADS = anyio.CapacityLimiter(2)
"""Requests without a token must not occupy the threads that the others need."""

public = APIRouter(route_class=JsonRoute, tags=["No token"])
read, operate = create_router(Scope.READ), create_router(Scope.OPERATE)
operate_or_review = create_router(Scope.OPERATE, for_reviewers=True)


class Liveness(BaseModel):
    """The version of a responding API."""

    version: str


class Readiness(Liveness):
    """A machine's readiness for rounds. It is ready if `problems` is empty."""

    problems: list[str]
    sites: int = 0
    connected_sites: int = 0
    certificate_expires_unix_s: int | None = None


@dataclass(frozen=True)
class Health:
    """The input of `/readyz` and `/metrics`. A site that is not connected has no version."""

    problems: Sequence[str]
    site_versions: dict[str, str | None]
    certificate_expires_unix_s: int | None


@dataclass(frozen=True)
class MachineApi:
    """The parts in which the APIs of a hospital and of a node differ.

    Attributes:
        title: The title in the OpenAPI schema.
        routers: The routes of the machine's operations.
        configure: Given the settings file, returns its `api` setting and the access that the API needs
            outside the machine's folder.
        read_startup_settings: Returns the settings that the API reads only once. It restarts if they change.
        read_health: Given the settings file, returns the machine's current state.
        read_tasks: Given the settings file, returns each task's waits and whether it is this machine's turn.
        read_notify_settings: Given the settings file, returns where its notices go.
        add_metrics: Given the settings file and `gauge(name, description, *labels)`, sets further metrics.
        apply_settings: Called at the start and after each edit of the settings file.
        run_in_background: Given the settings file, runs in a thread for as long as the API does.
    """

    title: str
    routers: Sequence[APIRouter]
    configure: Callable[[Path], tuple[ApiSettings | None, Sandbox]]
    read_startup_settings: Callable[[Path], object]
    read_health: Callable[[Path], Health]
    read_tasks: Callable[[Path], Sequence[TaskStatus]]
    read_notify_settings: Callable[[Path], NotifySettings]
    apply_settings: Callable[[Path], None] | None = None
    run_in_background: Callable[[Path], None] | None = None
    add_metrics: Callable[[Path, Callable[..., Gauge]], None] | None = None


def create_app(api: MachineApi, settings_file: Path) -> FastAPI:
    """Build a machine's application. It reads the settings file again for each request."""
    routes = [
        route
        for router in (public, *api.routers, read, operate, operate_or_review)
        for route in router.routes
    ]
    app = FastAPIOffline(
        None,
        None,
        title=api.title,
        routes=list(routes),
        static_url="/static",
        redirect_slashes=False,
        lifespan=_flush_refusals,
    )
    app.openapi = cache(lambda: describe_routes(routes, api.title, _ABOUT))  # type: ignore[method-assign]
    app.state.api, app.state.settings_file, app.state.store = api, settings_file, ApiStore(settings_file)
    app.state.notifier = None
    app.state.jobs = JobRunner(app.state.store)
    app.state.access = AccessControl(app.state.store)
    install_error_handlers(app)
    app.add_middleware(HeaderLimitMiddleware)
    # No HSTS: it would apply to every other service on the machine's host name.
    app.add_middleware(HeadersMiddleware, is_https=False)
    return app


@asynccontextmanager
async def _flush_refusals(app: FastAPI) -> AsyncIterator[None]:
    async def repeat() -> None:
        while True:
            await asyncio.sleep(_FLUSH_INTERVAL_S)
            await app.state.access.flush()

    task = asyncio.create_task(repeat())
    yield
    task.cancel()
    await app.state.access.flush()


@public.get("/docs", include_in_schema=False)
def get_docs(request: Request) -> HTMLResponse:
    """Serve Swagger UI, which loads nothing from other hosts."""
    page = get_swagger_ui_html(
        openapi_url="/openapi.json",
        title=request.app.title,
        swagger_js_url="/static/swagger-ui-bundle.js",
        swagger_css_url="/static/swagger-ui.css",
        swagger_favicon_url="/static/favicon.png",
    )
    page.headers["Content-Security-Policy"] = _DOCS_POLICY
    return page


@public.get("/healthz")
async def get_liveness() -> Liveness:
    """Check that the API responds."""
    return Liveness(version=collegium.__version__)


@public.get("/readyz", responses={503: {"model": Readiness}})
async def get_readiness(request: Request, response: Response) -> Readiness:
    """Check that the machine can take part in rounds. The status is 503 if it cannot."""
    health = await anyio.to_thread.run_sync(_read_health, request, limiter=_ANONYMOUS_THREADS)
    if health.problems:
        response.status_code = HTTPStatus.SERVICE_UNAVAILABLE
    return Readiness(
        version=collegium.__version__,
        problems=list(health.problems),
        sites=len(health.site_versions),
        connected_sites=sum(map(bool, health.site_versions.values())),
        certificate_expires_unix_s=health.certificate_expires_unix_s,
    )


@read.get("/metrics", response_class=PlainTextResponse)
def get_metrics(request: Request) -> Response:
    """Get readiness, sites, waits, versions, expiry dates and a site's resources in Prometheus's format."""
    health, registry = _read_health(request), CollectorRegistry()

    def gauge(name: str, description: str, *labels: str) -> Gauge:
        return Gauge(f"collegium_{name}", description, labels, registry=registry)

    Info("collegium_build", "The installed version.", registry=registry).info(
        {"version": collegium.__version__}
    )
    gauge("ready", "Whether the machine can take part in rounds.").set(not health.problems)
    problems = gauge("problem", "A reason why the machine is not ready.", "problem")
    for problem in health.problems:
        problems.labels(problem).set(1)
    connected = gauge("site_connected", "Whether a site is connected to its server.", "site")
    versions = gauge("site_info", "The version of a connected site.", "site", "version")
    for site, version in health.site_versions.items():
        connected.labels(site).set(version is not None)
        if version is not None:
            versions.labels(site, version).set(1)
    if (expires_unix_s := health.certificate_expires_unix_s) is not None:
        gauge("certificate_expiry_timestamp_seconds", "Expiry of the federation's certificate.").set(
            expires_unix_s
        )
    tokens = gauge("token_expiry_timestamp_seconds", "Expiry of an API token.", "id", "name")
    for token in _get_store(request).list_tokens():
        # A monitoring system has no need to record who is at work.
        if not token.is_session:
            tokens.labels(token.id, token.name).set(token.expires_unix_s)
    state = request.app.state
    gauge("notify_failing", "Destinations whose last notification failed.").set(
        len(state.notifier.failures) if state.notifier else 0
    )
    # An installation that cannot be read has a problem above.
    with suppress(CommandError), translate_errors():
        if state.api.add_metrics is not None:
            state.api.add_metrics(state.settings_file, gauge)
    with suppress(CommandError), translate_errors():
        registry.register(WaitCollector(state.api.read_tasks(state.settings_file), time.time()))
    return PlainTextResponse(generate_latest(registry))


@read.get("/v1/audit")
def list_audit_events(request: Request, paging: PagingDep) -> ListPage[AuditEvent]:
    """List the changes and the refused requests, oldest first."""
    return paging.respond(_get_store(request).list_events(paging.after(int), paging.limit))


@read.get("/v1/audit/check")
def check_audit_log(request: Request) -> AuditCheck:
    """Check the audit log's hash chain. To notice a log that was rewritten, keep `last_hash` elsewhere."""
    return _get_store(request).check_audit_log()


@operate.get("/v1/jobs")
def list_jobs(request: Request, paging: PagingDep) -> ListPage[ApiJob]:
    """List the jobs, oldest first."""
    return paging.by_position(_get_store(request).list_jobs())


@operate_or_review.get("/v1/jobs/{job_id}")
async def get_job(
    job_id: Annotated[int, fastapi.Path(ge=1, le=MAX_SAFE_INTEGER)],
    request: Request,
    wait_s: Annotated[
        int, Query(ge=0, le=MAX_JOB_WAIT_S, description="Wait up to this long for the job to end.")
    ] = 0,
) -> ApiJob:
    """Get a job's progress, result or error. The scope `review` sees only the jobs of its own operations."""
    store = _get_store(request)
    if request.state.token.scope is Scope.REVIEW:
        job = await anyio.to_thread.run_sync(store.get_job, job_id)
        if job.kind not in list_reviewer_operations(request.app.routes):
            raise NotAllowedError("this job needs the scope operate")
    return await wait_for_job(store, job_id, wait_s)


def _get_store(request: Request) -> ApiStore:
    store: ApiStore = request.app.state.store
    return store


def _read_health(request: Request) -> Health:
    api: MachineApi = request.app.state.api
    try:
        with translate_errors():
            return api.read_health(request.app.state.settings_file)
    except CommandError:
        # The message names paths, so only `/v1/status` shows it.
        return Health(["invalid_installation"], {}, None)
