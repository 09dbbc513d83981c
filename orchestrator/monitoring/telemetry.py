"""OpenTelemetry tracing over OTLP. Needs `otlp_endpoint` and the `telemetry` extra."""

import os
from typing import TYPE_CHECKING, Any

from fastapi import FastAPI

from collegium.common.http.ca_bundle import CaBundleError, ca_bundle_path
from collegium.common.http.proxies import build_no_proxy_env
from orchestrator.common.tracing import set_tracer
from orchestrator.settings import Settings, SettingsError

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.trace import Span

_QUIET = "healthz,readyz,metrics"
_ADDRESSES = ("http.url", "url.full", "http.target", "url.path", "url.query")
"""Span attributes that contain the request URL, which may hold a secret."""


def start_tracing(settings: Settings, service: str) -> "TracerProvider | None":
    """Start exporting this process's spans under the name `service`. Return None if tracing is off.

    Sets the process-wide tracer, and adds the loopback addresses to `NO_PROXY` in `os.environ`.

    Raises:
        SettingsError: The `telemetry` extra is not installed, or the CA bundle is invalid.
    """
    if settings.otlp_endpoint is None:
        return None
    try:
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
        from opentelemetry.sdk.resources import Resource
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import BatchSpanProcessor
    except ImportError as error:
        raise SettingsError("otlp_endpoint is set, but collegium[telemetry] is not installed") from error
    os.environ.update(build_no_proxy_env())
    provider = TracerProvider(resource=Resource({"service.name": service}))
    endpoint = settings.otlp_endpoint.rstrip("/") + "/v1/traces"
    try:
        provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(endpoint, ca_bundle_path())))
    except CaBundleError as error:
        raise SettingsError(str(error)) from error
    set_tracer(provider.get_tracer(service))
    return provider


def trace_requests(app: FastAPI, provider: "TracerProvider") -> None:
    """Instrument the app to create an OpenTelemetry span per request, with its URL attributes blanked."""
    from opentelemetry.instrumentation.fastapi import FastAPIInstrumentor

    FastAPIInstrumentor.instrument_app(
        app,
        tracer_provider=provider,
        excluded_urls=_QUIET,
        exclude_spans=["receive", "send"],
        server_request_hook=_without_address,
    )


def _without_address(span: "Span", _: dict[str, Any]) -> None:
    for name in _ADDRESSES:
        span.set_attribute(name, "")
